//! Lists all sessions of the cluster, in pages, for operators.
//!
//! The route table has the address and the node of each session. The nodes add the details.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tracing::warn;

use althing_cluster::node_id::NodeId;
use althing_cluster::routes::{BindIndex, Route, RouteTable, is_session};
use althing_cluster::task::{
    CountReceivedMessages, DescribePresences, DescribeSessions, FindBoshSessions, SessionDetails,
};
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::ns;
use althing_proto::stream::Framing;

use crate::core::context::NodeContext;

/// How long a node has to describe its sessions.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The same while a login, a room or pending messages wait for the response.
const DETACHED_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a session has to report what its client has received. One that is further behind has not delivered the messages.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// A longer text of a presence is cut, so that the answer of a node stays small.
const MAX_STATUS_CHARS: usize = 256;

/// Which sessions to list.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    /// Only sessions of this account.
    pub account: Option<BareJid>,
    /// Only sessions of this domain.
    pub domain: Option<String>,
    /// Only sessions after this full JID, in the order of addresses.
    pub after: Option<String>,
}

/// A session in the list.
#[derive(Debug)]
pub struct SessionEntry {
    /// The full JID.
    pub jid: FullJid,
    /// The node and the priority of the session.
    pub route: Route,
    /// Missing if the node has not provided them.
    pub details: Option<SessionDetails>,
    /// Whether the client uses BOSH.
    pub is_bosh: bool,
}

/// A page of the list.
#[derive(Debug, Default)]
pub struct Page {
    /// The sessions in the order of their addresses.
    pub sessions: Vec<SessionEntry>,
    /// Whether more sessions follow.
    pub more: bool,
    /// Nodes that have not provided details.
    pub silent: Vec<NodeId>,
}

/// Returns the next `limit` sessions of a selection. Another thread searches a copy of the route table, so that binds and other
/// sessions do not wait. Only one page is kept in memory.
///
/// # Errors
/// The search fails if the server is stopping.
pub async fn page(
    node: &Arc<NodeContext>,
    selection: Selection,
    limit: usize,
) -> Result<Page, tokio::task::JoinError> {
    let table = node.routes.table();
    let found = tokio::task::spawn_blocking(move || select(&table, &selection, limit.saturating_add(1)));
    let mut found = found.await?;
    let more = found.len() > limit;
    found.truncate(limit);

    let owned = by_node(found.iter().map(|(_, route)| *route));
    let requests = owned.into_iter().map(async |(owner, sessions)| {
        let find = FindBoshSessions { sessions: sessions.clone() };
        let describe = DescribeSessions { sessions };
        let (found, described) = tokio::join!(
            node.links.request(owner, find, ANSWER_TIMEOUT),
            node.links.request(owner, describe, ANSWER_TIMEOUT)
        );
        match found {
            Ok(found) => (owner, described, found),
            Err(error) => (owner, Err(error), Vec::new()),
        }
    });

    let mut details = HashMap::new();
    let mut silent = Vec::new();
    let mut by_bosh: HashSet<BindIndex> = HashSet::new();
    for (member, reply, found) in join_all(requests).await {
        by_bosh.extend(found);
        match reply {
            Ok(described) => {
                details.extend(described.into_iter().map(|session| (session.owner, session)));
            }
            Err(error) => {
                warn!(
                    member = node.links.name(member), %error,
                    "cannot get session details from a node: its sessions are listed without them"
                );
                silent.push(member);
            }
        }
    }

    let described = found.into_iter().map(|(jid, route)| {
        let details = details.remove(&route.index);
        SessionEntry { is_bosh: by_bosh.contains(&route.index), jid, route, details }
    });
    Ok(Page { sessions: described.collect(), more, silent })
}

/// PURE: the first `most` sessions of a selection.
fn select(table: &RouteTable, selection: &Selection, most: usize) -> Vec<(FullJid, Route)> {
    let mut first: BTreeMap<&str, &(FullJid, Route)> = BTreeMap::new();
    let of_account = selection.account.as_ref().map(|account| table.locate_account(account).iter());
    let of_all = selection.account.is_none().then(|| table.routes());
    for found in of_account.into_iter().flatten().chain(of_all.into_iter().flatten()) {
        let jid = &found.0;
        let is_wanted = is_session(jid)
            && selection.after.as_deref().is_none_or(|after| jid.as_str() > after)
            && selection.domain.as_deref().is_none_or(|domain| jid.domain().as_str() == domain);
        let is_full = first.len() >= most;
        if !is_wanted || is_full && first.last_key_value().is_some_and(|(last, _)| jid.as_str() > *last) {
            continue;
        }
        first.insert(jid.as_str(), found);
        if is_full {
            first.pop_last();
        }
    }
    first.into_values().cloned().collect()
}

/// Describes those of the sessions that are on this node.
pub fn describe_here(node: &NodeContext, sessions: &[BindIndex]) -> Vec<SessionDetails> {
    let describe = |index: &BindIndex| {
        let session = node.sessions.get(*index)?;
        // A session that ends keeps its route for a while, but its device already needs push notifications.
        let is_connected = !session.shown().is_detached() && !session.pressure().is_ending();
        let connection = if is_connected { session.client() } else { None };
        Some(SessionDetails {
            owner: session.index,
            since: session.since,
            address: connection.map(|client| client.address.to_canonical().to_string()),
            is_websocket: connection.is_some_and(|client| client.framing == Framing::WebSocket),
            is_encrypted: connection.is_some_and(|client| client.is_encrypted),
            is_detached: session.shown().is_client_away(),
        })
    };
    sessions.iter().filter_map(describe).collect()
}

/// Executes [`DescribeSessions`]. The acknowledgements of disconnected sessions are stored first, because the caller may give
/// their pending messages to another device.
pub async fn describe_settled(node: &NodeContext, sessions: &[BindIndex]) -> Vec<SessionDetails> {
    let found = describe_here(node, sessions);
    let mut accounts = Vec::new();
    for details in found.iter().filter(|details| details.is_detached) {
        accounts.extend(node.sessions.get(details.owner).map(|session| session.jid.to_bare()));
    }
    let acks = &node.routing().acks;
    let flushes: Vec<_> = accounts.iter().map(|account| acks.flush(account)).collect();
    // If the store is slow, a duplicate is better than no response.
    let _in_time = tokio::time::timeout(DETACHED_TIMEOUT / 2, join_all(flushes)).await;
    found
}

pub(super) fn by_node(routes: impl IntoIterator<Item = Route>) -> HashMap<NodeId, Vec<BindIndex>> {
    let mut owned: HashMap<_, Vec<_>> = HashMap::new();
    for route in routes {
        owned.entry(route.node).or_default().push(route.index);
    }
    owned
}

/// Returns those of the sessions that are waiting to be resumed. Sessions of a node that does not respond are left out.
pub async fn find_detached(node: &NodeContext, routes: Vec<Route>) -> HashSet<BindIndex> {
    let asked = by_node(routes).into_iter().map(|(owner, sessions)| async move {
        if owner == node.node_id {
            return describe_settled(node, &sessions).await;
        }
        node.links.request(owner, DescribeSessions { sessions }, DETACHED_TIMEOUT).await.unwrap_or_default()
    });
    join_all(asked).await.into_iter().flatten().filter(|it| it.is_detached).map(|it| it.owner).collect()
}

/// Executes [`CountReceivedMessages`] for the sessions on this node.
pub async fn count_received_here(node: &NodeContext, task: CountReceivedMessages) -> Vec<(BindIndex, u64)> {
    let positions = &Arc::new(task.messages.into_iter().zip(0..).collect::<HashMap<_, usize>>());
    let counts = task.sessions.into_iter().map(|index| async move {
        let session = node.sessions.get(index).filter(|session| !session.shown().is_detached())?;
        let count = tokio::time::timeout(COUNT_TIMEOUT, session.count_received(Arc::clone(positions))).await;
        Some((index, count.unwrap_or(0) as u64))
    });
    join_all(counts).await.into_iter().flatten().collect()
}

/// Returns `<show/>` and `<status/>` of those of the sessions that publish a presence. Both are empty for the available sessions
/// of a node that does not tell.
pub async fn presences(
    node: &NodeContext,
    routes: impl IntoIterator<Item = Route>,
) -> HashMap<BindIndex, (String, String)> {
    let owned = by_node(routes.into_iter().filter(|route| route.priority.is_some()));
    let asked = owned.into_iter().map(|(owner, sessions)| async move {
        let task = DescribePresences { sessions: sessions.clone() };
        match node.links.request(owner, task, ANSWER_TIMEOUT).await {
            Ok(found) => found,
            Err(_) => sessions.into_iter().map(|index| (index, String::new(), String::new())).collect(),
        }
    });
    join_all(asked).await.into_iter().flatten().map(|(index, show, status)| (index, (show, status))).collect()
}

/// The part of [`presences`] for the sessions on this node.
pub fn presences_here(node: &NodeContext, sessions: &[BindIndex]) -> Vec<(BindIndex, String, String)> {
    let describe = |index: &BindIndex| {
        let session = node.sessions.get(*index)?;
        let presence = session.shown().get().as_ref()?.presence().clone();
        let text = |name: &str| -> String {
            let text = presence.element().get_child(name, ns::CLIENT).map(|child| child.text());
            text.unwrap_or_default().chars().take(MAX_STATUS_CHARS).collect()
        };
        Some((*index, text("show"), text("status")))
    };
    sessions.iter().filter_map(describe).collect()
}

/// Keeps those of the sessions that are on this node and use BOSH.
pub fn find_bosh_here(node: &NodeContext, mut sessions: Vec<BindIndex>) -> Vec<BindIndex> {
    sessions.retain(|index| {
        let connection = node.sessions.get(*index).and_then(|session| session.client());
        connection.is_some_and(|client| client.framing == Framing::Bosh)
    });
    sessions
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn listed(node: &Arc<NodeContext>, mut selection: Selection, most: usize) -> Vec<String> {
        let mut all = Vec::new();
        loop {
            let page = page(node, selection.clone(), most).await.unwrap();
            assert!(page.sessions.len() <= most);
            all.extend(page.sessions.iter().map(|session| session.jid.to_string()));
            if !page.more {
                return all;
            }
            selection.after = all.last().cloned();
        }
    }

    #[tokio::test]
    async fn pages_have_every_session_once_and_in_order() {
        let node = Arc::new(crate::testing::context());
        let mut expected = Vec::new();
        for user in 0..40 {
            for resource in ["b", "a"] {
                expected.push(format!("user{user}@localhost/{resource}"));
            }
        }
        for jid in expected.iter().map(String::as_str).chain(["gateway.localhost/1", "user1@elsewhere/a"]) {
            node.routes.bind(&FullJid::new(jid).unwrap()).await.unwrap();
        }
        expected.sort();
        let domain = Some("localhost".to_owned());
        let selection = Selection { domain, ..Selection::default() };
        for most in [1, 7, 80, 500] {
            assert_eq!(listed(&node, selection.clone(), most).await, expected, "{most}");
        }
        let account = Some(BareJid::new("user1@localhost").unwrap());
        let selection = Selection { account, ..Selection::default() };
        assert_eq!(listed(&node, selection, 1).await, ["user1@localhost/a", "user1@localhost/b"]);
        assert_eq!(listed(&node, Selection::default(), 500).await.len(), 81);
    }
}
