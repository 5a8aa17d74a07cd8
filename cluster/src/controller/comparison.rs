//! Compares the running hash of this replica with those of the others, and reports replicas that differ.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;

use super::Controller;
use crate::bugs::Bug;
use crate::feature::Feature;
use crate::incidents::Incident;
use crate::node_id::NodeId;
use crate::raft::StoreBatch;
use crate::raft::running_hash::Checkpoint;
use crate::tick;

const INTERVAL: Duration = Duration::from_secs(2);

/// The nodes whose data is known to differ, each with the name under which health lists it.
pub(super) type DifferingNodes = std::collections::BTreeMap<NodeId, String>;

impl Controller {
    /// Runs until it is dropped.
    pub(super) async fn compare_replicas(&self) {
        let mut confirmed = None;
        loop {
            // The others have had one interval to apply this entry.
            let checkpoint = self.parts.checkpoints.latest();
            tick::wait(INTERVAL).await;

            match checkpoint {
                None => self.start_hash().await,
                Some(_) if checkpoint == confirmed || Bug::LogsNotCompared.is_active() => {}
                Some(own) => {
                    if self.compare(own).await {
                        confirmed = checkpoint;
                    }
                }
            }
            self.report_differing_nodes();
        }
    }

    /// The leader starts the hash once no replica can return to a release that lacks it.
    async fn start_hash(&self) {
        let is_due = self.parts.store.leadership().is_some()
            && self.parts.checkpoints.latest().is_none()
            && self.state().metadata.supports(Feature::RunningHash);
        if !is_due {
            return;
        }
        let written = self.parts.store.write_once(StoreBatch::START_OF_HASH);
        if !matches!(tokio::time::timeout(INTERVAL, written).await, Ok(Ok(()))) {
            tracing::debug!("the running hash of the store has not started yet");
        }
    }

    /// Returns whether all other replicas have confirmed the checkpoint.
    async fn compare(&self, own: Checkpoint) -> bool {
        let voters = BTreeSet::from_iter(self.parts.store.numbers().voters);
        if !voters.contains(&self.own()) {
            return false;
        }

        let others: Vec<NodeId> = voters.iter().copied().filter(|voter| *voter != self.own()).collect();
        let hashes = join_all(others.iter().map(|other| self.hash_of(*other, own.index))).await;
        for (other, hash) in others.iter().zip(&hashes) {
            match hash {
                Some(hash) if *hash == own.hash => self.forget_difference(*other),
                Some(_) => self.record_difference(*other),
                None => {}
            }
        }

        if is_outvoted(own.hash, &hashes) {
            self.parts.store.divergence.report();
        }
        hashes.iter().all(|hash| *hash == Some(own.hash))
    }

    /// Records that the data of another node differs. It is reported until the node matches again or is removed.
    pub(super) fn record_difference(&self, node: NodeId) {
        self.differing.lock().insert(node, self.parts.links.name(node));
        self.report_differing_nodes();
    }

    fn forget_difference(&self, node: NodeId) {
        if let Some(name) = self.differing.lock().remove(&node) {
            self.parts.links.supervisor().incidents().resolve(Incident::DivergedReplica, &name);
        }
    }

    /// Repeats the reports, which would otherwise expire.
    fn report_differing_nodes(&self) {
        let differing = self.differing.lock().clone();
        for (node, name) in differing {
            if self.parts.table.is_member(node) {
                self.parts.links.supervisor().incidents().report(Incident::DivergedReplica, &name, "");
            } else {
                self.forget_difference(node);
            }
        }
    }
}

/// PURE: whether a majority of all replicas agrees on another hash than `own`. `others` has an entry for each other replica.
fn is_outvoted(own: u32, others: &[Option<u32>]) -> bool {
    let replicas = others.len() + 1;
    let holders = |hash: u32| others.iter().filter(|other| **other == Some(hash)).count();
    others.iter().flatten().any(|hash| *hash != own && holders(*hash) * 2 > replicas)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_that_agrees_stops_a_replica() {
        assert!(is_outvoted(1, &[Some(2), Some(2)]));
        assert!(is_outvoted(1, &[Some(2), Some(1), Some(2), Some(2)]));
        for others in [&[][..], &[Some(2)], &[Some(2), None], &[Some(2), Some(3)], &[Some(1), Some(1)]] {
            assert!(!is_outvoted(1, others), "{others:?}");
        }
    }
}
