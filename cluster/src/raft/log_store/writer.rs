//! The thread that writes a log: one flush for all waiting jobs.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use openraft::RaftTypeConfig;
use openraft::storage::IOFlushed;
use tokio::sync::{mpsc, oneshot};

use super::disk::{COMMITTED_KEY, Disk, PURGED_KEY, invalid};
use super::{LogOptions, Shared};
use crate::disk::Gate;

/// Maximum number of jobs that share a flush.
const MAX_JOBS_PER_FLUSH: usize = 1_024;
/// Interval between two checks whether the disk has space again.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A job for the writer.
pub(super) enum Job<C: RaftTypeConfig> {
    Append {
        rows: Vec<(u64, Vec<u8>)>,
        append: u64,
        flushed: IOFlushed<C>,
    },
    Put {
        key: &'static [u8],
        value: Vec<u8>,
        done: Done,
    },
    /// This needs no flush of its own.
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
    /// Entries up to this index are purged, but some may still be on disk.
    pub(super) purging: Option<u64>,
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
            if self.purging.is_none() || self.failure.is_some() {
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
                self.failure = Some("the node ends, and the disk has no room".to_owned());
            }
            let result = self.commit(&group);
            self.report(&mut group, &result);
        }
    }

    /// Waits while the disk has too little space for `group`. Returns `false` if all senders were dropped in the
    /// meantime.
    ///
    /// Jobs keep their order, because a flush confirms all earlier ones. So an entry that waits would delay a vote,
    /// and with it the core of the group, which would not learn of a new leader. Therefore the group stops accepting
    /// entries first, and the entries that it has accepted are written as long as there is space for votes.
    fn wait_for_space(&self, queue: &mpsc::Receiver<Job<C>>, group: &[Job<C>]) -> bool {
        let needs_space = |job: &Job<C>| !matches!(job, Job::Committed(_));
        if !group.iter().any(needs_space) || self.failure.is_some() || self.gate.look() {
            return true;
        }
        tracing::warn!("the raft log stands still until the disk has room");
        while !self.gate.look() {
            if queue.is_closed() {
                return false;
            }
            std::thread::sleep(SPACE_CHECK_INTERVAL);
        }
        tracing::info!("the raft log goes on");
        true
    }

    /// Writes the jobs and flushes, unless all of them can wait for the next flush.
    fn commit(&mut self, group: &[Job<C>]) -> io::Result<()> {
        if let Some(failure) = &self.failure {
            return Err(io::Error::other(failure.clone()));
        }
        let written = catch_unwind(AssertUnwindSafe(|| self.write(group)));
        let result = written.unwrap_or_else(|_| Err(invalid("the database panicked")));
        if let Err(error) = &result {
            tracing::error!(%error, "the raft log writes no more");
            self.failure = Some(error.to_string());
        }
        result
    }

    fn write(&mut self, group: &[Job<C>]) -> io::Result<()> {
        let db = &self.disk.db;
        for job in group {
            match job {
                Job::Append { rows, .. } => self.disk.append(rows)?,
                Job::Put { key, value, .. } => db.put(key, value)?,
                Job::Committed(Some(value)) => db.put(COMMITTED_KEY, value)?,
                Job::Committed(None) => drop(db.remove(COMMITTED_KEY)?),
                Job::Truncate { from, .. } => while self.disk.remove_latest(*from)? {},
                Job::Purge { through, marker, .. } => {
                    db.put(PURGED_KEY, marker)?;
                    self.purging = self.purging.max(Some(*through));
                }
            }
        }
        if group.iter().any(|job| !matches!(job, Job::Committed(_))) {
            self.disk.flush()?;
        }
        // Remove entries only after the flush, when the purge marker is on disk.
        if let Some(through) = self.purging
            && !self.disk.remove_earliest(through)?
        {
            self.purging = None;
        }
        Ok(())
    }

    fn report(&self, group: &mut Vec<Job<C>>, result: &io::Result<()>) {
        let copy =
            || result.as_ref().map(|_| ()).map_err(|error| io::Error::new(error.kind(), error.to_string()));
        for job in group.drain(..) {
            match job {
                Job::Append { append, flushed, .. } => {
                    if result.is_ok() {
                        self.trim(append);
                    }
                    flushed.io_completed(copy());
                }
                Job::Put { done, .. } | Job::Truncate { done, .. } | Job::Purge { done, .. } => {
                    let _gone = done.send(copy());
                }
                Job::Committed(_) => {}
            }
        }
    }

    /// Limits the entries in memory, after this append has reached the disk.
    fn trim(&self, append: u64) {
        let mut state = self.shared.state.write();
        while state.tail_bytes > self.options.tail_bytes {
            match state.tail.first_entry() {
                Some(first) if first.get().append <= append => {
                    state.tail_bytes -= first.remove().bytes;
                }
                _ => return,
            }
        }
    }
}
