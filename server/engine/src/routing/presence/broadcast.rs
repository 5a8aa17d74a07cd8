//! Sends one presence, or one notification of a pubsub node, to the available sessions of many accounts. A notification reaches only
//! clients that want it (XEP-0163 §4.2).
//!
//! The presence is serialized once. Each account needs one look-up in the route table, and each node one task.
//! `routing/nodes/overflow.rs` handles full links.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tracing::debug;

use althing_base::rules::copies::OtherReceivers;
use althing_cluster::node_id::NodeId;
use althing_cluster::routes::BindIndex;
use althing_cluster::task::FanOutPresence;
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::pubsub;
use althing_proto::stanza::{Broadcast, Kind, PresenceType, Stanza};

use super::probes;
use crate::core::context::NodeContext;
use crate::core::effect::Hidden;
use crate::routing::router::Origin;
use crate::routing::{isolation, receivers, route, spawn_effects};
use crate::session::handle::{Refused, SessionHandle};

/// The maximum number of recipients of one task, and of bytes in their addresses. Together with the stanza, a task stays well
/// below the limit of the lane between nodes (4 MiB), and does not occupy the lane for long.
const MAX_RECIPIENTS: usize = 4_096;
const MAX_ADDRESS_BYTES: usize = 1 << 20;

/// The sessions that a task is for, each with the bind index that owns the address.
type Recipients = Vec<(FullJid, BindIndex)>;

/// Sends `stanza` to every available session of the accounts in `to`. The router sends it to accounts of other domains. No copy
/// is made for sessions that the sender hides from.
pub fn to_accounts(node: &Arc<NodeContext>, stanza: Stanza, to: &[BareJid], hidden: Option<&Hidden>) {
    debug!(stop = "delivery.fan_out", receivers = to.len());
    let broadcast = Broadcast::new(stanza);
    let mut elsewhere: BTreeMap<NodeId, Recipients> = BTreeMap::new();
    let mut here = Vec::new();
    let mut notices = EndNotices::of(broadcast.stanza());

    // RFC 6121 §8.5.2.1.1: a headline for an account is for sessions with a priority that is not negative. Notifications of
    // contacts are for each client that wants them, which its own node knows. This node's route table may not show yet that it is
    // available, although it has already got the last items.
    let min_priority = match broadcast.stanza().kind() {
        _ if notices.pubsub_node.is_some() => None,
        Kind::Message(_) => Some(0),
        _ => Some(i8::MIN),
    };

    let has_isolation = node.config().has_isolation();
    for (position, account) in to.iter().enumerate() {
        if has_isolation && isolation::stops(node, broadcast.stanza(), account) {
            continue;
        }
        if !node.serves(account.domain().as_str()) {
            // Another server chooses the resources itself, so only a rule for the whole account applies.
            if hidden.is_some_and(|hidden| hidden.is_from(position, account)) {
                continue;
            }
            let copy = broadcast.stanza().with_to(account.clone());
            spawn_effects(node, route(node, copy, Origin::Elsewhere).into());
            continue;
        }

        here.clear();
        node.routes.visit_account(account, &mut |jid, route| {
            if route.priority < min_priority || hidden.is_some_and(|hidden| hidden.is_from(position, jid)) {
                return;
            }
            if route.node == node.node_id {
                here.push(route.index);
            } else {
                elsewhere.entry(route.node).or_default().push((jid.clone(), route.index));
            }
        });
        if here.is_empty() {
            continue;
        }
        let copy = broadcast.copy_for(account.clone());
        for index in &here {
            if let Some(session) = node.sessions.get(*index) {
                // `deliver_to` handles a full mailbox. A session that has ended misses nothing.
                let _ = notices.deliver(node, &session, copy.clone());
            }
        }
    }
    notices.probe_successor(node);

    if elsewhere.is_empty() {
        return;
    }
    let xml = Bytes::from(broadcast.stanza().to_standalone());
    for (target, recipients) in elsewhere {
        for recipients in split(recipients) {
            let task = FanOutPresence { recipients, xml: xml.clone() };
            node.routing().overflow.send(node, target, task.into());
        }
    }
}

/// Delivers a presence to those recipients that are sessions of this node, and returns their number. The recipients are grouped
/// by account.
pub fn to_sessions(node: &Arc<NodeContext>, stanza: Stanza, recipients: &[(FullJid, BindIndex)]) -> u64 {
    let broadcast = Broadcast::new(stanza);
    let mut copy: Option<(BareJid, Stanza)> = None;
    let mut met = 0;
    let mut notices = EndNotices::of(broadcast.stanza());
    for (jid, owner) in recipients {
        let Some(session) = node.sessions.get(*owner).filter(|session| session.jid == *jid) else { continue };
        let account = jid.to_bare();
        let stanza = match &copy {
            Some((of, copy)) if *of == account => copy.clone(),
            _ => {
                let fresh = broadcast.copy_for(account.clone());
                copy = Some((account, fresh.clone()));
                fresh
            }
        };
        met += u64::from(notices.deliver(node, &session, stanza).is_ok());
    }
    notices.probe_successor(node);
    met
}

/// The sessions of this node that a broadcast has notified of the end of another session.
///
/// The ended session may have a successor with the same address. The first presence of the successor can arrive before the
/// unavailable presence of the ended session, from another node or because the latter was slow. So if the route table shows the
/// address as available, all notified sessions ask for its *current* presence. The route table contains the successor before any
/// presence of it is sent.
struct EndNotices {
    gone: Option<FullJid>,
    sessions: Vec<Arc<SessionHandle>>,
    /// The node of an account that the broadcast is a notification of. Only clients that want it get it. What comes from a pubsub
    /// service is for its subscribers.
    pubsub_node: Option<String>,
}

impl EndNotices {
    fn of(stanza: &Stanza) -> EndNotices {
        let is_end = stanza.kind() == Kind::Presence(PresenceType::Unavailable);
        let gone =
            if is_end { stanza.from().and_then(|from| from.try_as_full().ok()).cloned() } else { None };
        let is_from_account = stanza.from().is_some_and(|from| from.node().is_some());
        let pubsub_node =
            if is_from_account { pubsub::notified_node(stanza).map(str::to_owned) } else { None };
        EndNotices { gone, sessions: Vec::new(), pubsub_node }
    }

    fn deliver(
        &mut self,
        node: &Arc<NodeContext>,
        session: &Arc<SessionHandle>,
        stanza: Stanza,
    ) -> Result<(), Refused> {
        if self.pubsub_node.as_ref().is_some_and(|node| !session.shown().interests().nodes.contains(node)) {
            return Ok(());
        }
        match &self.gone {
            // A session is not notified of its own end.
            Some(gone) if *gone == session.jid => return Ok(()),
            Some(_) => self.sessions.push(Arc::clone(session)),
            None => {}
        }
        receivers::deliver_to(node, session, stanza, OtherReceivers::Broadcast)
    }

    fn probe_successor(self, node: &Arc<NodeContext>) {
        let route = self.gone.and_then(|gone| node.routes.locate(&gone));
        let Some(route) = route.filter(|route| route.priority.is_some()) else { return };
        for session in self.sessions {
            probes::ask_one(node, &session, &route);
        }
    }
}

/// Splits recipients into tasks within the limits.
fn split(recipients: Recipients) -> Vec<Recipients> {
    let mut tasks: Vec<Recipients> = Vec::new();
    let mut bytes = 0;
    for recipient in recipients {
        let size = recipient.0.as_str().len() + 16;
        bytes += size;
        match tasks.last_mut() {
            Some(task) if task.len() < MAX_RECIPIENTS && bytes <= MAX_ADDRESS_BYTES => task.push(recipient),
            _ => {
                bytes = size;
                tasks.push(vec![recipient]);
            }
        }
    }
    tasks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_recipients_become_several_tasks_and_none_is_lost() {
        let recipients: Recipients =
            (0..10_000).map(|n| (FullJid::new(&format!("u{n}@b/r")).unwrap(), BindIndex(n))).collect();
        let tasks = split(recipients.clone());
        assert_eq!(tasks.len(), 3);
        assert_eq!(tasks.concat(), recipients);
        let long: Recipients =
            (0..3_000).map(|n| (FullJid::new(&format!("u@b/{n:0>1000}")).unwrap(), BindIndex(n))).collect();
        let tasks = split(long);
        assert_eq!(tasks.len(), 3, "bytes count too");
    }
}
