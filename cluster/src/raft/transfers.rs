//! The progress of the snapshots that a leader is sending, and why one is stuck.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::link::LinkError;
use crate::node_id::NodeId;
use crate::wire::WireError;

/// A transfer is reported as stuck after this time without progress.
const STUCK_AFTER: Duration = Duration::from_secs(30);
/// A record outlives an attempt by this time, within which openraft begins the next one.
const RETRY_GAP: Duration = Duration::from_secs(2);

/// Why a snapshot was not sent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    /// This node could not read or copy its rows.
    #[error(transparent)]
    Own(#[from] io::Error),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error(transparent)]
    Member(Refusal),
    #[error("it was restarted")]
    Restarted,
    /// The member has received the snapshot, but not installed it.
    #[error("the member has not installed it: {0}")]
    NotInstalled(String),
    #[error("no progress for {} s", .0.as_secs())]
    Stalled(Duration),
    #[error("the leader has too little disk space to keep its log during the transfer")]
    LogPurged,
}

/// Why a member has refused or discarded a streamed snapshot. It is part of messages.
#[derive(Debug, Clone, Serialize, Deserialize, thiserror::Error)]
#[error("{reason}")]
pub(crate) struct Refusal {
    pub(super) reason: String,
    pub(super) lacks_space: bool,
}

/// The stage of a [`Transfer`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransferStage {
    /// No rows are being sent yet.
    Waiting,
    /// The rows are being sent.
    Copying,
    /// The member has all rows, and is switching to them.
    Installing,
}

impl TransferStage {
    /// The name, for operators.
    pub const fn label(self) -> &'static str {
        match self {
            TransferStage::Waiting => "waiting",
            TransferStage::Copying => "copying",
            TransferStage::Installing => "installing",
        }
    }
}

/// A snapshot that a member needs, as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transfer {
    /// The receiving member.
    pub member: NodeId,
    /// The node that sends the rows: the leader, or one of its predecessors.
    pub source: NodeId,
    /// The stage.
    pub stage: TransferStage,
    /// The completed part of `total_bytes`.
    pub done_bytes: u64,
    /// The estimated size; 0 if it is unknown.
    pub total_bytes: u64,
    /// The time until the end of this stage, at its average rate.
    pub remaining: Option<Duration>,
    /// The number of failed attempts.
    pub failures: u32,
    /// Why the transfer is stuck; `None` while it is progressing.
    pub cause: Option<String>,
    /// Whether the cause is that the member has no room for a streamed snapshot.
    pub lacks_space: bool,
}

struct Record {
    transfer: Transfer,
    /// When this stage was first seen, and the bytes that were done then.
    measured_since: Instant,
    measured_from: u64,
    progressed: Instant,
    /// The number of running attempts, and when the last one ended. A cancelled one can overlap with the next.
    attempts: usize,
    ended: Instant,
}

impl Record {
    fn is_current(&self) -> bool {
        self.attempts > 0 || self.ended.elapsed() < RETRY_GAP
    }

    fn report(&self) -> Transfer {
        let mut transfer = self.transfer.clone();
        let idle = self.progressed.elapsed();
        if idle >= STUCK_AFTER {
            transfer.cause.get_or_insert_with(|| SendError::Stalled(idle).to_string());
        }
        let measured = transfer.done_bytes.saturating_sub(self.measured_from);
        if transfer.cause.is_none() && measured > 0 {
            let ratio = (transfer.total_bytes - transfer.done_bytes) as f64 / measured as f64;
            transfer.remaining =
                Duration::try_from_secs_f64(self.measured_since.elapsed().as_secs_f64() * ratio).ok();
        }
        transfer
    }
}

/// The transfers of one group. Clones share one state.
#[derive(Clone, Default)]
pub(crate) struct Transfers(Arc<Mutex<BTreeMap<NodeId, Record>>>);

impl Transfers {
    /// Records an attempt to send a snapshot. The cause of the previous failure is shown until there is progress.
    pub(crate) fn begin(&self, source: NodeId, member: NodeId) -> Attempt {
        let mut records = self.0.lock();
        records.retain(|_, record| record.is_current());

        let now = Instant::now();
        let stage = TransferStage::Waiting;
        let transfer = Transfer {
            member,
            source,
            stage,
            done_bytes: 0,
            total_bytes: 0,
            remaining: None,
            failures: 0,
            cause: None,
            lacks_space: false,
        };
        let first = Record {
            transfer,
            measured_since: now,
            measured_from: 0,
            progressed: now,
            attempts: 0,
            ended: now,
        };

        records.entry(member).or_insert(first).attempts += 1;
        Attempt { transfers: self.clone(), member }
    }

    pub(crate) fn list(&self) -> Vec<Transfer> {
        self.0.lock().values().filter(|record| record.is_current()).map(Record::report).collect()
    }
}

/// One attempt to send a snapshot. It ends when this is dropped.
pub(crate) struct Attempt {
    transfers: Transfers,
    member: NodeId,
}

impl Attempt {
    pub(crate) fn record_progress(&self, stage: TransferStage, done_bytes: u64, total_bytes: u64) {
        let done_bytes = done_bytes.min(total_bytes);
        self.update(|record| {
            record.progressed = Instant::now();
            if stage != record.transfer.stage || done_bytes < record.transfer.done_bytes {
                record.measured_since = record.progressed;
                record.measured_from = done_bytes;
            }
            record.transfer = Transfer {
                stage,
                done_bytes,
                total_bytes,
                cause: None,
                lacks_space: false,
                ..record.transfer
            };
        });
    }

    /// Records why the attempt is waiting.
    pub(crate) fn record_cause(&self, cause: &SendError) {
        self.update(|Record { transfer, .. }| {
            transfer.cause = Some(cause.to_string());
            transfer.lacks_space = matches!(cause, SendError::Member(Refusal { lacks_space: true, .. }));
        });
    }

    pub(crate) fn record_source(&self, source: NodeId) {
        self.update(|record| record.transfer.source = source);
    }

    pub(crate) fn record_failure(self, error: &SendError) {
        self.record_cause(error);
        self.update(|Record { transfer, .. }| {
            transfer.failures = transfer.failures.saturating_add(1);
            transfer.stage = TransferStage::Waiting;
            transfer.done_bytes = 0;
        });
    }

    pub(crate) fn record_success(self) {
        self.transfers.0.lock().remove(&self.member);
    }

    fn update(&self, change: impl FnOnce(&mut Record)) {
        if let Some(record) = self.transfers.0.lock().get_mut(&self.member) {
            change(record);
        }
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        self.update(|record| {
            record.attempts = record.attempts.saturating_sub(1);
            record.ended = Instant::now();
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_transfer_shows_its_remaining_time_or_why_it_is_stuck() {
        let transfers = Transfers::default();
        let shown = || transfers.list().pop().map(|transfer| (transfer.remaining, transfer.cause));
        transfers.begin(NodeId::new(1), NodeId::new(2)).record_failure(&LinkError::NotConnected.into());
        let attempt = transfers.begin(NodeId::new(1), NodeId::new(2));
        assert_eq!(shown(), Some((None, Some("not connected".to_owned()))));
        attempt.record_progress(TransferStage::Copying, 500, 1_000);
        advance(Duration::from_secs(10)).await;
        attempt.record_progress(TransferStage::Copying, 600, 1_000);
        assert_eq!(shown(), Some((Some(Duration::from_secs(40)), None)));
        advance(STUCK_AFTER).await;
        assert_eq!(shown(), Some((None, Some("no progress for 30 s".to_owned()))));
        drop(attempt);
        advance(RETRY_GAP).await;
        assert_eq!(shown(), None);
    }
}
