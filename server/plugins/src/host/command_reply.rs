//! `command.reply`: a message of the room, for all occupants or for one.

use std::sync::Arc;

use serde::Deserialize;

use althing_engine::core::context::NodeContext;
use althing_engine::routing::rooms::requests::{AddedRequest, ask_added};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{MessageType, Stanza, StanzaCondition};
use althing_proto::xml::Element;
use althing_storage::with_cause;

use crate::api::{KEY_PREFIX, RequestError};
use crate::plugin::Plugin;

/// The argument of `command.reply()`.
#[derive(Deserialize)]
pub(crate) struct Reply {
    pub(crate) room: BareJid,
    /// The client that has sent the command, if the reply is private.
    pub(crate) only_to: Option<Jid>,
    pub(crate) text: String,
}

/// Has the room send a reply. Returns when it is committed.
pub(crate) async fn send(
    node: &Arc<NodeContext>,
    plugin: &Plugin,
    Reply { room, only_to, mut text }: Reply,
) -> Result<String, RequestError> {
    // XML cannot carry these, and the output of other programs often has them.
    text.retain(
        |c| !matches!(c, '\0'..='\u{8}' | '\u{b}' | '\u{c}' | '\u{e}'..='\u{1f}' | '\u{fffe}' | '\u{ffff}'),
    );

    let body = Element::builder("body", ns::CLIENT).append(text).build();
    let message = Stanza::message(MessageType::Groupchat, room.clone(), None, [body]);
    let request = AddedRequest::Reply { message: message.into(), only_to };
    let cause = format!("{KEY_PREFIX}{}", plugin.head.name);

    match with_cause(Some(cause), ask_added(node, &room, &request)).await {
        Ok(None) => Ok("null".to_owned()),
        Ok(Some(error)) => {
            let kind = match error.condition {
                StanzaCondition::ItemNotFound | StanzaCondition::Gone => "not-found",
                StanzaCondition::ResourceConstraint => "unavailable",
                _ => "invalid",
            };
            Err(RequestError::new(kind, format!("reply: {}", error.text.unwrap_or_default())))
        }
        Err(reason) => Err(RequestError::new("outcome-unknown", format!("reply: {reason}"))),
    }
}
