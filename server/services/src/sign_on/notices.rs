//! Chat messages that tell users about their access.

use std::sync::Arc;

use tracing::warn;

use althing_engine::auth::sign_on::login_advice;
use althing_engine::core::context::NodeContext;
use althing_engine::routing::messages::submission::{SendError, Submission, submit};
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, Stanza};
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_proto::xml::build::ElementExt;
use althing_proto::xml::{Element, name};

/// Asks the user to log in before `end`. Returns `false` if it should be retried.
pub(super) async fn remind(node: &Arc<NodeContext>, user: &BareJid, end: Timestamp) -> bool {
    let time = end.to_minute();
    let text =
        format!("To keep your devices connected after {time} UTC, {}", login_advice(&node.config(), user));
    send(node, user, &text).await
}

/// Tells the user that a suspension has ended. The alert wakes the phones, which then fetch their pending messages.
pub(super) async fn announce_restored_access(node: &Arc<NodeContext>, user: &BareJid) {
    send(node, user, "Your access is restored, and your devices can connect again.").await;
}

/// Sends a message from the user's domain, which is stored and pushed like any other. Returns `false` if it should be retried.
pub(super) async fn send(node: &Arc<NodeContext>, user: &BareJid, text: &str) -> bool {
    let Some(id) = node.random().map(StanzaId::from_bytes) else { return false };
    let mut message = Element::bare("message", ns::CLIENT);
    message.set(name!("id"), id.to_string());
    message.set(name!("type"), MessageType::Chat.name());
    message.append_child(Element::builder("body", ns::CLIENT).append(text.to_owned()).build());
    let from = BareJid::from_parts(None, user.domain()).into();
    let to = user.clone().into();
    let stanza = Stanza::from_parts(Kind::Message(MessageType::Chat), Some(from), Some(to), message);
    let submission = Submission { stanza, id, application: 0, key: None, is_delivered: false };
    let Err(error) = Box::pin(submit(node, submission)).await else { return true };
    warn!(jid = %user, %error, "cannot send a message about single sign-on");
    !matches!(error, SendError::Store(_) | SendError::Unavailable(_))
}
