//! Counts the packets and flushes of a growing cluster, when it is idle and for each entry of `routes`.

use std::time::Duration;

use simulated_cluster::raft::GroupNumbers;
use tokio::time::sleep;
use tokio::world;

use crate::host::{Plan, Site};
use crate::invariants::heals;
use crate::scenario::Totals;
use crate::{clients, operator};

const SIZES: [usize; 4] = [3, 9, 25, 50];
/// Long enough for the leaders to separate.
const SEPARATION_TIME: Duration = Duration::from_secs(70);
/// Long enough for all nodes to connect to new members.
const SETTLING_TIME: Duration = Duration::from_secs(5);
/// Includes one keepalive of each connection.
const IDLE_TIME: Duration = Duration::from_mins(1);
const BINDS: usize = 300;
const BIND_PAUSE: Duration = Duration::from_millis(20);

/// The counters of one node.
struct Sample {
    packets: u64,
    routes: GroupNumbers,
}

/// The work of the cluster during one phase.
#[derive(Default)]
struct Work {
    seconds: f64,
    entries: f64,
    packets: f64,
    leader_packets: f64,
    leader_flushes: f64,
    /// Of the learner with the most flushes.
    learner_flushes: f64,
}

fn sample(site: &Site) -> Vec<Sample> {
    let samples = site.servers().map(|server| Sample {
        packets: server.cluster.links().traffic().iter().map(|lane| lane.writes).sum(),
        routes: server.cluster.groups().swap_remove(0),
    });
    samples.collect()
}

async fn measure(site: &Site, phase: impl Future<Output = ()>) -> Work {
    let (began, before) = (world::now(), sample(site));
    phase.await;
    let mut work = Work { seconds: (world::now() - began).as_secs_f64(), ..Work::default() };
    for ((before, after), server) in before.iter().zip(sample(site)).zip(site.servers()) {
        let packets = (after.packets - before.packets) as f64;
        let flushes = (after.routes.flushes - before.routes.flushes) as f64;
        work.packets += packets;
        if after.routes.is_leader {
            work.entries = (after.routes.last_log - before.routes.last_log) as f64;
            (work.leader_packets, work.leader_flushes) = (packets, flushes);
        } else if after.routes.learners.contains(&server.cluster.node()) {
            work.learner_flushes = work.learner_flushes.max(flushes);
        }
    }
    work
}

async fn bind_on_all_nodes(site: &Site) {
    let servers: Vec<_> = site.servers().collect();
    for server in servers.iter().cycle().take(BINDS) {
        server.call(async |server| clients::bind(server).await).await;
        sleep(BIND_PAUSE).await;
    }
}

pub(crate) async fn count_work(site: &Site) -> Totals {
    heals::check(site, sleep(SETTLING_TIME)).await;
    sleep(SEPARATION_TIME).await;
    let mut checks = Vec::new();
    for size in SIZES {
        for host in site.hosts[..size].iter().filter(|host| host.plan.get() == Plan::Off) {
            operator::join(host);
        }
        heals::check(site, sleep(SETTLING_TIME)).await;
        sleep(SETTLING_TIME).await;
        let idle = measure(site, sleep(IDLE_TIME)).await;
        let busy = measure(site, bind_on_all_nodes(site)).await;
        let (idle_rate, leader_rate) = (idle.packets / idle.seconds, idle.leader_packets / idle.seconds);
        let packets = (busy.leader_packets - leader_rate * busy.seconds) / busy.entries;
        let (leader_flushes, learner_flushes) =
            (busy.leader_flushes / busy.entries, busy.learner_flushes / busy.entries);
        println!(
            "{size} nodes, idle: {idle_rate:.0} packets/s, {leader_rate:.0} of them from the leader of routes"
        );
        println!(
            "  per route entry: {packets:.1} packets and {leader_flushes:.2} flushes on the leader, {learner_flushes:.3} on a learner"
        );
        // Each node sends every peer two heartbeats a second and some keepalives. Raft and leases add a constant rate per node.
        let nodes = size as f64;
        let are_apart =
            site.servers().all(|server| server.cluster.groups().iter().any(|group| !group.is_leader));
        checks.extend([
            (
                idle_rate < 2.2 * nodes * (nodes - 1.0) + 25.0 * nodes,
                size,
                "idle connections share heartbeats",
            ),
            (leader_flushes > 0.5 && learner_flushes < 0.02, size, "only voters flush each entry"),
            (are_apart, size, "the groups have different leaders"),
        ]);
    }
    // Print the counts of all sizes before failing.
    for (holds, size, expectation) in checks {
        assert!(holds, "expected with {size} nodes: {expectation}");
    }
    Totals::of(0, site.hosts.len() - SIZES[0])
}
