//! Follows the reports of the store's leader, from which [`crate::redundancy`] judges the copies.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Controller;
use crate::lease::boot_time;
use crate::redundancy::{Backlogs, Observed, ReplicaCopy, Report, TransferReport, holders};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The interval while this node's readiness depends on the report.
const STARTING_POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Controller {
    /// Runs until it is dropped.
    pub(crate) async fn follow_copies(&self) {
        // Before the first lease, the seats may be outdated.
        self.parts.lease.held().await;
        loop {
            self.poll_copies().await;
            let has_caught_up = self.has_caught_up.load(Ordering::Relaxed);
            crate::tick::wait(if has_caught_up { POLL_INTERVAL } else { STARTING_POLL_INTERVAL }).await;
        }
    }

    async fn poll_copies(&self) {
        let state = self.state();
        let holders = holders(&state);
        self.has_caught_up.fetch_or(!holders.contains(&self.own()), Ordering::Relaxed);
        if holders.is_empty() {
            // The cluster is new.
            return;
        }
        let mut report = None;
        if let Some((leader, store)) = self.find_store_leader().await {
            let fit = store.quorum.fit;
            // After a quick restart, the leader still counts the responses of this node's previous process.
            let is_current = fit.contains(&self.own()) && !self.parts.store.is_paused();
            self.has_caught_up.fetch_or(is_current, Ordering::Relaxed);
            let backlogs = if holders.is_subset(&fit) {
                Ok(Backlogs::default())
            } else {
                self.backlogs_of(leader).await
            };
            report = backlogs.ok().map(|backlogs| Report { fit, backlogs });
        }
        self.redundancy.lock().record(&state, report, boot_time());
    }

    /// The copies of the store, in no particular order.
    pub(crate) fn copies(&self) -> Vec<ReplicaCopy> {
        let state = self.state();
        let judge = |node| {
            let is_connected = node == self.own() || self.parts.links.is_connected(node);
            let observed = Observed { is_connected, is_low_on_space: self.parts.low.has(node) };
            self.redundancy.lock().judge(&state, node, observed)
        };
        holders(&state).into_iter().map(judge).collect()
    }

    /// As [`Cluster::is_catching_up`](crate::cluster::Cluster::is_catching_up).
    pub(crate) fn is_catching_up(&self) -> bool {
        // Without a leader nobody can catch up, and a rollout may be the repair.
        self.parts.lease.holds()
            && !self.has_caught_up.load(Ordering::Relaxed)
            && !self.redundancy.lock().is_leaderless()
    }

    /// Meaningful only on the store's leader.
    pub(super) fn own_backlogs(&self) -> Backlogs {
        let mut backlogs = Backlogs::default();
        for (node, progress) in self.store_members.view().progress {
            backlogs.lags.extend(progress.lag.map(|lag| (node, lag)));
        }
        for transfer in self.parts.store.transfers() {
            let report = TransferReport {
                source: transfer.source,
                done_bytes: transfer.done_bytes,
                total_bytes: transfer.total_bytes,
                remaining: transfer.remaining,
                cause: transfer.cause,
                lacks_space: transfer.lacks_space,
            };
            backlogs.transfers.insert(transfer.member, report);
        }
        backlogs
    }
}
