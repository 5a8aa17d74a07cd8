//! After the last fault, all members serve in bounded time, and the lowest names have the replicas.
//!
//! Promise 5.

use std::collections::BTreeSet;
use std::time::Duration;

use simulated_cluster::node_id::NodeId;
use tokio::time::{sleep, timeout};
use tracing::info;

use super::acknowledged_survives;
use crate::clients;
use crate::host::{Plan, Site, TICK};
use crate::server::Stage;

/// Time limit for the faults and commands that have begun. They may wait for each other.
const COMMAND_TIMEOUT: Duration = Duration::from_mins(5);
/// Time limit after them.
const HEALING_TIMEOUT: Duration = Duration::from_mins(1);

/// The first reason why the cluster is not as the operator wants it.
fn disorder(site: &Site) -> Option<String> {
    let hosts = site.planned(Plan::Member);
    let ids: Vec<NodeId> = hosts.iter().map(|host| host.id.get()).collect();
    for host in &hosts {
        let Some(server) = host.server().filter(|server| server.stage.get() == Stage::Serving) else {
            return Some(format!("{} does not run", host.name));
        };
        if let Some(what) = server.process.enter(|| server.cluster.waiting_for()) {
            return Some(format!("{} waits for {what}", host.name));
        }
    }
    hosts.iter().filter_map(|host| host.server()).find_map(|server| {
        let (view, name) = (server.process.enter(|| server.cluster.view()), &server.name);
        let state = &view.state;
        let most = ids.len().min(view.state.metadata.replicas.into()).max(1);
        if state.staying() != ids || state.members.len() != ids.len() {
            return Some(format!(
                "{name} has the members {}",
                state.names(&state.members.keys().copied().collect())
            ));
        }
        let wanted: BTreeSet<NodeId> = ids.iter().copied().take(most - (most + 1) % 2).collect();
        let mut voters = view
            .groups
            .iter()
            .map(|group| group.voters.iter().copied().collect())
            .chain([state.metadata.seats.clone()]);
        voters
            .find(|voters| *voters != wanted)
            .map(|voters| format!("{name} has the voters {}", state.names(&voters)))
    })
}

/// Waits until the cluster is as the operator wants it.
pub(crate) async fn in_order(site: &Site) {
    while disorder(site).is_some() {
        sleep(TICK).await;
    }
}

/// Waits for the `rest` of the faults and commands, and then until each node writes and each replica reads.
pub(crate) async fn check<T>(site: &Site, rest: impl Future<Output = T>) -> T {
    check_within(HEALING_TIMEOUT, site, rest).await
}

/// As [`check`], while the nodes are still starved. The requests of nine nodes then take most of a minute, and some time out.
pub(crate) async fn check_starved<T>(site: &Site, rest: impl Future<Output = T>) -> T {
    check_within(5 * HEALING_TIMEOUT, site, rest).await
}

async fn check_within<T>(limit: Duration, site: &Site, rest: impl Future<Output = T>) -> T {
    let result = timeout(COMMAND_TIMEOUT, rest).await;
    require!(result.is_ok(), "a command does not end: {}", describe(site));
    let healed = async {
        in_order(site).await;
        while !all_work(site).await {
            sleep(TICK).await;
            in_order(site).await;
        }
    };
    require!(timeout(limit, healed).await.is_ok(), "{}", describe(site));
    result.unwrap()
}

async fn all_work(site: &Site) -> bool {
    for server in site.servers() {
        let works = server.call(async |server| {
            clients::write(server).await
                && (!server.cluster.store_log().is_replica() || acknowledged_survives::check(server).await)
        });
        if works.await != Some(true) {
            return false;
        }
    }
    true
}

/// Adds the state of each node to the history, and returns the disorder.
fn describe(site: &Site) -> String {
    for server in site.servers() {
        server.process.enter(|| {
            let view = server.cluster.view();
            let state = &view.state;
            let metadata = &view.state.metadata;
            let names = |nodes: &[NodeId]| state.names(&nodes.iter().copied().collect());
            let members: Vec<_> =
                view.members.iter().map(|member| format!("{} {:?}", member.name, member.state)).collect();
            info!(
                seats = state.names(&metadata.seats),
                retiring = state.names(&metadata.retiring),
                "{}",
                members.join(", ")
            );
            for group in &view.groups {
                let (leader, voters, learners) =
                    (names(group.leader.as_slice()), names(&group.voters), names(&group.learners));
                info!(
                    leader,
                    voters,
                    learners,
                    term = group.term,
                    last = group.last_log,
                    applied = group.applied,
                    "  {}",
                    group.name
                );
            }
        });
    }
    disorder(site).unwrap_or_else(|| "the members are in order, but a request fails".to_owned())
}
