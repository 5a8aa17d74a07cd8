//! PURE: one part of the route table, with an index by account and an index by node.

use std::collections::HashMap;
use std::sync::Arc;

use althing_proto::jid::FullJid;

use super::table::Route;
use crate::node_id::NodeId;

/// A part of the hash of an account's bare JID. It is used instead of the JID, which the routes contain anyway.
pub(super) type Key = u32;

/// The routes of some accounts. A clone shares the routes of each account with the original.
#[derive(Debug, Clone, Default)]
pub(super) struct Shard {
    /// The routes of an account are next to each other, in the order of their binds. Accounts rarely share a key.
    by_account: HashMap<Key, Arc<[(FullJid, Route)]>>,
    /// For each node, one key per route. The lists are short, so a search is faster than a map.
    by_node: Vec<(NodeId, Vec<Key>)>,
}

impl Shard {
    fn bucket(&self, key: Key) -> &[(FullJid, Route)] {
        self.by_account.get(&key).map_or(&[], |bucket| bucket)
    }

    /// The route of a full JID.
    pub(super) fn locate(&self, key: Key, jid: &FullJid) -> Option<Route> {
        self.bucket(key).iter().find(|(full, _)| full == jid).map(|(_, route)| *route)
    }

    /// The routes of an account, in the order of their binds.
    pub(super) fn locate_account(&self, key: Key, account: &str) -> &[(FullJid, Route)] {
        let bucket = self.bucket(key);
        let is_meant = |(jid, _): &(FullJid, Route)| account_of(jid) == account;
        match (bucket.iter().position(is_meant), bucket.iter().rposition(is_meant)) {
            (Some(first), Some(last)) => &bucket[first..=last],
            _ => &[],
        }
    }

    /// The routes of each account.
    pub(super) fn accounts(&self) -> impl Iterator<Item = &[(FullJid, Route)]> {
        let buckets = self.by_account.values();
        buckets.flat_map(|bucket| bucket.chunk_by(|(a, _), (b, _)| account_of(a) == account_of(b)))
    }

    /// The routes to a node, each with its key.
    pub(super) fn routes_on(&self, node: NodeId) -> impl Iterator<Item = (Key, &(FullJid, Route))> {
        let found = self.by_node.iter().find(|(known, _)| *known == node);
        let keys = found.map_or(&[][..], |(_, keys)| keys);
        keys.chunk_by(|a, b| a == b).flat_map(move |same| {
            let routes = self.bucket(same[0]).iter().filter(move |(_, route)| route.node == node);
            routes.map(move |route| (same[0], route))
        })
    }

    /// Adds a route that is newer than all others of its account.
    pub(super) fn insert(&mut self, key: Key, jid: FullJid, route: Route) {
        let bucket = self.bucket(key);
        let last = bucket.iter().rposition(|(other, _)| account_of(other) == account_of(&jid));
        let (before, after) = bucket.split_at(last.map_or(0, |last| last + 1));
        let bucket = before.iter().cloned().chain([(jid, route)]).chain(after.iter().cloned()).collect();
        self.by_account.insert(key, bucket);
        match self.by_node.iter_mut().find(|(node, _)| *node == route.node) {
            Some((_, keys)) => keys.insert(keys.partition_point(|other| *other < key), key),
            None => self.by_node.push((route.node, vec![key])),
        }
    }

    /// Removes the route of a full JID.
    pub(super) fn remove(&mut self, key: Key, jid: &FullJid) {
        let Some(route) = self.locate(key, jid) else { return };
        let others: Vec<_> = self.bucket(key).iter().filter(|(other, _)| other != jid).cloned().collect();
        if others.is_empty() {
            self.by_account.remove(&key);
        } else {
            self.by_account.insert(key, others.into());
        }
        if let Some((_, keys)) = self.by_node.iter_mut().find(|(node, _)| *node == route.node)
            && let Ok(position) = keys.binary_search(&key)
        {
            keys.remove(position);
        }
        self.by_node.retain(|(_, keys)| !keys.is_empty());
    }

    /// Changes the route of a full JID. `change` must keep its node.
    pub(super) fn update(&mut self, key: Key, jid: &FullJid, change: impl Fn(&mut Route)) {
        let Some(bucket) = self.by_account.get_mut(&key) else { return };
        let routes = Arc::make_mut(bucket).iter_mut();
        routes.filter(|(full, _)| full == jid).for_each(|(_, route)| change(route));
    }
}

/// The bare JID of a full JID, borrowed: the part before the first slash (RFC 7622 §3.1).
pub(super) fn account_of(jid: &FullJid) -> &str {
    jid.as_str().split_once('/').map_or(jid.as_str(), |(bare, _)| bare)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node_id::Incarnation;
    use crate::routes::BindIndex;

    fn names<'a>(routes: impl IntoIterator<Item = &'a (FullJid, Route)>) -> Vec<&'a str> {
        routes.into_iter().map(|(jid, _)| jid.as_str()).collect()
    }

    #[test]
    fn accounts_with_the_same_key_stay_apart() {
        const KEY: Key = 7;
        let mut shard = Shard::default();
        for (at, jid, node) in [(1, "a@d/1", 1), (2, "b@d/1", 1), (3, "a@d/2", 2), (4, "b@d/2", 1)] {
            let node = NodeId::new(node);
            let incarnation = Incarnation(1);
            let index = BindIndex(at);
            let route = Route { node, incarnation, index, priority: None, resumable_until: None };
            shard.insert(KEY, FullJid::new(jid).unwrap(), route);
        }
        assert_eq!(names(shard.locate_account(KEY, "a@d")), ["a@d/1", "a@d/2"]);
        assert_eq!(names(shard.locate_account(KEY, "b@d")), ["b@d/1", "b@d/2"]);
        assert!(shard.locate_account(KEY, "c@d").is_empty());
        assert_eq!(shard.accounts().count(), 2);
        shard.remove(KEY, &FullJid::new("b@d/1").unwrap());
        let mut on_first = names(shard.routes_on(NodeId::new(1)).map(|(_, route)| route));
        on_first.sort_unstable();
        assert_eq!(on_first, ["a@d/1", "b@d/2"]);
    }
}
