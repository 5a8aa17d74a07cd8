//! Balancing in [models](super::model) of whole clusters. The model itself checks the hourly limit.

use std::ops::Range;

use super::model::{Habit, LoadBalancer, MINUTE, Model, Store};
use super::*;

const SEEDS: Range<u64> = 0..3;
const FAIR: [LoadBalancer; 2] = [LoadBalancer::RoundRobin, LoadBalancer::Random];

fn cluster(
    store: Store,
    nodes: usize,
    load_balancer: LoadBalancer,
    seed: u64,
    habits: &[(Habit, usize)],
) -> Model {
    let mut model = Model::new(store, nodes, load_balancer, seed);
    for (habit, count) in habits {
        model.add_clients(*habit, *count);
    }
    model
}

fn counts(model: &Model, class: Class) -> Vec<usize> {
    model.counts().iter().map(|counts| counts[class]).collect()
}

/// No node has much more than its target, and none less than half of it.
#[track_caller]
fn assert_balanced(model: &Model, class: Class) {
    let counts = counts(model, class);
    let total = counts.iter().sum::<usize>() as f64;
    for (node, count) in counts.iter().enumerate() {
        let target = total * model.shares(node)[class];
        let noise = (3.0 * target.sqrt()).max(15.0);
        let allowed = (target * 0.5 - 5.0)..=(target * 1.2).max(target + noise);
        assert!(allowed.contains(&(*count as f64)), "{class:?} on node {node}: {counts:?}");
    }
}

#[track_caller]
fn assert_at_rest(model: &mut Model) {
    let sleeper_moves = model.sleeper_moves;
    assert_eq!(model.closes_within(5 * MINUTE), 0, "{:?}", model.counts());
    assert_eq!(model.sleeper_moves, sleeper_moves);
    assert!(model.states().iter().all(|state| *state == Balancing::Resting), "{:?}", model.states());
}

/// Promise 33.
#[test]
fn scaling_and_rollouts_end_balanced_and_at_rest() {
    for store in [Store::Embedded, Store::External] {
        for (seed, load_balancer) in SEEDS.zip(FAIR) {
            let mut model = cluster(store, 3, load_balancer, seed, &[(Habit::Busy, 270), (Habit::Idle, 450)]);
            for step in [Some(6), Some(9), Some(4), Some(3), None, None] {
                let before = model.closes();
                match step {
                    Some(nodes) => model.scale(nodes),
                    None => model.roll_out(),
                }

                // Clients that have moved in the previous step have to wait for an hour.
                model.run(70 * MINUTE);
                assert_balanced(&model, Class::Used);
                assert_balanced(&model, Class::Idle);
                assert_at_rest(&mut model);
                assert!(model.closes() - before <= 2 * model.clients.len(), "{store:?} {step:?}");
            }
        }
    }
}

#[test]
fn a_sixth_node_gets_its_first_clients_within_half_a_minute() {
    for seed in SEEDS {
        for load_balancer in FAIR {
            let mut model =
                cluster(Store::External, 5, load_balancer, seed, &[(Habit::Busy, 600), (Habit::Idle, 600)]);
            model.scale(6);
            model.run(MINUTE / 2);
            assert!(model.counts()[5].used > 0 && model.counts()[5].idle > 0, "{:?}", model.counts());

            model.run(5 * MINUTE);
            assert_balanced(&model, Class::Used);
            assert_balanced(&model, Class::Idle);
            assert_at_rest(&mut model);
        }
    }
}

#[test]
fn replicas_lose_their_busy_clients_with_one_close_each() {
    for load_balancer in [LoadBalancer::RoundRobin, LoadBalancer::Random, LoadBalancer::Hashing] {
        let mut model = cluster(Store::Embedded, 3, load_balancer, 0, &[(Habit::Busy, 600)]);
        model.scale(6);
        model.run(5 * MINUTE);

        assert_balanced(&model, Class::Used);
        assert!(model.clients.iter().all(|client| client.closes <= 1));
        assert_at_rest(&mut model);
    }
}

/// Promise 33.
#[test]
fn client_nodes_take_all_sessions_and_balancing_rests() {
    for store in [Store::Embedded, Store::External] {
        for nodes in [5, 9] {
            let habits = [(Habit::Busy, 300), (Habit::Idle, 600)];
            let mut model = cluster(store, 3, LoadBalancer::RoundRobin, 0, &habits);
            model.load_balancer = LoadBalancer::ClientNodes;
            model.scale(nodes);
            model.run(10 * MINUTE);

            assert_balanced(&model, Class::Used);
            assert_balanced(&model, Class::Idle);
            assert_at_rest(&mut model);
        }
    }
}

#[test]
fn clients_that_switch_between_busy_and_idle_settle() {
    for seed in SEEDS {
        let habits = [(Habit::Switching, 400), (Habit::Idle, 200)];
        let mut model = cluster(Store::Embedded, 3, LoadBalancer::Random, seed, &habits);
        model.scale(6);

        // Most move in the first half hour. A client that is closed as an idle one may land on a replica, and move again when it is used.
        let settling = model.closes_within(240 * MINUTE);

        // The hourly limit ends in this time.
        let later = model.closes_within(70 * MINUTE);
        assert!(settling <= 1_200 && later <= 30, "{settling} closes, then {later}");
        assert_balanced(&model, Class::Used);
    }
}

#[test]
fn sleeping_phones_follow_the_work_and_are_rarely_disconnected() {
    for store in [Store::Embedded, Store::External] {
        for phones in [500, 2_000] {
            let mut model = cluster(store, 3, LoadBalancer::RoundRobin, 0, &[(Habit::Phone, phones)]);
            model.scale(9);
            model.run(3 * MINUTE);
            assert_balanced(&model, Class::Sleeping);

            // About one phone in five logs in anew in this time, a third of them on a replica.
            let moves = model.sleeper_moves;
            assert!(model.closes_within(20 * MINUTE) <= phones / 50);
            assert!(model.sleeper_moves - moves <= phones / 4, "{}", model.sleeper_moves - moves);
        }
    }
}

/// Three nodes whose phones have logged in through a round-robin load balancer, and now resume through this one.
fn phones_behind(load_balancer: LoadBalancer, seed: u64) -> Model {
    let mut model = cluster(Store::Embedded, 3, LoadBalancer::RoundRobin, seed, &[(Habit::Phone, 1_200)]);
    model.load_balancer = load_balancer;
    model
}

#[test]
fn with_address_affinity_relays_end() {
    for seed in SEEDS {
        let mut model = phones_behind(LoadBalancer::Hashing, seed);
        model.run(30 * MINUTE);

        let resumptions = model.resumptions_within(10 * MINUTE);
        assert!(resumptions.local * 100 >= resumptions.total() * 95, "{resumptions:?}");
        assert_eq!((model.sleeper_moves, model.closes()), (0, 0));
    }
}

/// Promise 33.
#[test]
fn with_uneven_affinity_balancing_and_following_do_not_undo_each_other() {
    let mut model = phones_behind(LoadBalancer::Lopsided, 0);
    model.run(60 * MINUTE);

    // One phone in twenty logs in anew instead of resuming, always at its usual node. Only these cause further moves.
    let sleeper_moves = model.sleeper_moves;
    let resumptions = model.resumptions_within(60 * MINUTE);
    let moves = resumptions.moved + model.sleeper_moves - sleeper_moves;
    assert!(moves <= resumptions.total() / 20, "{moves} moves, {resumptions:?}");
    assert!(resumptions.local * 3 >= resumptions.total() * 2, "{resumptions:?}");
    assert_balanced(&model, Class::Sleeping);
}

#[test]
fn without_affinity_sessions_rarely_follow_their_clients() {
    for load_balancer in FAIR {
        let mut model = phones_behind(load_balancer, 0);
        model.run(30 * MINUTE);

        // A new session moves half a time on average, and one phone in twenty logs in anew.
        let resumptions = model.resumptions_within(30 * MINUTE);
        assert!(resumptions.moved <= resumptions.total() / 20, "{resumptions:?}");
    }
}

#[test]
fn shrinking_ends_balanced_although_the_clients_cannot_be_moved_again() {
    for (seed, load_balancer) in SEEDS.zip(FAIR) {
        let mut model = cluster(Store::Embedded, 3, load_balancer, seed, &[(Habit::Busy, 300)]);
        model.scale(6);
        model.run(5 * MINUTE);

        model.scale(4);
        assert_balanced(&model, Class::Used);
    }
}

#[test]
fn a_node_that_is_never_chosen_blocks_balancing_after_few_closes() {
    for seed in SEEDS {
        let mut model = cluster(Store::External, 3, LoadBalancer::Never(2), seed, &[(Habit::Idle, 1_000)]);
        assert!(model.closes_within(MINUTE) <= 60);
        assert_eq!(model.states()[..2], [Balancing::Blocked(BalanceObstacle::NodesNotChosen); 2]);

        model.run(65 * MINUTE);
        assert!(model.closes_within(60 * MINUTE) <= 60);

        model.load_balancer = LoadBalancer::Random;
        model.run(65 * MINUTE);
        assert_balanced(&model, Class::Idle);
    }
}

#[test]
fn clients_that_always_return_are_left_alone_until_a_node_is_added() {
    for load_balancer in [LoadBalancer::Always(0), LoadBalancer::Hashing] {
        let mut model = cluster(Store::External, 3, LoadBalancer::Always(0), 0, &[(Habit::Busy, 600)]);
        assert!(model.closes_within(30 * MINUTE) <= 100);
        assert_eq!(model.states()[0], Balancing::Blocked(BalanceObstacle::NodesNotChosen));

        model.load_balancer = load_balancer;
        model.scale(4);
        assert!(model.closes_within(MINUTE / 2) > 0);
    }
}

#[test]
fn a_node_that_keeps_restarting_does_not_end_the_pauses() {
    let mut model = cluster(Store::External, 4, LoadBalancer::Always(0), 0, &[(Habit::Busy, 600)]);
    model.run(35 * MINUTE);

    let before = model.closes();
    for nodes in [3, 4].repeat(10) {
        model.scale(nodes);
        model.run(MINUTE);
    }
    assert!(model.closes() - before <= 30, "{}", model.closes() - before);
}

/// Promise 33.
#[test]
fn a_flapping_autoscaler_closes_a_busy_client_at_most_hourly() {
    for store in [Store::Embedded, Store::External] {
        let mut model = cluster(store, 3, LoadBalancer::RoundRobin, 0, &[(Habit::Busy, 300)]);
        for nodes in [6, 3].repeat(9) {
            model.scale(nodes);
            model.run(5 * MINUTE);
        }
        assert!(model.closes() > 0 && model.clients.iter().all(|client| client.closes <= 2));
    }
}

#[test]
fn few_clients_are_lost_if_they_do_not_resume() {
    let mut model = cluster(Store::External, 3, LoadBalancer::Always(0), 0, &[(Habit::Quitting, 1_000)]);
    assert!(model.closes_within(MINUTE) <= 50);
    assert_eq!(model.states()[0], Balancing::Blocked(BalanceObstacle::ClientsDoNotResume));
}

#[test]
fn clients_without_resumption_block_balancing() {
    let mut model =
        cluster(Store::External, 3, LoadBalancer::Always(0), 0, &[(Habit::WithoutResumption, 300)]);
    model.run(MINUTE);
    assert_eq!(model.states()[0], Balancing::Blocked(BalanceObstacle::NoMovableClients));
}

#[test]
fn small_and_even_clusters_and_single_nodes_are_left_alone() {
    for (nodes, load_balancer, clients) in
        [(6, LoadBalancer::Always(0), 33), (3, LoadBalancer::Random, 500), (1, LoadBalancer::Random, 500)]
    {
        let habits = [Habit::Busy, Habit::Idle, Habit::Switching].map(|habit| (habit, clients));
        assert_at_rest(&mut cluster(Store::Embedded, nodes, load_balancer, 0, &habits));
    }
}

#[test]
fn a_large_node_closes_half_a_percent_a_second_and_moves_hundreds_of_sleepers() {
    let node =
        |id, counts| NodeSessions { node: NodeId::new(id), work_share: 0.5, takes_clients: true, counts };
    let own = node(1, PerClass { sleeping: 5_000, used: 0, idle: 5_000 });
    let survey =
        Survey { own, others: vec![node(2, PerClass::default())], pending: 0, cluster_sessions: 10_000 };
    let mut balance = Balance::default();
    let now = Instant::now();
    assert_eq!(balance.decide(&survey, now), PerClass::default());

    let plan = balance.decide(&survey, now + START_DELAY);
    assert_eq!(plan.idle.targets.len(), 100);
    assert_eq!(plan.sleeping.targets, [NodeId::new(2); 600]);
}

#[test]
fn moving_sessions_do_not_make_a_cluster_count_as_small() {
    let node =
        |id, counts| NodeSessions { node: NodeId::new(id), work_share: 0.5, takes_clients: true, counts };
    let own = node(1, PerClass { sleeping: 0, used: 90, idle: 0 });
    let survey =
        Survey { own, others: vec![node(2, PerClass::default())], pending: 0, cluster_sessions: 210 };
    assert_eq!(survey.spare_sessions(), 90);
    assert_eq!(Survey { cluster_sessions: 200, ..survey }.spare_sessions(), 0);
}
