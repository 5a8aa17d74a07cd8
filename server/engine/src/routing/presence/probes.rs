//! Asks for the presence of many accounts, when a session becomes available.
//!
//! Each account needs one look-up in the route table. Each node gets one task and answers with all presences that it has to show.
//! The sessions of these accounts are not involved, and the store is not read. `routing/nodes/overflow.rs` handles full links.
//!
//! There is no answer for accounts without an available session: RFC 6121 §4.3.2 leaves this to the server, and at a login it
//! would be most of the traffic. If a client sends a probe itself, it gets an answer (`modules/presence/probe.rs`).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RecursiveRwLockReadGuard;
use tracing::debug;

use althing_base::rules::published_presence::PresenceView;
use althing_cluster::node_id::NodeId;
use althing_cluster::routes::{BindIndex, Route};
use althing_cluster::task::{CountShown, ProbeSessions, ShowPresence};
use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_proto::stanza::{PresenceType, Stanza};

use crate::core::context::NodeContext;
use crate::routing::receivers::{self, SessionsByNode};
use crate::routing::router::Origin;
use crate::routing::{route, spawn_effects};
use crate::session::handle::SessionHandle;
use crate::session::state::remote::presence;

/// The maximum number of sessions in one task.
const MAX_ASKED: usize = 16_384;

/// An answer is sent as soon as it has this size. Even with its last stanza, it stays far below the limits of the asking
/// session's mailbox and of the lane between nodes.
const ANSWER_BYTES: usize = 256 * 1024;

/// How long another node may take to answer whether its sessions show their presence.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of sessions of this node that are asked at once.
const STEP: usize = 1_024;

/// Asks for presence on behalf of the session `from` with the bind index `asker`: that of the accounts in `targets`, and of the
/// sessions `here` on this node. Sessions of this node are asked until their presences have [`ANSWER_BYTES`]. Returns the others.
/// The caller passes them as `here` when the session has space for more.
pub fn ask(
    node: &Arc<NodeContext>,
    from: &FullJid,
    asker: BindIndex,
    targets: &[BareJid],
    here: Vec<BindIndex>,
) -> Vec<BindIndex> {
    debug!(stop = "delivery.probes", receivers = targets.len());
    let mut found = SessionsByNode { here, ..SessionsByNode::default() };
    for account in targets.iter().filter(|account| !node.separates(from, account)) {
        if !node.serves(account.domain().as_str()) {
            // §4.3.1: a probe to another server comes from the bare JID.
            let probe = presence(PresenceType::Probe, &from.to_bare(), account);
            spawn_effects(node, route(node, probe, Origin::Elsewhere).into());
            continue;
        }
        found = found.and(node, account, |route| route.priority.is_some() && route.index != asker);
    }

    let SessionsByNode { mut here, elsewhere } = found;
    for (target, sessions) in elsewhere {
        for sessions in sessions.chunks(MAX_ASKED) {
            let task = ProbeSessions { from: from.clone(), asker, sessions: sessions.to_vec() };
            node.routing().overflow.send(node, target, task.into());
        }
    }

    if here.is_empty() {
        return Vec::new();
    }
    let Some(session) = node.sessions.get(asker) else { return Vec::new() };

    let from = Jid::from(from.clone());
    let step = here.len().min(STEP);
    let asked = while_shown(node, &here[..step], |shown| {
        let mut answers = Vec::new();
        let mut bytes = 0;
        let mut asked = step;
        for (at, visible) in shown {
            if bytes >= ANSWER_BYTES {
                asked = *at;
                break;
            }
            if let Some(answer) = visible.as_ref().and_then(|visible| visible.answer(&from)) {
                bytes += answer.to_bytes().len();
                answers.push(answer);
            }
        }
        receivers::show(node, &session, answers);
        asked
    });
    here.split_off(asked)
}

/// Asks for the current presence of the session at `route`, on behalf of a session of this node.
pub(crate) fn ask_one(node: &Arc<NodeContext>, asker: &Arc<SessionHandle>, route: &Route) {
    if route.index == asker.index {
        return;
    }
    if route.node != node.node_id {
        let sessions = vec![route.index];
        let task = ProbeSessions { from: asker.jid.clone(), asker: asker.index, sessions };
        node.routing().overflow.send(node, route.node, task.into());
        return;
    }
    let from = Jid::from(asker.jid.clone());
    while_shown(node, &[route.index], |shown| {
        let answers = shown.iter().filter_map(|(_, visible)| visible.as_ref()?.answer(&from));
        receivers::show(node, asker, answers.collect());
    });
}

/// Answers a session of the node `to` with the presence of those sessions that it may see. Returns their number.
pub fn answer(node: &Arc<NodeContext>, to: NodeId, task: &ProbeSessions) -> u64 {
    let from = Jid::from(task.from.clone());
    while_shown(node, &task.sessions, |shown| {
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut count = 0;
        let send = |presences: Vec<Bytes>| {
            let answer = ShowPresence { to: task.from.clone(), owner: task.asker, presences };
            node.routing().overflow.send(node, to, answer.into());
        };
        for xml in shown.iter().filter_map(|(_, visible)| visible.as_ref()?.answer_elsewhere(&from)) {
            count += 1;
            bytes += xml.len();
            batch.push(Bytes::from(xml));
            if bytes >= ANSWER_BYTES {
                bytes = 0;
                send(std::mem::take(&mut batch));
            }
        }
        if !batch.is_empty() {
            send(batch);
        }
        count
    })
}

/// Delivers presences from another node to a session of this node. Returns their number.
pub fn shown(node: &Arc<NodeContext>, session: &Arc<SessionHandle>, presences: Vec<Stanza>) -> u64 {
    let count = presences.len() as u64;
    receivers::show(node, session, presences);
    count
}

/// Whether any session of `account`, on any node, shows its presence to `to`. If a node does not answer, its sessions count as
/// shown, so that no contact is reported as unavailable by mistake.
pub async fn any_shown(node: &Arc<NodeContext>, account: &BareJid, to: &Jid) -> bool {
    let SessionsByNode { here, elsewhere } =
        SessionsByNode::of(node, account, |route| route.priority.is_some());
    if count_shown(node, &here, to) > 0 {
        return true;
    }
    for (target, sessions) in elsewhere {
        let task = CountShown { to: to.clone(), sessions };
        if !matches!(node.links.request(target, task, ANSWER_TIMEOUT).await, Ok(0)) {
            return true;
        }
    }
    false
}

/// The number of these sessions on this node that show their presence to `to`.
pub fn count_shown(node: &NodeContext, sessions: &[BindIndex], to: &Jid) -> u64 {
    while_shown(node, sessions, |shown| {
        let seen =
            shown.iter().filter(|(_, visible)| visible.as_ref().is_some_and(|visible| visible.may_see(to)));
        seen.count() as u64
    })
}

/// Calls `then` with the presences of these sessions, each with its index in `sessions`. They cannot change in the meantime.
fn while_shown<R>(
    node: &NodeContext,
    sessions: &[BindIndex],
    then: impl FnOnce(&[(usize, RecursiveRwLockReadGuard<'_, Option<PresenceView>>)]) -> R,
) -> R {
    let found = sessions.iter().enumerate();
    let found: Vec<(usize, Arc<SessionHandle>)> =
        found.filter_map(|(at, index)| Some((at, node.sessions.get(*index)?))).collect();
    let shown: Vec<_> = found.iter().map(|(at, session)| (*at, session.shown().get())).collect();
    then(&shown)
}
