//! All nodes divide the shared work in the same way at each index, only among nodes that are up, and they notice each change.
//!
//! Promise 33.

use std::cell::RefCell;
use std::collections::BTreeMap;

use simulated_cluster::placement::{Placement, StoreType};
use simulated_cluster::routes::NodeState;

use crate::server::Server;

thread_local! {
    static PLACEMENTS: RefCell<BTreeMap<u64, Placement>> = RefCell::default();
}

pub(super) fn check(server: &Server) {
    let routes = server.cluster.routes();
    let placement = routes.placement(StoreType::Embedded);

    // If a change had not raised the second index, that index would have two placements.
    for index in [routes.shown(), routes.placement_index()] {
        PLACEMENTS.with_borrow_mut(|all| {
            let first = all.entry(index).or_insert_with(|| placement.clone());
            require!(
                *first == placement,
                "at index {index}, {} has {placement:?} and another node {first:?}",
                server.name
            );
        });
    }

    let workers = placement.workers();
    require!(workers.is_empty() == routes.first_up().is_none(), "nobody does the work: {placement:?}");
    for worker in workers {
        require!(
            matches!(routes.node_state(worker), Some(NodeState::Up(_))),
            "{worker} has work and is down"
        );
    }
}
