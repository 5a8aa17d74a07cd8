//! Asks a room whether it permits the sender of a message, so that the hooks of plug-ins do not act on one that it will refuse.
//!
//! The question takes the same queue as the message. Limits on size and rate are not part of it, since a hook can change the size.

use std::sync::Arc;

use tokio::time::sleep;

use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{ErrorType, Kind, MessageType, Stanza, StanzaCondition, StanzaError};
use althing_proto::xml::Element;

use super::requests::{self, AddedRequest};
use super::{MAX_PAUSE, backlog, is_room};
use crate::core::context::NodeContext;
use crate::session::state::SessionState;

/// The children of a message that decide which permission it needs.
const DECISIVE: [(&str, &str); 4] =
    [("subject", ns::CLIENT), ("body", ns::CLIENT), ("thread", ns::CLIENT), ("x", ns::DATA_FORMS)];

/// The local room that a message is for.
pub(crate) fn room_of(node: &NodeContext, stanza: &Stanza) -> Option<BareJid> {
    let is_message = matches!(stanza.kind(), Kind::Message(kind) if kind != MessageType::Error);
    stanza.to().filter(|to| is_message && is_room(node, to)).map(Jid::to_bare)
}

/// Whether the session knows the room's response, as it does for most messages.
pub(crate) fn is_permitted(session: &SessionState, message: &Stanza) -> bool {
    message.kind() == Kind::Message(MessageType::Groupchat)
        && !message.element().has_child("subject", ns::CLIENT)
        && message.to().and_then(|to| to.try_as_full().err()).is_some_and(|room| session.has_voice(room))
}

/// The message without its content, so that a stranger's questions cannot fill the room's queue.
fn outline(message: &Stanza) -> Option<Stanza> {
    let (Kind::Message(kind), element) = (message.kind(), message.element()) else { return None };
    let decisive = DECISIVE.into_iter().filter(|(name, namespace)| element.has_child(name, *namespace));
    let requests = element.get_child("x", ns::MUC_USER).map(|x| {
        let names =
            ["invite", "decline"].into_iter().filter(|name| x.children().any(|it| it.name() == *name));
        Element::builder("x", ns::MUC_USER).append_all(names.map(|name| Element::bare(name, ns::MUC_USER)))
    });
    let children = decisive.map(|(name, namespace)| Element::bare(name, namespace));
    let children = children.chain(requests.map(|x| x.build()));
    Some(Stanza::message(kind, message.from()?.clone(), message.to().cloned(), children))
}

/// The error with which `room` would refuse the message now. A room that is not responding refuses nothing: the message then
/// passes the hooks and is checked on arrival.
pub(crate) async fn refusal(
    node: &Arc<NodeContext>,
    room: &BareJid,
    message: &Stanza,
    is_post: bool,
) -> Option<StanzaError> {
    let request = AddedRequest::CheckSender { message: outline(message)?.into(), is_post };
    let mut error = requests::ask_added(node, room, &request).await.ok()??;
    // The response has no error type. This condition means that the sender is not an occupant.
    if error.condition == StanzaCondition::NotAcceptable {
        error.error_type = ErrorType::Cancel;
    }
    Some(error)
}

/// As [`refusal`], for a message that is screened ahead of time. Its sender's join may still be on its way, so a refusal counts
/// only after `turn`, when all earlier stanzas are routed.
pub(crate) async fn final_refusal(
    node: &Arc<NodeContext>,
    room: &BareJid,
    message: &Stanza,
    turn: impl Future,
) -> Option<StanzaError> {
    refusal(node, room, message, false).await?;
    turn.await;
    while backlog::has_stanzas(node, message.from()?.to_bare(), room.clone()) {
        sleep(MAX_PAUSE).await;
    }
    refusal(node, room, message, false).await
}
