//! Finds out which users of a domain are active on any node, and which are idle (XEP-0133 §4.16).
//!
//! Each node knows when its own clients were last active (`rules/published_presence.rs`). The route table contains the sessions of
//! each node. So each node is asked about its own sessions, in several questions if there are many.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use tracing::warn;

use althing_cluster::node_id::NodeId;
use althing_cluster::routes::BindIndex;
use althing_cluster::task::FindUsed;
use althing_engine::core::context::NodeContext;

/// The maximum number of sessions in one question to a node. It then has at most 90 KB.
const MAX_SESSIONS_PER_REQUEST: usize = 10_000;

/// How long a node may take to answer one question.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The users of a domain who have sessions.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// Their bare JIDs, each with `true` if one of the user's clients is active.
    pub(crate) users: BTreeMap<String, bool>,
    /// The number of nodes that have not answered. Their sessions count as idle.
    pub(crate) silent: usize,
}

/// Finds the users of `domain` with sessions on any node. A separate thread searches a copy of the route table, so that binds and
/// other sessions do not wait. Copying it is cheap.
///
/// # Errors
/// The thread was cancelled because the server is about to end.
pub(crate) async fn usage(node: &NodeContext, domain: &str) -> Result<Usage, tokio::task::JoinError> {
    let table = node.routes.table();
    let domain = domain.to_owned();
    let walk = move || {
        let mut held: HashMap<NodeId, Vec<(BindIndex, String)>> = HashMap::new();
        for (jid, route) in table.routes().filter(|(jid, _)| jid.domain().as_str() == domain) {
            held.entry(route.node).or_default().push((route.index, jid.to_bare().to_string()));
        }
        held
    };
    let held = tokio::task::spawn_blocking(walk).await?;
    let asked = held.into_iter().map(async |(owner, sessions)| (ask(node, owner, &sessions).await, sessions));
    let mut all = Usage::default();
    for (used, sessions) in futures_util::future::join_all(asked).await {
        all.silent += usize::from(used.is_none());
        let used = used.unwrap_or_default();
        for (index, user) in sessions {
            *all.users.entry(user).or_default() |= used.contains(&index);
        }
    }
    Ok(all)
}

/// Asks a node which of these sessions are active. `None` if it does not answer.
async fn ask(
    node: &NodeContext,
    owner: NodeId,
    sessions: &[(BindIndex, String)],
) -> Option<HashSet<BindIndex>> {
    let mut used = HashSet::new();
    for some in sessions.chunks(MAX_SESSIONS_PER_REQUEST) {
        let sessions = some.iter().map(|(index, _)| *index).collect();
        match node.links.request(owner, FindUsed { sessions }, ANSWER_TIMEOUT).await {
            Ok(some) => used.extend(some),
            Err(error) => {
                warn!(
                    member = node.links.name(owner), %error,
                    "cannot get session activity from a node: its users may be reported as idle"
                );
                return None;
            }
        }
    }
    Some(used)
}

/// Selects those of these sessions on this node whose clients are active.
pub fn used_here(node: &NodeContext, sessions: &[BindIndex]) -> Vec<BindIndex> {
    let now = node.now();
    let is_used = |index: &BindIndex| node.sessions.get(*index).is_some_and(|own| own.shown().is_used(now));
    sessions.iter().copied().filter(is_used).collect()
}
