//! A full JID has one owner: all nodes name the same one at each index, it is up, and only one bind displaces it.
//!
//! Promise 1.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::sync::LazyLock;

use althing_proto::jid::FullJid;
use simulated_cluster::routes::{BindIndex, Bound, NodeState, Route};

use crate::server::Server;

/// So few that the nodes compete for them.
static ADDRESSES: LazyLock<[FullJid; 3]> = LazyLock::new(|| {
    ["ann@example.org/a", "ann@example.org/b", "ben@example.org/a"].map(|jid| jid.parse().unwrap())
});

thread_local! {
    static OWNERS: RefCell<HashMap<u64, [Option<Route>; 3]>> = RefCell::default();
    static BOUND: RefCell<HashSet<BindIndex>> = RefCell::default();
    static DISPLACED: RefCell<HashSet<BindIndex>> = RefCell::default();
}

pub(crate) fn any_address() -> FullJid {
    ADDRESSES[tokio::world::random() as usize % ADDRESSES.len()].clone()
}

pub(crate) fn bound(server: &Server, jid: &FullJid, bound: &Bound) {
    let (name, index) = (&server.name, bound.index);
    require!(BOUND.with_borrow_mut(|all| all.insert(index)), "two binds have the index {index}");
    if let Some(Route { index: earlier, .. }) = bound.displaced {
        let is_first = DISPLACED.with_borrow_mut(|all| all.insert(earlier));
        require!(
            is_first && earlier < index,
            "the bind {index} on {name} displaces {earlier}, which is no owner"
        );
    }
    let owner = server.cluster.routes().locate(jid);
    let is_right =
        |route: Route| route.index > index || (route.index, route.node) == (index, server.cluster.node());
    require!(owner.is_none_or(is_right), "after its bind {index}, {name} has the owner {owner:?}");
    check(server);
}

pub(crate) fn check(server: &Server) {
    let routes = server.cluster.routes();
    let (index, owners) = (routes.shown(), ADDRESSES.each_ref().map(|jid| routes.locate(jid)));
    let first = OWNERS.with_borrow_mut(|all| *all.entry(index).or_insert(owners));
    require!(
        first == owners,
        "at index {index}, {} has the owners {owners:?} and another node {first:?}",
        server.name
    );
    for owner in owners.iter().flatten() {
        require!(
            routes.node_state(owner.node) == Some(NodeState::Up(owner.incarnation)),
            "{owner:?} is not up"
        );
    }
}
