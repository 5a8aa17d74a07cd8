//! Chooses the disconnected sessions that give way when an account or a room reaches a limit.
//!
//! A client that reloads or exits without closing its stream leaves a resumable session behind (XEP-0198 §5). Those without a push
//! registration go first, since a sleeping phone is far more likely to return.

use std::sync::Arc;

use tracing::{debug, info};

use althing_cluster::task::SessionEnding;
use althing_proto::jid::{BareJid, FullJid};
use althing_storage::StorageError;

use super::ending;
use super::{overview, sleepers};
use crate::core::context::NodeContext;
use crate::routing::deliver::Receiver;

/// Concurrent logins can choose the same session, or take each other's place, so a login evicts up to this many times.
const MAX_ROUNDS: usize = 3;

/// The sessions that together hold one place under a limit: a single session, or all clients of a room occupant.
pub type Holder = Vec<Receiver>;

/// Keeps the holders whose sessions are all known to be disconnected.
pub async fn keep_disconnected(node: &NodeContext, mut holders: Vec<Holder>) -> Vec<Holder> {
    let routes = holders.iter().flatten().map(|session| session.route).collect();
    let detached = overview::find_detached(node, routes).await;
    holders.retain(|holder| holder.iter().all(|session| detached.contains(&session.route.index)));
    holders
}

/// Chooses `count` disconnected holders, or none if there are too few. It takes them in the given order, but those with push
/// last, and only if `may_evict_push` is set.
///
/// # Errors
/// The push registrations cannot be read.
pub async fn choose(
    node: &Arc<NodeContext>,
    holders: Vec<Holder>,
    count: usize,
    may_evict_push: bool,
) -> Result<Vec<Receiver>, StorageError> {
    let mut chosen = Vec::new();
    let mut with_push = Vec::new();
    for holder in holders {
        if chosen.len() == count {
            break;
        }
        if !has_push(node, &holder).await? {
            chosen.push(holder);
        } else if may_evict_push {
            with_push.push(holder);
        }
    }
    chosen.extend(with_push);
    Ok(chosen.get(..count).unwrap_or_default().concat())
}

async fn has_push(node: &Arc<NodeContext>, holder: &[Receiver]) -> Result<bool, StorageError> {
    for session in holder {
        if sleepers::can_wake(node, &session.jid).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// How many sessions have to end before `jid` fits within `limits.sessions_per_account`.
pub(super) fn excess_sessions(node: &NodeContext, account: &BareJid, jid: &FullJid) -> usize {
    let sessions = node.routes.locate_account(account).len() + 1;
    let excess = sessions.saturating_sub(node.config().limits.sessions_per_account);
    if node.routes.locate(jid).is_some() { 0 } else { excess }
}

/// Ends disconnected sessions of the account, oldest first, until `jid` fits. Returns whether it does.
pub(super) async fn make_space(node: &Arc<NodeContext>, account: &BareJid, jid: &FullJid) -> bool {
    for _ in 0..MAX_ROUNDS {
        let holders = Receiver::of_account(node, account).into_iter().map(|session| vec![session]).collect();
        let holders = keep_disconnected(node, holders).await;
        let evicted = match choose(node, holders, excess_sessions(node, account, jid), true).await {
            Ok(evicted) if evicted.is_empty() => break,
            Ok(evicted) => evicted,
            Err(error) => {
                info!(%jid, %error, "cannot choose a session to evict");
                break;
            }
        };

        debug!(%jid, sessions = evicted.len(), "evicting disconnected sessions: limits.sessions_per_account");
        // A session that was resumed meanwhile has a new bind index, and stays.
        let evicted: Vec<_> = evicted.into_iter().map(|session| (session.jid, session.route)).collect();
        ending::end_all(
            node,
            evicted,
            SessionEnding::Administrator,
            Some("the account has too many sessions"),
        )
        .await;

        if node.routes.barrier().await.is_err() || excess_sessions(node, account, jid) == 0 {
            break;
        }
    }

    excess_sessions(node, account, jid) == 0
}
