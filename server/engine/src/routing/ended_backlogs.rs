//! The [held messages](super::held_senders) that a session leaves unprocessed when it ends.
//!
//! They are normally refused. But a script that sends and exits would never see the error, so a node that withdraws sends its chats
//! after it has returned.

use std::sync::Arc;

use minidom::Element;
use tokio::time::sleep;
use tracing::warn;

use althing_base::rules::delivery_rules::is_chat_state;
use althing_cluster::boxed;
use althing_proto::jid::FullJid;
use althing_proto::stanza::{Kind, MessageType, Stanza};

use super::failover::{self, CHECK_INTERVAL};
use super::held_senders::HeldSender;
use super::messages::stored_messages::random_id;
use super::messages::submission::{self, Submission};
use super::rooms;
use crate::core::context::NodeContext;
use crate::core::pipeline::Effects;
use crate::core::rights::{Access, Rights};
use crate::session::pressure::Pressure;

/// Refuses the messages among the elements that an ended session has not processed, if they are the backlog of a failover. A
/// withdrawing node keeps those that it has nobody to return to.
pub fn settle(
    node: &Arc<NodeContext>,
    jid: &FullJid,
    pressure: &Pressure,
    elements: impl IntoIterator<Item = Element>,
) {
    let Some(sender) = HeldSender::of_backlog(jid, pressure) else { return };
    let messages: Vec<Stanza> = elements
        .into_iter()
        .filter(|element| element.name() == "message")
        .filter_map(|element| Stanza::received(element, jid).ok())
        .filter(|message| !is_chat_state(message))
        .collect();
    let has_no_client = pressure.is_abandoned() && sender.next_session(node).is_none();
    if has_no_client && !messages.is_empty() && failover::is_withdrawing(node) {
        warn!(%jid, left = messages.len(), "held messages wait in memory until this node returns: their sender has left");
        boxed::spawn(send_after_withdrawal(sender, Arc::clone(node), messages));
        return;
    }
    let errors: Effects = messages.iter().flat_map(|message| failover::refusal(node, message)).collect();
    if !errors.is_empty() {
        warn!(%jid, left = errors.len(), "held messages refused: their session has ended");
        sender.return_errors(node, errors);
    }
}

/// Sends messages once the node has returned. They are refused instead if the client has logged in again, since it may have sent newer ones.
async fn send_after_withdrawal(sender: HeldSender, node: Arc<NodeContext>, messages: Vec<Stanza>) {
    let order = node.routing().withdrawn_backlogs.lock().await;
    while !node.lease.holds() || failover::is_withdrawing(&node) || failover::is_active(&node) {
        sleep(CHECK_INTERVAL).await;
    }
    let mut errors = Effects::new();
    for message in &messages {
        if sender.next_session(&node).is_some() || !send_without_session(&node, message).await {
            errors.extend(failover::refusal(&node, message));
        }
    }
    drop(order);
    sender.send_errors(&node, errors).await;
}

/// Returns whether the message was sent. Without the session, only what any login may send to a person is allowed.
async fn send_without_session(node: &Arc<NodeContext>, message: &Stanza) -> bool {
    let least_rights = Rights { access: Access::Chat, key: None };
    let is_allowed = matches!(message.kind(), Kind::Message(MessageType::Chat | MessageType::Normal))
        && !message.to().is_some_and(|to| rooms::is_room(node, to))
        && least_rights.refusal(&node.config(), message).is_none();
    if !is_allowed {
        return false;
    }

    let Some(id) = random_id(node) else { return false };
    let submission =
        Submission { stanza: message.clone(), id, application: 0, key: None, is_delivered: false };
    Box::pin(submission::submit(node, submission)).await.is_ok()
}
