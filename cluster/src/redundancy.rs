//! PURE: decides which replicas have a current copy of the store (promise 27).
//!
//! A seat does not prove that: its holder may be hours behind, or stopped by a full disk. Only the store's leader knows, so every
//! node follows its reports. Health, the status, the metrics, readiness and drains all use the result.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::members::seats;
use crate::members::state::ClusterState;
use crate::node_id::NodeId;

/// A running replica may lag for this long, as after an election or a burst of writes.
const LAG_GRACE: Duration = Duration::from_secs(10);
/// A replica that lacks more entries than this gets no grace.
const MAX_BURST_ENTRIES: u64 = 20_000;
/// A replica is stuck if its lag has not shrunk for this long.
const STALL_TIMEOUT: Duration = Duration::from_mins(1);
/// The last report stays valid for this long, which covers an election.
const REPORT_LIFETIME: Duration = Duration::from_secs(15);

/// The state of a member's copy of the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CopyState {
    /// The member votes, and has caught up.
    Current,
    /// The member is down or unreachable.
    Down,
    /// The store has no leader that could tell.
    Unknown,
    /// The replica is catching up from the log.
    Behind,
    /// The member is receiving the whole store, or is about to get its seat.
    Filling,
    /// The member is running, but makes no progress.
    Stuck(Obstacle),
}

impl CopyState {
    /// All values of [`label`](Self::label).
    pub const LABELS: [&str; 6] = ["current", "down", "unknown", "behind", "filling", "stuck"];

    /// The name in metrics.
    pub const fn label(&self) -> &'static str {
        match self {
            CopyState::Current => "current",
            CopyState::Down => "down",
            CopyState::Unknown => "unknown",
            CopyState::Behind => "behind",
            CopyState::Filling => "filling",
            CopyState::Stuck(_) => "stuck",
        }
    }
}

/// Why a copy is stuck.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// The member's disk is full.
    DiskFull,
    /// The store does not fit on the member's disk. The text has the sizes.
    NoRoom(String),
    /// The transfer fails for this reason.
    Transfer(String),
    /// The member's lag is not shrinking.
    TooSlow,
}

/// The copy of a member that has a seat, or is to get one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaCopy {
    /// The member.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// The state of its copy.
    pub state: CopyState,
    /// The transfer of the store to it, if it needs one.
    pub transfer: Option<TransferReport>,
    /// The number of log entries that it lacks while it catches up, if known.
    pub lag: Option<u64>,
    /// The estimated remaining time of the transfer, or of catching up.
    pub remaining: Option<Duration>,
}

/// A transfer of the whole store. Nodes exchange this, so its layout never changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferReport {
    /// The sending node.
    pub source: NodeId,
    /// The bytes that have been sent.
    pub done_bytes: u64,
    /// The estimated size; 0 if it is unknown.
    pub total_bytes: u64,
    /// The estimated remaining time.
    pub remaining: Option<Duration>,
    /// Why it is stuck, if it is.
    pub cause: Option<String>,
    /// Whether the cause is that the recipient has no room.
    pub lacks_space: bool,
}

impl TransferReport {
    /// The completed share. It stays below 1, because the size is an estimate.
    pub fn ratio(&self) -> f64 {
        if self.total_bytes == 0 { 0.0 } else { (self.done_bytes as f64 / self.total_bytes as f64).min(0.99) }
    }
}

/// What the store's members lack, as its leader sees it. Nodes exchange this, so its layout never changes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Backlogs {
    /// The numbers of missing log entries, where known.
    pub(crate) lags: BTreeMap<NodeId, u64>,
    pub(crate) transfers: BTreeMap<NodeId, TransferReport>,
}

/// A report of the store's leader.
#[derive(Debug, Clone)]
pub(crate) struct Report {
    /// The members that respond and have caught up.
    pub(crate) fit: BTreeSet<NodeId>,
    pub(crate) backlogs: Backlogs,
}

#[derive(Debug, Clone, Copy)]
struct LagSample {
    entries: u64,
    at: Duration,
}

/// The history of a running member since it was last fit.
#[derive(Debug, Default)]
struct Lagging {
    since: Duration,
    /// Whether it has been too far behind for [`LAG_GRACE`].
    is_far_behind: bool,
    /// When it last made progress.
    advanced_at: Option<Duration>,
    /// The highest lag, from which the rate is measured.
    peak: Option<LagSample>,
    lag: Option<u64>,
    transfer: Option<TransferReport>,
}

impl Lagging {
    fn record(&mut self, lag: Option<u64>, transfer: Option<TransferReport>, now: Duration) {
        let lag = if transfer.is_none() { lag } else { None };
        let has_shrunk = lag.zip(self.lag).is_some_and(|(new, old)| new < old);
        if has_shrunk || transfer.as_ref().is_some_and(|transfer| transfer.cause.is_none()) {
            self.advanced_at = Some(now);
        }
        self.peak = lag.map(|entries| {
            self.peak.filter(|peak| peak.entries > entries).unwrap_or(LagSample { entries, at: now })
        });
        self.is_far_behind |= transfer.is_some() || lag.is_some_and(|lag| lag > MAX_BURST_ENTRIES);
        self.lag = lag;
        self.transfer = transfer;
    }

    fn remaining(&self, now: Duration) -> Option<Duration> {
        if let Some(transfer) = &self.transfer {
            return transfer.remaining;
        }
        let (peak, lag) = self.peak.zip(self.lag)?;
        let rate = peak.entries.saturating_sub(lag) as f64 / now.saturating_sub(peak.at).as_secs_f64();
        Duration::try_from_secs_f64(lag as f64 / rate).ok()
    }
}

/// One node's record of the leader's reports.
#[derive(Debug, Default)]
pub(crate) struct Redundancy {
    /// The time of the last attempt to get a report.
    now: Duration,
    /// Since when the attempts have been failing.
    silent_since: Option<Duration>,
    lagging: BTreeMap<NodeId, Lagging>,
}

/// The members that should have a copy.
pub(crate) fn holders(state: &ClusterState) -> BTreeSet<NodeId> {
    let seated = &state.metadata.seats;
    let mut holders = &seats::wanted(state, seated) | seated;
    holders.retain(|node| !state.is_removed(*node));
    holders
}

impl Redundancy {
    /// Records a report, or that no leader has responded. `now` is the time of a monotonic clock.
    pub(crate) fn record(&mut self, state: &ClusterState, report: Option<Report>, now: Duration) {
        self.now = now;
        let Some(Report { fit, mut backlogs }) = report else {
            self.silent_since.get_or_insert(now);
            return;
        };
        self.silent_since = None;
        let mut before = std::mem::take(&mut self.lagging);
        for &node in holders(state).difference(&fit).filter(|node| state.is_up(**node)) {
            let mut lagging = before.remove(&node).unwrap_or(Lagging { since: now, ..Lagging::default() });
            lagging.record(backlogs.lags.remove(&node), backlogs.transfers.remove(&node), now);
            self.lagging.insert(node, lagging);
        }
    }

    /// Whether the store has had no leader for longer than an election takes.
    pub(crate) fn is_leaderless(&self) -> bool {
        self.silent_since.is_some_and(|since| self.now.saturating_sub(since) >= REPORT_LIFETIME)
    }

    /// Judges the copy of one of the [`holders`].
    pub(crate) fn judge(&self, state: &ClusterState, node: NodeId, observed: Observed) -> ReplicaCopy {
        let has_seat = state.metadata.seats.contains(&node);
        let plain = |copy| ReplicaCopy {
            node,
            name: state.name(node),
            state: copy,
            transfer: None,
            lag: None,
            remaining: None,
        };

        if !state.is_up(node) || !observed.is_connected {
            return plain(CopyState::Down);
        }
        if self.is_leaderless() {
            return plain(CopyState::Unknown);
        }

        let is_lasting = |it: &&Lagging| it.is_far_behind || self.now.saturating_sub(it.since) >= LAG_GRACE;
        let Some(lagging) = self.lagging.get(&node).filter(is_lasting) else {
            return plain(if has_seat { CopyState::Current } else { CopyState::Filling });
        };
        let stalled_for = self.now.saturating_sub(lagging.advanced_at.unwrap_or(lagging.since));
        let copy = match &lagging.transfer {
            Some(TransferReport { cause: Some(cause), lacks_space: true, .. }) => {
                CopyState::Stuck(Obstacle::NoRoom(cause.clone()))
            }
            Some(TransferReport { cause: Some(cause), .. }) => {
                CopyState::Stuck(Obstacle::Transfer(cause.clone()))
            }
            Some(_) => CopyState::Filling,
            None if observed.is_low_on_space && stalled_for >= LAG_GRACE => {
                CopyState::Stuck(Obstacle::DiskFull)
            }
            None if stalled_for >= STALL_TIMEOUT => CopyState::Stuck(Obstacle::TooSlow),
            None if has_seat => CopyState::Behind,
            None => CopyState::Filling,
        };

        let is_stuck = matches!(copy, CopyState::Stuck(_));
        ReplicaCopy {
            transfer: lagging.transfer.clone(),
            lag: lagging.lag,
            remaining: if is_stuck { None } else { lagging.remaining(self.now) },
            ..plain(copy)
        }
    }
}

/// What this node knows about a member without the store's leader.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Observed {
    pub(crate) is_connected: bool,
    pub(crate) is_low_on_space: bool,
}

/// The transfers that are making progress, with their recipients.
fn running(copies: &[ReplicaCopy]) -> impl Iterator<Item = (&ReplicaCopy, &TransferReport)> {
    let filling = copies.iter().filter(|copy| copy.state == CopyState::Filling);
    filling.filter_map(|copy| Some((copy, copy.transfer.as_ref()?)))
}

/// The member whose transfer would start over if `node` stopped sending.
pub(crate) fn filled_by(copies: &[ReplicaCopy], node: NodeId) -> Option<&ReplicaCopy> {
    running(copies).find(|(_, transfer)| transfer.source == node).map(|(copy, _)| copy)
}

/// Whether `node` should finish receiving the store before it asks to stop. It does not if its source is stopping too, or a cluster
/// that is shut down would wait for the whole transfer.
pub(crate) fn must_finish_receiving(state: &ClusterState, copies: &[ReplicaCopy], node: NodeId) -> bool {
    running(copies).any(|(copy, transfer)| copy.node == node && state.leave(transfer.source).is_none())
}

#[cfg(test)]
mod tests;
