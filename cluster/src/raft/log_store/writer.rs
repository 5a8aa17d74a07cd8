//! The thread that writes a log: one flush for all waiting jobs.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::RaftTypeConfig;
use openraft::storage::IOFlushed;
use tokio::sync::{mpsc, oneshot};

use super::deferral::DeferredAppends;
use super::disk::{Value, invalid};
use super::{Disk, LogOptions, Shared};
use crate::disk::{Gate, SpaceLevel};
use crate::raft::flush_times::FlushTimes;

/// Maximum number of jobs that share a flush.
const MAX_JOBS_PER_FLUSH: usize = 1_024;
/// Interval between two checks whether the disk has space again.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The free bytes with which a purge is written even though the gate is closed.
const PURGE_SPACE_BYTES: u64 = 1 << 20;
/// Maximum number of flushed entries in memory, where small ones take several times their encoded size.
const MAX_RECENT_ENTRIES: usize = 8_192;

/// A job for the writer.
pub(super) enum Job<C: RaftTypeConfig> {
    Append {
        /// A new commit index. As a job of its own, it would wake the writer once more.
        committed: Option<Committed>,
        rows: Vec<(u64, Vec<u8>)>,
        append: u64,
        /// Whether the entries may be acknowledged before they are on disk.
        may_defer: bool,
        flushed: IOFlushed<C>,
    },
    Vote {
        value: Vec<u8>,
        done: Done,
    },
    Committed(Committed),
    Truncate {
        from: u64,
        done: Done,
    },
    Purge {
        through: u64,
        marker: Vec<u8>,
        done: Done,
    },
    /// Starts a new segment.
    Rotate {
        done: Done,
    },
}

/// The encoded ID of the last committed entry, if there is one.
pub(super) type Committed = Option<Vec<u8>>;

/// Gets the result when the job and all earlier ones are on disk.
pub(super) type Done = oneshot::Sender<io::Result<()>>;

/// The state of the writing thread.
pub(super) struct Writer<C: RaftTypeConfig> {
    pub(super) disk: Disk,
    pub(super) shared: Arc<Shared<C>>,
    pub(super) options: LogOptions,
    /// The index of the last purged entry.
    pub(super) purged: Option<u64>,
    /// Whether purged entries may still be on disk.
    pub(super) is_purging: bool,
    pub(super) deferred: DeferredAppends,
    pub(super) flushes: Arc<AtomicU64>,
    pub(super) flush_times: Arc<FlushTimes>,
    /// After a failed write, the state of the disk is unknown, so all later jobs get the first error.
    pub(super) failure: Option<String>,
    /// Closed while the disk has too little space for entries.
    pub(super) gate: Gate,
}

impl<C: RaftTypeConfig> Writer<C> {
    /// Runs until all senders are dropped and the queue is empty.
    pub(super) fn run(mut self, mut queue: mpsc::Receiver<Job<C>>) {
        let mut group = Vec::with_capacity(MAX_JOBS_PER_FLUSH);
        loop {
            if !self.is_purging || self.failure.is_some() {
                if queue.blocking_recv_many(&mut group, MAX_JOBS_PER_FLUSH) == 0 {
                    return;
                }
            } else {
                while group.len() < MAX_JOBS_PER_FLUSH {
                    match queue.try_recv() {
                        Ok(job) => group.push(job),
                        Err(mpsc::error::TryRecvError::Empty) => break,
                        // The rest is purged when the log is opened again.
                        Err(mpsc::error::TryRecvError::Disconnected) if group.is_empty() => return,
                        Err(mpsc::error::TryRecvError::Disconnected) => break,
                    }
                }
            }
            if !self.wait_for_space(&queue, &group) {
                self.failure = Some("the node is stopping, and the disk is full".to_owned());
            }
            self.perform(&mut group);
        }
    }

    /// Writes the jobs, reports their results, and leaves `group` empty.
    pub(super) fn perform(&mut self, group: &mut Vec<Job<C>>) {
        self.defer_appends(group);
        let result = self.try_write(group);
        self.report(group, &result);
    }

    /// Acknowledges and removes the leading jobs of `group` that need no flush. Readers find their entries in memory.
    fn defer_appends(&mut self, group: &mut Vec<Job<C>>) {
        while self.failure.is_none()
            && matches!(group.first(), Some(Job::Append { may_defer: true, rows, .. }) if self.deferred.has_space_for(rows))
            && let Job::Append { committed, rows, flushed, .. } = group.remove(0)
        {
            self.deferred.rows.extend(rows);
            if committed.is_some() {
                self.deferred.committed = committed;
            }
            flushed.io_completed(Ok(()));
        }
    }

    /// Waits while the disk has too little space for `group`. Returns `false` if all senders were dropped in the
    /// meantime.
    ///
    /// Jobs keep their order, because a flush confirms all earlier ones. So an entry that waits would delay a vote,
    /// and with it the core of the group, which would not learn of a new leader. Therefore the group stops accepting
    /// entries first, and the entries that it has accepted are written as long as there is space for votes.
    fn wait_for_space(&self, queue: &mpsc::Receiver<Job<C>>, group: &[Job<C>]) -> bool {
        if group.is_empty() || self.failure.is_some() || self.has_space_for(group) {
            return true;
        }
        tracing::warn!("the disk is full: raft log writes on this node are paused until space is freed");
        while !self.has_space_for(group) {
            if queue.is_closed() {
                return false;
            }
            std::thread::sleep(SPACE_CHECK_INTERVAL);
        }
        tracing::info!("the raft log is accepting writes again");
        true
    }

    /// Purging segments writes a few bytes, and may free enough to open the gate.
    fn has_space_for(&self, group: &[Job<C>]) -> bool {
        self.gate.look()
            || (group.iter().all(|job| matches!(job, Job::Purge { .. } | Job::Committed(_)))
                && self.shared.has_segments()
                && self.gate.for_more(SpaceLevel::Nothing).spare() >= PURGE_SPACE_BYTES)
    }

    /// Writes the jobs, unless an earlier write has failed.
    fn try_write(&mut self, group: &[Job<C>]) -> io::Result<()> {
        if let Some(failure) = &self.failure {
            return Err(io::Error::other(failure.clone()));
        }
        let written = catch_unwind(AssertUnwindSafe(|| self.write(group)));
        let result = written.unwrap_or_else(|_| Err(invalid("the database panicked")));
        if let Err(error) = &result {
            tracing::error!(
                %error,
                "a raft log write failed: this node cannot write to the log until it is restarted"
            );
            self.failure = Some(error.to_string());
        }
        result
    }

    /// Writes the jobs, and flushes once.
    fn write(&mut self, group: &[Job<C>]) -> io::Result<()> {
        let disk = &mut self.disk;
        let has_writes = !group.is_empty();
        if has_writes {
            let DeferredAppends { rows, committed } = std::mem::take(&mut self.deferred);
            // The entries come first, so that a crash leaves no commit index beyond the log.
            disk.append(&rows)?;
            if let Some(value) = committed {
                disk.set(Value::Committed, value.as_deref())?;
            }
        }

        for job in group {
            match job {
                Job::Append { committed, rows, .. } => {
                    if let Some(value) = committed {
                        disk.set(Value::Committed, value.as_deref())?;
                    }
                    disk.append(rows)?;
                }
                Job::Vote { value, .. } => disk.set(Value::Vote, Some(value))?,
                Job::Committed(value) => disk.set(Value::Committed, value.as_deref())?,
                Job::Truncate { from, .. } => disk.truncate(*from)?,
                Job::Purge { through, marker, .. } => {
                    disk.purge(*through, marker)?;
                    self.purged = self.purged.max(Some(*through));
                    self.is_purging = true;
                }
                Job::Rotate { .. } => {}
            }
        }

        if has_writes {
            self.flush_times.time(|| disk.flush())?;
            self.flushes.fetch_add(1, Ordering::Relaxed);
        }
        if group.iter().any(|job| matches!(job, Job::Rotate { .. })) {
            disk.rotate()?;
            self.is_purging = self.purged.is_some();
        }

        // Remove entries only after the flush, when the purge marker is on disk.
        if self.is_purging
            && let Some(through) = self.purged
        {
            self.is_purging = disk.remove_earliest(through)?;
        }
        Ok(())
    }

    fn report(&mut self, group: &mut Vec<Job<C>>, result: &io::Result<()>) {
        for job in group.drain(..) {
            match job {
                Job::Append { append, flushed, .. } => {
                    if result.is_ok() {
                        self.trim(append);
                    }
                    flushed.io_completed(copy(result));
                }
                Job::Vote { done, .. }
                | Job::Truncate { done, .. }
                | Job::Purge { done, .. }
                | Job::Rotate { done } => {
                    let _gone = done.send(copy(result));
                }
                Job::Committed(_) => {}
            }
        }
    }

    /// Limits the entries in memory, after this append has reached the disk.
    fn trim(&self, append: u64) {
        let mut state = self.shared.state.write();
        while state.tail_bytes > self.options.tail_bytes || state.tail.len() > MAX_RECENT_ENTRIES {
            match state.tail.first_entry() {
                Some(first) if first.get().append <= append => {
                    state.tail_bytes -= first.remove().bytes;
                }
                _ => return,
            }
        }
    }
}

fn copy(result: &io::Result<()>) -> io::Result<()> {
    result.as_ref().copied().map_err(|error| io::Error::new(error.kind(), error.to_string()))
}
