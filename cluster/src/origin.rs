//! PURE: lets a group apply each batch once, although the proposing node sends it again until it has a reply.
//!
//! A node sends one batch of commands at a time, with a number that it never uses again. The state of the group
//! includes the last number of each node with the reply. A repeated batch gets the same reply and is not applied
//! again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::bugs::Bug;
use crate::node_id::{Incarnation, NodeId};

/// The source of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The proposing node.
    pub node: NodeId,
    /// The incarnation with which its process has started. The numbers begin again with each start.
    pub start: Incarnation,
    /// Increases by one with each batch.
    pub number: u64,
}

/// Whether a batch was applied before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Seen<R> {
    /// It was not applied and must be applied now.
    New,
    /// It was applied with this reply.
    Done(R),
    /// A later batch of the same node was applied, so nobody waits for this one any more.
    Superseded,
}

/// The last batch of each node, with the reply to it. This is part of a group's replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answered<R>(BTreeMap<NodeId, (Incarnation, u64, R)>);

impl<R> Default for Answered<R> {
    fn default() -> Self {
        Answered(BTreeMap::new())
    }
}

impl<R: Clone> Answered<R> {
    /// Whether the batch with this `origin` was applied before.
    pub fn seen(&self, origin: Origin) -> Seen<R> {
        match self.0.get(&origin.node) {
            _ if Bug::BatchAppliedTwice.is_active() => Seen::New,
            Some((start, number, answer)) if (*start, *number) == (origin.start, origin.number) => {
                Seen::Done(answer.clone())
            }
            Some((start, number, _)) if (*start, *number) > (origin.start, origin.number) => Seen::Superseded,
            _ => Seen::New,
        }
    }

    /// Records the reply to the batch with this `origin`.
    pub fn remember(&mut self, origin: Origin, answer: R) {
        self.0.insert(origin.node, (origin.start, origin.number, answer));
    }

    /// Removes the record of a node that will never send a batch again.
    pub fn forget(&mut self, node: NodeId) {
        self.0.remove(&node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(start: u64, number: u64) -> Origin {
        Origin { node: NodeId::new(1), start: Incarnation(start), number }
    }

    #[test]
    fn a_repetition_gets_the_same_answer_and_an_older_one_none() {
        let mut answered = Answered::default();
        assert_eq!(answered.seen(origin(1, 1)), Seen::New);
        answered.remember(origin(1, 1), "a");
        answered.remember(origin(1, 2), "b");
        assert_eq!(answered.seen(origin(1, 2)), Seen::Done("b"));
        assert_eq!(answered.seen(origin(1, 1)), Seen::Superseded);
        assert_eq!(answered.seen(origin(1, 3)), Seen::New);
    }

    #[test]
    fn a_new_start_begins_anew_and_ends_the_one_before() {
        let mut answered = Answered::default();
        answered.remember(origin(1, 900), "a");
        assert_eq!(answered.seen(origin(2, 1)), Seen::New);
        answered.remember(origin(2, 1), "b");
        assert_eq!(answered.seen(origin(1, 901)), Seen::Superseded);
        let elsewhere = Origin { node: NodeId::new(2), ..origin(1, 1) };
        assert_eq!(answered.seen(elsewhere), Seen::New);
        answered.forget(NodeId::new(1));
        assert_eq!(answered.seen(origin(1, 1)), Seen::New);
    }
}
