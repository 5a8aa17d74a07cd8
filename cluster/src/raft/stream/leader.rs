//! The leader's side of a streamed snapshot: follows a member until the log suffices for it.
//!
//! openraft cancels a transfer at each election, and whenever the leader misses its quorum. So this side keeps no state of its own, and
//! decides from the member's [`Status`].

use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::message::{Incoming, Phase, Status, StreamRequest, is_transient};
use super::source::Source;
use crate::link::Links;
use crate::node_id::NodeId;
use crate::raft::compaction::{Compaction, HeldLog};
use crate::raft::spool::REPORT_INTERVAL;
use crate::raft::transfers::{Attempt, SendError, TransferStage};
use crate::store_log::Replica;
use crate::{boxed, machine, wire};

/// Interval between two requests for the member's status.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// An adopted transfer is replaced if its source sends nothing for this time, although the member is reachable.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the index of the last entry that was deleted from this node's log. It is set once the group has started.
pub(crate) type PurgedIndex = Arc<OnceLock<Box<dyn Fn() -> Option<u64> + Send + Sync>>>;

/// One attempt to give a member the rows.
pub(crate) struct Fill<'a> {
    pub(crate) links: &'a Arc<Links>,
    pub(crate) member: NodeId,
    pub(crate) replica: &'a dyn Replica,
    pub(crate) compaction: &'a Arc<Mutex<Compaction>>,
    pub(crate) purged: &'a PurgedIndex,
    pub(crate) attempt: &'a Attempt,
    /// This leader's encoded vote.
    pub(crate) vote: Bytes,
    /// The index of the snapshot that openraft has asked for.
    pub(crate) index: u64,
}

/// The next step of the leader.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Done,
    Offer,
    Follow(Incoming),
}

/// PURE: decides the next step of a leader whose log has the entries after `purged`.
fn next_step(status: &Status, purged: u64, is_source_silent: bool) -> Step {
    match status.incoming {
        _ if status.applied >= purged.max(1) => Step::Done,
        Some(Incoming { phase: Phase::AwaitingRows, .. }) if is_source_silent => Step::Offer,
        Some(incoming) if incoming.index >= purged => Step::Follow(incoming),
        _ => Step::Offer,
    }
}

impl Fill<'_> {
    /// Returns when the member can continue from the log; `false` if it needs a file instead. Keeps the entries for it in `held`.
    pub(crate) async fn run(&self, held: &mut HeldLog) -> Result<bool, SendError> {
        let mut status = self.status().await?;
        if !status.can_stage {
            return Ok(false);
        }

        let stall = self.compaction.lock().limits.stall;
        let mut source = None;
        let mut followed: Option<Incoming> = None;
        let mut has_begun = false;
        let mut progressed = Instant::now();
        let mut connected = progressed;
        let mut reported = progressed;

        loop {
            let purged = self.purged.get().and_then(|purged| purged()).unwrap_or(self.index);
            let is_silent = source.is_none()
                && status.incoming == followed
                && progressed.max(connected).elapsed() >= SOURCE_TIMEOUT;
            match next_step(&status, purged, is_silent) {
                Step::Done => {
                    if !has_begun {
                        // While a purge is pending, openraft asks again immediately.
                        sleep(POLL_INTERVAL).await;
                    }
                    return Ok(true);
                }
                Step::Offer if has_begun && !is_silent => {
                    return Err(match status.incoming {
                        Some(_) => SendError::LogPurged,
                        None => status.failure.map_or(SendError::Restarted, SendError::Member),
                    });
                }
                Step::Offer => source = Some(self.offer(stall).await?),
                Step::Follow(incoming) => {
                    if followed.is_none_or(|before| before.transfer != incoming.transfer) {
                        self.attempt.record_source(incoming.source);
                        *held = HeldLog::new(self.compaction, self.member, incoming.index.min(self.index));
                        held.set_snapshot_bytes(Arc::new(AtomicU64::new(incoming.total_bytes.max(1))));
                    }
                    if followed.replace(incoming) != Some(incoming) {
                        progressed = Instant::now();
                        self.report(incoming, &mut reported);
                    }
                    if incoming.phase == Phase::Staged {
                        self.install(incoming.transfer).await?;
                    }
                }
            }

            has_begun = true;
            status = loop {
                sleep(POLL_INTERVAL).await;
                if let Some(ended) = source.as_mut().and_then(|source| source.now_or_never()) {
                    source = None;
                    ended.map_err(io::Error::other)??;
                }
                if progressed.elapsed() >= stall {
                    return Err(SendError::Stalled(stall));
                }
                match self.status().await {
                    Ok(status) => break status,
                    Err(error) if is_transient(&error) => self.attempt.record_cause(&error),
                    Err(error) => return Err(error),
                }
                connected = Instant::now();
            };
        }
    }

    async fn status(&self) -> Result<Status, SendError> {
        Ok(wire::decode(&StreamRequest::Status.send(self.links, self.member).await?)?)
    }

    /// Starts a transfer of the current rows. It continues if the handle is dropped.
    async fn offer(&self, stall: Duration) -> Result<JoinHandle<Result<(), SendError>>, SendError> {
        let reader = self.replica.read_rows().await?;
        let mark = reader.mark().ok_or_else(|| io::Error::other("the leader has applied no entry yet"))?;
        let total_bytes = reader.progress().map_or(0, |progress| progress.total_bytes);
        let transfer = machine::random();
        StreamRequest::Offer { transfer, mark, total_bytes }.send(self.links, self.member).await?;
        tracing::info!(
            member = self.links.name(self.member),
            total = total_bytes,
            "streaming a snapshot to a member"
        );
        let source = Source { links: self.links.clone(), member: self.member, transfer, stall };
        Ok(self.links.snapshot_runtime().spawn(boxed::future(source.run(reader))))
    }

    /// Requests the switch. The next status shows the result.
    async fn install(&self, transfer: u64) -> Result<(), SendError> {
        let request = StreamRequest::Install { transfer, vote: self.vote.clone() };
        match request.send(self.links, self.member).await {
            Err(error) if !is_transient(&error) => Err(error),
            _ => Ok(()),
        }
    }

    fn report(&self, incoming: Incoming, reported: &mut Instant) {
        let Incoming { done_bytes: bytes, total_bytes: total, .. } = incoming;
        let stage = match incoming.phase {
            Phase::AwaitingRows | Phase::Writing => TransferStage::Copying,
            Phase::Flushing | Phase::Staged | Phase::Switching => TransferStage::Installing,
        };
        self.attempt.record_progress(stage, bytes, total);
        if reported.elapsed() >= REPORT_INTERVAL {
            *reported = Instant::now();
            tracing::info!(member = self.links.name(self.member), bytes, total, "a snapshot is being sent");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_adopts_a_transfer_that_is_alive_and_that_its_log_continues() {
        let status = |applied, incoming| Status { can_stage: true, applied, incoming, failure: None };
        let waiting = Incoming {
            transfer: 1,
            source: NodeId::new(1),
            index: 50,
            accepted: 3,
            done_bytes: 3,
            total_bytes: 9,
            phase: Phase::AwaitingRows,
        };
        let staged = Incoming { phase: Phase::Staged, ..waiting };
        assert_eq!(next_step(&status(7, Some(waiting)), 50, false), Step::Follow(waiting));
        assert_eq!(next_step(&status(7, Some(waiting)), 51, false), Step::Offer);
        assert_eq!(next_step(&status(7, Some(waiting)), 50, true), Step::Offer);
        assert_eq!(next_step(&status(7, Some(staged)), 50, true), Step::Follow(staged));
        assert_eq!(next_step(&status(50, None), 50, false), Step::Done);
        assert_eq!(next_step(&status(0, None), 0, false), Step::Offer);
    }
}
