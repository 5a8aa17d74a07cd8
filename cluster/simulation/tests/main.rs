//! The simulation of a cluster (`docs/contributors/testing.md`, "The simulation").
//!
//! `cluster/simulation/` compiles the `cluster` sources a second time, replacing `tokio` with `cluster/simulation/runtime/`: one
//! thread, a clock per process, and in-memory sockets. `cluster/simulation/substitutes/` replaces TLS, the Raft log files, and
//! `cluster/src/machine.rs`. The store is a list of numbers, and logs are compacted 200 times sooner, so that short runs send
//! snapshots. `cluster/src/bugs.rs` lists the deliberate bugs.
//!
//! The default scene, `faults`, runs 1 to 9 hosts for 30 to 120 s, with up to three faults and two commands at a time. `Scene` in
//! `cluster/simulation/tests/scenario.rs` describes the others. `SCENE=crowd RUNS=1` prints the packets and flushes of clusters
//! of up to 50 nodes. After changing streamed snapshots, also run `refill`, which interrupts each stage of a transfer, and
//! `cramped`, in which a stale replica has no room for two copies.
//!
//! Faults last up to 25 s, and can affect a majority. They kill, pause or starve processes, cut their power, partition or delay
//! the network, and make disks slow, hung, full or lost. A stale disk copy is injected only when there is no other fault and the
//! other replicas have caught up, since acknowledged writes must survive. The scene `fork` restores one in any order, and
//! requires only that the cluster heals and its replicas agree. Commands add, remove and drain nodes, and change the replica
//! count.
//!
//! Throughout the run, the nodes compete to bind a few addresses, write, read, and send tasks. Each file in
//! `cluster/simulation/tests/invariants/` states and checks one invariant, such as linearizable reads. A panic also fails the
//! run.
//!
//! When the cluster code changes, a seed keeps its sequence of faults and commands, but timing and leaders can differ. If few
//! seeds trigger a bug, write a scene for it in `scripts.rs`.
#![cfg(test)]

mod clients;
mod crowd;
mod dice;
mod faults;
mod host;
mod invariants;
mod old_disks;
mod operator;
mod refill;
mod runner;
mod scenario;
mod scripts;
mod server;
mod store;

use simulated_cluster::bugs::Bug;

use runner::Run;
use scenario::Scene;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Each deliberate bug, with the invariant that must reveal it.
const BUGS: [(Bug, &str); 6] = [
    (Bug::LeaseFromGrant, "lease_needs_contact"),
    (Bug::BatchAppliedTwice, "applied_once"),
    (Bug::StallReleasesDrain, "drain_leaves_majority"),
    (Bug::ReadWithoutLeader, "linearizable_reads"),
    (Bug::NewLeaderDoesNotWait, "down_serves_nobody"),
    (Bug::PurgeBeforeFlush, "no_unexplained_exit"),
];

/// Declares a test for each list of seeds.
macro_rules! seeds {
    ($($name:ident: $scene:ident $seeds:expr;)*) => {$(
        #[test]
        fn $name() {
            runner::check($seeds.into_iter().map(|seed| Run::new(Scene::$scene, seed)));
        }
    )*};
}

// For each bug that was found, the seeds that show it.
seeds! {
    a_firewall_that_rejects_the_leader_ends_no_lease: Faults [29];
    an_old_disk_that_no_leader_notices_acknowledges_nothing: Faults [451];
    an_old_disk_that_a_heartbeat_reaches_first_is_refused: Faults [487];
    a_stop_with_a_full_disk_does_not_panic: Faults [281];
    reads_stay_linearizable_while_the_only_seat_passes_on: Handover [345, 366];
    a_leader_that_was_cut_off_learns_of_its_removal: Exile [1];
    a_node_that_comes_up_during_its_removal_gets_no_lease: Comeback [17, 30, 31];
    a_stop_before_the_first_join_is_no_failure: Faults [1098];
    a_starved_leader_costs_the_others_no_lease: Straggler [1];
    a_leader_whose_disk_hangs_hands_leadership_on: Straggler [2];
}

// Random faults seldom hit a transfer.
seeds! {
    a_streamed_snapshot_survives_a_fault_at_each_stage: Refill [1];
    a_stale_replica_without_room_is_replaced_once_the_quorum_can_spare_it: Cramped [1];
}

seeds! {
    a_replica_that_differs_after_an_old_disk_stops: Fork 1..=6;
}

/// Promise 36.
#[test]
fn without_the_comparison_an_old_disk_leaves_replicas_that_differ() {
    let fails =
        |seed| Run { bug: Some(Bug::LogsNotCompared), ..Run::new(Scene::Fork, seed) }.perform().is_err();
    assert!((1..=6).any(fails));
}

#[test]
fn a_seed_repeats_its_history() {
    let history = |seed| Run::new(Scene::Faults, seed).history();
    let first = history(483);
    assert_eq!(first, history(483));
    assert_ne!(first, history(1212));
}

/// Run by `make test-simulation` and `make test-simulation-proof`.
mod search {
    use super::*;

    // These clusters are too large for a build without optimization.
    seeds! {
        slow_a_node_that_comes_up_during_its_drain_counts_for_no_majority: Faults [572];
        slow_a_node_that_has_served_for_an_instant_waits_for_a_quorum: Faults [20_270_167];
        slow_starved_nodes_keep_their_leases_while_the_cluster_grows_and_shrinks: Starved [2];
        slow_fifty_nodes_share_heartbeats_and_only_voters_flush: Crowd [1];
    }

    /// In this run, one change of a `watch` wakes several futures of one task.
    #[test]
    fn slow_a_starved_seed_repeats_its_history() {
        let history = || Run::new(Scene::Starved, 11).history();
        let first = history();
        assert!((0..30).all(|_| history() == first), "the run has more than one course");
    }

    fn setting(name: &str) -> Option<String> {
        std::env::var(format!("ALTHING_SIMULATION_{name}")).ok().filter(|text| !text.is_empty())
    }

    fn number(name: &str, default: u64) -> u64 {
        setting(name)
            .map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} is no number: {text}")))
    }

    #[test]
    fn slow_seeds() {
        let (first, runs) = (number("SEED", 1), number("RUNS", 100));
        let scene = setting("SCENE").map_or(Scene::Faults, |name| Scene::named(&name));
        runner::check((first..first + runs).map(|seed| Run::new(scene, seed)));
    }

    #[test]
    fn slow_proof() {
        for (bug, invariant) in BUGS {
            let found = (1..=1_000).find_map(|seed| {
                let violation = Run { bug: Some(bug), ..Run::new(Scene::Faults, seed) }.perform().err()?;
                violation.starts_with(invariant).then_some((seed, violation))
            });
            let (seed, violation) = found.unwrap_or_else(|| panic!("1,000 runs do not find {bug:?}"));
            assert_eq!(Run::new(Scene::Faults, seed).perform().err(), None, "the seed fails without {bug:?}");
            println!("{bug:?} is found in run {seed}: {violation}");
        }
    }
}
