//! Tests of the placement, on clusters whose node IDs come from a seed.

use super::*;
use crate::node_id::Incarnation;
use crate::routes::command::{NodeDown, NodeUp, RouteCommand};
use crate::routes::metadata::Leave;
use crate::routes::{Amend, BindIndex};

const KEYS: u64 = 3_000;
const INCARNATION: Incarnation = Incarnation(1);

/// A cluster whose first nodes are the replicas.
struct Model {
    seed: u64,
    table: RouteTable,
}

impl Model {
    fn new(seed: u64, replicas: u64, spares: u64) -> Self {
        let mut model = Model { seed, table: RouteTable::default() };
        model.apply(Amend::Seats { at: 1, seats: (0..replicas).map(|number| model.node(number)).collect() });
        for number in 0..replicas + spares {
            model.start(number);
        }
        model
    }

    fn node(&self, number: u64) -> NodeId {
        NodeId::new(mix(self.seed.wrapping_add(number)))
    }

    fn apply(&mut self, command: impl Into<RouteCommand>) {
        self.table.apply(BindIndex(0), command.into());
    }

    fn start(&mut self, number: u64) {
        self.apply(NodeUp { node: self.node(number), incarnation: INCARNATION });
    }

    fn drain(&mut self, number: u64) {
        self.apply(Amend::Leave(self.node(number), Leave { incarnation: INCARNATION, permitted: true }));
    }

    fn placement(&self) -> Placement {
        Placement::of(&self.table, StoreType::Embedded)
    }

    /// The shares of the first `count` nodes, in eighteenths.
    fn shares(&self, count: u64) -> Vec<f64> {
        let placement = self.placement();
        (0..count).map(|number| (placement.work_share(self.node(number)) * 18.0).round()).collect()
    }
}

fn hosts(placement: &Placement) -> Vec<NodeId> {
    (0..KEYS).map(|key| placement.host_of(mix(key)).unwrap()).collect()
}

/// The hosts if all nodes compete for all keys.
fn equal_hosts(nodes: &[NodeId]) -> Vec<NodeId> {
    let host = |key: u64| nodes.iter().copied().max_by_key(|node| mix(key ^ mix(node.get()))).unwrap();
    (0..KEYS).map(mix).map(host).collect()
}

#[test]
fn replicas_give_way_to_three_spares() {
    assert_eq!(Model::new(1, 3, 0).shares(3), [6.0; 3]);
    assert_eq!(Model::new(1, 3, 1).shares(4), [4.0, 4.0, 4.0, 6.0]);
    assert_eq!(Model::new(1, 3, 2).shares(5), [2.0, 2.0, 2.0, 6.0, 6.0]);
    assert_eq!(Model::new(1, 3, 3).shares(6), [0.0, 0.0, 0.0, 6.0, 6.0, 6.0]);
    assert_eq!(Model::new(1, 3, 6).shares(4), [0.0, 0.0, 0.0, 3.0]);
}

/// Promise 33.
#[test]
fn replicas_take_the_work_back_from_spares_that_drain_retire_or_fail() {
    let mut model = Model::new(1, 3, 3);
    model.drain(3);
    assert_eq!(model.shares(6), [2.0, 2.0, 2.0, 0.0, 6.0, 6.0]);
    model.apply(Amend::Retire(model.node(4)));
    assert_eq!(model.shares(6), [4.0, 4.0, 4.0, 0.0, 0.0, 6.0]);
    model.apply(NodeDown { node: model.node(5), incarnation: INCARNATION });
    assert_eq!(model.shares(6), [6.0, 6.0, 6.0, 0.0, 0.0, 0.0]);
}

#[test]
fn the_work_has_a_host_while_any_node_is_up() {
    let mut model = Model::new(1, 1, 1);
    model.drain(0);
    model.apply(Amend::Retire(model.node(1)));
    assert_eq!(model.shares(2), [0.0, 18.0]);
    model.drain(1);
    assert_eq!(model.shares(2), [18.0, 0.0]);

    let empty = Placement::of(&RouteTable::default(), StoreType::Embedded);
    assert_eq!(empty.host_of(7), None);
    assert_eq!(empty.buckets_of(model.node(0), 256), 0..0);
}

/// Nodes of different releases must agree, so these results never change.
#[test]
fn golden_hosts() {
    let model = Model::new(1, 3, 2);
    let number_of = |host: NodeId| (0..5).find(|number| model.node(*number) == host).unwrap();
    let numbers: Vec<u64> = hosts(&model.placement()).into_iter().take(24).map(number_of).collect();
    assert_eq!(numbers, [3, 3, 1, 0, 3, 0, 3, 3, 3, 3, 2, 2, 3, 4, 2, 4, 3, 3, 4, 3, 4, 1, 1, 3]);
}

mod properties {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Promise 33.
        #[test]
        fn keys_buckets_and_handovers_follow_the_shares(seed: u64, replicas in 1..=5_u64, spares in 0..7_u64) {
            let placement = Model::new(seed, replicas, spares).placement();
            let rotation = placement.rotation();
            let mut counts = BTreeMap::<NodeId, f64>::new();
            for host in hosts(&placement) {
                *counts.entry(host).or_default() += 1.0;
            }

            let mut buckets = Vec::new();
            for node in placement.nodes() {
                let share = placement.work_share(*node);
                let keys = counts.get(node).map_or(0.0, |count| count / KEYS as f64);
                // More than six standard deviations.
                prop_assert!((keys - share).abs() < 0.06, "{keys} of the keys for a share of {share}");
                prop_assert_eq!(counts.contains_key(node), placement.workers().contains(node));

                let turns = rotation.iter().filter(|turn| *turn == node).count();
                prop_assert!((turns as f64 / rotation.len() as f64 - share).abs() < 1e-9);

                let own = placement.buckets_of(*node, 256);
                prop_assert!((own.len() as f64 - share * 256.0).abs() <= 1.0);
                buckets.extend(own);
            }
            prop_assert!(buckets.into_iter().eq(0..256));
        }

        #[test]
        fn an_added_spare_moves_keys_only_to_itself_or_from_replicas_to_spares(
            seed: u64, replicas in 1..=5_u64, spares in 0..7_u64,
        ) {
            let mut model = Model::new(seed, replicas, spares);
            let before = hosts(&model.placement());
            model.start(replicas + spares);

            let added = model.node(replicas + spares);
            let seats = &model.table.metadata().seats;
            for (from, to) in before.into_iter().zip(hosts(&model.placement())) {
                prop_assert!(to == from || to == added || (seats.contains(&from) && !seats.contains(&to)));
            }
        }

        #[test]
        fn with_postgresql_all_nodes_are_equal(seed: u64, spares in 0..7_u64) {
            let placement = Placement::of(&Model::new(seed, 3, spares).table, StoreType::External);
            prop_assert_eq!(hosts(&placement), equal_hosts(placement.nodes()));
        }
    }
}
