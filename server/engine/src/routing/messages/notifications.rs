//! Notifies the sessions of an account of a committed message, with one task for each other node.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use althing_base::metrics::Delivery;
use althing_cluster::link::LinkError;
use althing_cluster::node_id::NodeId;
use althing_cluster::task::{NotifyMessage, Reply, SessionFound};

use super::{timestamps, waiting_messages};
use crate::core::context::NodeContext;
use crate::core::message_entry;
use crate::core::message_entry::{CopyDirection, Entry};
use crate::routing::receivers;
use crate::routing::receivers::Receiver;
use crate::session::handle::SessionHandle;

/// Whether a session that was chosen to receive a committed message has got it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Recipient {
    /// No such session has the message or will get it.
    None,
    /// At least one session has it or will get it.
    Present,
    /// As `Present`, but the client does not keep up.
    Slow,
}

impl From<SessionFound> for Recipient {
    fn from(found: SessionFound) -> Self {
        match found {
            SessionFound::Done => Recipient::Present,
            SessionFound::Slowly => Recipient::Slow,
            SessionFound::NoSession { .. } | SessionFound::Congested => Recipient::None,
        }
    }
}

/// The results of a notification, as far as they are known, and the answers that are still missing.
pub struct Notified {
    /// The result on this node.
    here: Recipient,
    elsewhere: Vec<oneshot::Receiver<Result<Reply, LinkError>>>,
}

impl Notified {
    /// Waits for the answers of the other nodes, and combines all results.
    pub async fn recipient(self) -> Recipient {
        let mut found = self.here;
        for answered in self.elsewhere {
            // Without an answer the node is lost, and its sessions are reported as ended.
            if let Ok(Ok(Reply::NotifyMessage(answer))) = answered.await {
                found = found.max(answer.into());
            }
        }
        found
    }
}

/// Notifies all sessions of the account. Each gets the notifications in the order of the calls.
pub fn notify_sessions(node: &Arc<NodeContext>, entry: &Arc<Entry>) -> Notified {
    let mut found = Recipient::None;
    let mut nodes = BTreeMap::<NodeId, bool>::new();
    for session in Receiver::each_of_account(node, &entry.account) {
        match session.route.node {
            own if own == node.node_id => found = found.max(notify_session(node, entry, session)),
            other => *nodes.entry(other).or_default() |= entry.is_recipient(session.route.index),
        }
    }

    if nodes.is_empty() {
        return Notified { here: found, elsewhere: Vec::new() };
    }

    // The task has no timestamp, so other nodes cannot tell that a message is old.
    let entry = timestamps::with_delay_if_old(Arc::clone(entry), node.now());
    let is_copied =
        || entry.message.as_ref().is_some_and(|message| message_entry::is_eligible(message, entry.way));
    let mut elsewhere = Vec::new();
    for (target, has_recipient) in nodes {
        let message = if has_recipient || is_copied() { entry.message.as_ref() } else { None };
        let task = NotifyMessage {
            account: entry.account.clone(),
            number: entry.number.unwrap_or(0),
            id: entry.id,
            sent: entry.way == CopyDirection::Sent,
            is_pending: entry.is_pending,
            owed: entry.owed.clone(),
            xml: message.map_or_else(Bytes::new, |message| message.to_standalone().into()),
        };

        let task = task.into();
        let (answer, answered) = oneshot::channel();
        match node.links.request_then(target, &task, move |reply| drop(answer.send(reply))) {
            Ok(()) => elsewhere.push(answered),
            Err(LinkError::Full) => node.routing().overflow.send(node, target, task),
            // The node is down.
            Err(_) => {}
        }
    }

    Notified { here: found, elsewhere }
}

/// Notifies the account's sessions on this node. Returns whether a recipient of the message was among them.
pub fn notify_local_sessions(node: &Arc<NodeContext>, entry: &Arc<Entry>) -> SessionFound {
    let here =
        Receiver::each_of_account(node, &entry.account).filter(|session| session.route.node == node.node_id);
    match here.map(|session| notify_session(node, entry, session)).max() {
        Some(Recipient::Present) => SessionFound::Done,
        Some(Recipient::Slow) => SessionFound::Slowly,
        Some(Recipient::None) | None => SessionFound::NoSession { applied: node.routes.applied() },
    }
}

/// Notifies a session of this node, as soon as it has started.
fn notify_session(
    node: &Arc<NodeContext>,
    entry: &Arc<Entry>,
    Receiver { jid, route }: Receiver,
) -> Recipient {
    let is_recipient = entry.is_recipient(route.index);
    let Some(session) = node.sessions.get(route.index) else {
        let own = Arc::clone(node);
        let entry = Arc::clone(entry);
        let notify = move |session: Option<&Arc<SessionHandle>>| {
            if !session.is_some_and(|session| session.notify_message(&entry)) && is_recipient {
                waiting_messages::spawn_find_next_recipient(&own, entry);
            }
        };
        receivers::when_started(node, jid, route.index, Box::new(notify));
        return if is_recipient { Recipient::Present } else { Recipient::None };
    };
    if !session.notify_message(entry) || !is_recipient {
        return Recipient::None;
    }
    node.metrics.delivery(Delivery::Delivered);
    if session.pressure().is_congested() { Recipient::Slow } else { Recipient::Present }
}
