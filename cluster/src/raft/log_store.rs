//! The log and the vote of one Raft group, in a database or in segment files.
//!
//! One thread writes, in the order of the calls. It takes all waiting jobs, writes them, flushes once, and then
//! reports that the jobs are done. Entries that are not on disk yet, and a limited number of those that are, can be
//! read from memory. Other reads run on the blocking threads. So no worker of the runtime ever waits for the disk.

mod acknowledged;
mod conversion;
mod database;
mod deferral;
mod disk;
mod entries;
mod files;
mod index;
mod record;
mod repair;
mod segments;
#[cfg(feature = "simulated")]
#[path = "../../simulation/substitutes/log.rs"]
pub mod simulated;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft::alias::{LogIdOf, VoteOf};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftTypeConfig};
use parking_lot::RwLock;
use tokio::sync::{mpsc, oneshot};

use super::flush_times::FlushTimes;
use crate::blocking;
use crate::disk::{Gate, SpaceLevel};
pub(crate) use acknowledged::Loss;
pub(crate) use database::read_copy;
pub(crate) use deferral::Deferral;
use deferral::DeferredAppends;
#[cfg(not(feature = "simulated"))]
use disk::{Disk, DiskReader};
use disk::{Value, decode, encode, gap};
pub(crate) use files::{LogFiles, SegmentSize};
#[cfg(feature = "simulated")]
use simulated::{Disk, DiskReader};
use writer::{Committed, Done, Job, Writer};

/// Maximum number of waiting jobs. Beyond it, callers wait too.
const QUEUE: usize = 4_096;
/// Maximum size of the entries that are read for a follower at once, in bytes. A single larger entry is read alone.
const READ_BYTES: usize = 1 << 20;
/// The same limit for a retry. openraft retries ten times a second for as long as a follower is down.
const RETRY_BYTES: usize = 4 << 10;

/// Settings of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogOptions {
    /// sled's page cache, in bytes.
    pub cache_bytes: u64,
    /// Number of bytes of the latest entries that stay in memory after they are on disk.
    pub tail_bytes: usize,
    /// Whether the log is kept in segment files, which need less processor time. One in a database is converted when it is opened.
    pub uses_segments: bool,
}

impl Default for LogOptions {
    fn default() -> Self {
        LogOptions { cache_bytes: 32 << 20, tail_bytes: 16 << 20, uses_segments: false }
    }
}

/// The log of one group. When the last handle is dropped, the thread finishes the waiting jobs and closes the
/// files.
pub struct LogStore<C: RaftTypeConfig> {
    shared: Arc<Shared<C>>,
    jobs: mpsc::Sender<Job<C>>,
    /// A new commit index. It goes with the next job, since waking the writer for it would gain nothing.
    unsent: Option<Committed>,
    appends: u64,
    appended_bytes: Arc<AtomicU64>,
    flushes: Arc<AtomicU64>,
    flush_times: Arc<FlushTimes>,
    deferral: Deferral,
}

/// Reads a log, for replication and for applying.
pub struct LogReader<C: RaftTypeConfig> {
    shared: Arc<Shared<C>>,
    /// The first index of the last read for a follower.
    last_start: Option<u64>,
}

struct Shared<C: RaftTypeConfig> {
    dir: PathBuf,
    disk: DiskReader,
    state: RwLock<State<C>>,
}

/// The state of the log for readers. It includes the jobs that are not on disk yet.
struct State<C: RaftTypeConfig> {
    vote: Option<VoteOf<C>>,
    committed: Option<LogIdOf<C>>,
    purged: Option<LogIdOf<C>>,
    last: Option<LogIdOf<C>>,
    tail: BTreeMap<u64, Recent<C>>,
    tail_bytes: usize,
    /// Whether compaction purges an entry that is `unreadable`. Otherwise, reading it is an error.
    tolerates_damage: bool,
    unreadable: Option<u64>,
}

/// An entry in memory.
struct Recent<C: RaftTypeConfig> {
    entry: C::Entry,
    bytes: usize,
    /// The number of the append that has added the entry.
    append: u64,
}

impl<C: RaftTypeConfig<Entry: Clone>> LogStore<C> {
    /// Opens or creates the log below `dir`. Blocks during recovery.
    /// The log writes only while `gate` is open.
    ///
    /// # Errors
    /// An error of the file system. [`io::ErrorKind::InvalidData`] for a log that has another format, is damaged, or
    /// has lost data: a node that has lost its vote must not vote again under its old ID.
    pub fn open(dir: &Path, options: LogOptions, gate: Gate) -> io::Result<Self> {
        match LogStore::open_with_gap(dir, options, gate)? {
            (log, None) => Ok(log),
            (_, Some(missing)) => Err(gap(dir, missing)),
        }
    }

    /// Opens a log that may lack entries. Also returns the first missing index.
    fn open_with_gap(dir: &Path, options: LogOptions, gate: Gate) -> io::Result<(Self, Option<u64>)> {
        LogStore::try_open(dir, options, gate).map_err(|error| {
            let text = error.to_string();
            let dir = dir.display().to_string();
            if text.contains(&dir) {
                return error;
            }
            io::Error::new(error.kind(), format!("the log {dir} cannot be opened: {text}"))
        })
    }

    fn try_open(dir: &Path, options: LogOptions, gate: Gate) -> io::Result<(Self, Option<u64>)> {
        let mut disk = Disk::open(dir, options)?;
        let state = State::load(&disk)?;
        let purged = state.purged.as_ref().map(|id| id.index);
        let missing = disk.first_gap(purged)?;
        if options.uses_segments && missing.is_none() {
            disk.convert(purged, gate.for_more(SpaceLevel::Enough).spare())?;
        }

        let deferral = Deferral::default();
        let flushes = Arc::new(AtomicU64::new(0));
        deferral.suspend_through(state.last.as_ref().map_or(0, |id| id.index));
        let shared = Arc::new(Shared { dir: dir.to_owned(), disk: disk.reader(), state: RwLock::new(state) });
        let (jobs, queue) = mpsc::channel(QUEUE);
        let flush_times = Arc::<FlushTimes>::default();
        let writer = Writer {
            disk,
            shared: shared.clone(),
            options,
            purged,
            // The files of a log that may be refused stay as they are.
            is_purging: purged.is_some() && missing.is_none(),
            deferred: DeferredAppends::default(),
            flushes: Arc::clone(&flushes),
            flush_times: Arc::clone(&flush_times),
            failure: None,
            gate,
        };
        #[cfg(feature = "simulated")]
        tokio::spawn(simulated::write(writer, queue));
        #[cfg(not(feature = "simulated"))]
        std::thread::Builder::new().name("raft-log".to_owned()).spawn(move || writer.run(queue))?;
        let log = LogStore {
            shared,
            jobs,
            unsent: None,
            appends: 0,
            appended_bytes: Arc::default(),
            flushes,
            flush_times,
            deferral,
        };
        Ok((log, missing))
    }

    /// Whether the log is in segment files.
    pub(crate) fn has_segments(&self) -> bool {
        self.shared.has_segments()
    }

    /// Records that this log has lost entries, if other nodes notice that.
    pub(crate) fn loss(&self) -> Loss {
        Loss::new(&self.shared.dir)
    }

    /// Whether the log has a vote.
    pub(crate) fn has_vote(&self) -> bool {
        self.shared.state.read().vote.is_some()
    }

    /// Counts the size of all entries that are appended, in bytes.
    pub(crate) fn appended_bytes(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.appended_bytes)
    }

    /// Counts the flushes since the log was opened.
    pub(crate) fn flushes(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.flushes)
    }

    /// The durations of the flushes.
    pub(crate) fn flush_times(&self) -> Arc<FlushTimes> {
        Arc::clone(&self.flush_times)
    }

    /// A handle that lets this log defer entries while its node is a learner.
    pub(crate) fn deferral(&self) -> Deferral {
        self.deferral.clone()
    }

    async fn send(&mut self, job: Job<C>) -> io::Result<()> {
        for job in self.unsent.take().map(Job::Committed).into_iter().chain([job]) {
            self.jobs.send(job).await.map_err(|_| gone())?;
        }
        Ok(())
    }

    async fn perform(&mut self, job: impl FnOnce(Done) -> Job<C>) -> io::Result<()> {
        let (done, answer) = oneshot::channel();
        self.send(job(done)).await?;
        answer.await.map_err(|_| gone())?
    }
}

impl<C: RaftTypeConfig> Drop for LogStore<C> {
    fn drop(&mut self) {
        if let Some(value) = self.unsent.take() {
            // After an error, the next start has an older commit index, as after a crash.
            let _is_full = self.jobs.try_send(Job::Committed(value));
        }
    }
}

impl<C: RaftTypeConfig> State<C> {
    fn load(disk: &Disk) -> io::Result<Self> {
        let purged: Option<LogIdOf<C>> = disk.get(Value::Purged)?;
        let last = match disk.last()? {
            Some((index, entry)) if purged.as_ref().is_none_or(|purged| index > purged.index) => {
                Some(decode::<C::Entry>(&entry)?.log_id())
            }
            _ => purged.clone(),
        };
        Ok(State {
            vote: disk.get(Value::Vote)?,
            committed: disk.get(Value::Committed)?,
            purged,
            last,
            tail: BTreeMap::new(),
            tail_bytes: 0,
            tolerates_damage: false,
            unreadable: None,
        })
    }

    /// The part of `range` that is in the log; the end is exclusive.
    fn clamp(&self, range: &impl RangeBounds<u64>) -> std::ops::Range<u64> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        let first = self.purged.as_ref().map_or(0, |id| id.index + 1);
        start.max(first)..end.min(self.last.as_ref().map_or(0, |id| id.index + 1))
    }

    /// Removes the entries for which `is_gone` holds from memory.
    fn forget(&mut self, is_gone: impl Fn(u64) -> bool) {
        let bytes = &mut self.tail_bytes;
        self.tail.retain(|index, recent| {
            let gone = is_gone(*index);
            *bytes -= if gone { recent.bytes } else { 0 };
            !gone
        });
    }
}

impl<C: RaftTypeConfig> Shared<C> {
    fn has_segments(&self) -> bool {
        !self.disk.sizes().is_empty()
    }
}

impl<C: RaftTypeConfig<Entry: Clone>> Shared<C> {
    /// Entries of `range` in order, up to `limit` bytes but at least one.
    async fn entries(
        self: &Arc<Self>,
        range: impl RangeBounds<u64>,
        limit: usize,
    ) -> io::Result<Vec<C::Entry>> {
        let (range, recent) = {
            let state = self.state.read();
            let range = state.clamp(&range);
            if range.is_empty() {
                return Ok(Vec::new());
            }
            let recent = state.tail.range(range.clone());
            if recent.clone().count() as u64 == range.end - range.start {
                return Ok(first_bytes(recent.map(|(_, row)| (row.entry.clone(), row.bytes)), limit));
            }
            (range, recent.map(|(index, row)| (*index, (row.entry.clone(), row.bytes))).collect())
        };

        let mut rows: BTreeMap<u64, (C::Entry, usize)> = recent;
        let from_disk = rows.first_key_value().map_or(range.end, |(index, _)| *index);
        let mut end = range.end;
        if range.start < from_disk {
            let shared = self.clone();
            let disk = range.start..from_disk;
            let read = blocking::run(move || shared.read(disk, limit));
            let (older, is_whole) = read.await??;
            if !is_whole {
                rows.clear();
                end = older.last().map_or(range.start, |(index, _)| index + 1);
            }
            rows.extend(older);
        }

        // Entries that were purged or truncated in the meantime are not missing, nor are those before the first entry
        // of a new log.
        let mut expected = {
            let state = self.state.read();
            let begin = if state.purged.is_some() { Some(range.start) } else { rows.keys().next().copied() };
            state.clamp(&(begin.unwrap_or(end)..end))
        };
        if let Some(missing) = expected.find(|index| !rows.contains_key(index)) {
            return Err(gap(&self.dir, missing));
        }
        Ok(first_bytes(rows.into_values(), limit))
    }

    /// Reads entries from disk. Also returns whether these are all entries of `range`.
    #[expect(clippy::type_complexity, reason = "named nowhere else")]
    fn read(
        &self,
        range: std::ops::Range<u64>,
        limit: usize,
    ) -> io::Result<(Vec<(u64, (C::Entry, usize))>, bool)> {
        let mut rows = Vec::new();
        let mut bytes = 0;
        for entry in self.disk.read(range) {
            // A limited read ends before a damaged entry, so that an error is always about the first one.
            if bytes > limit || (entry.is_err() && limit < usize::MAX && !rows.is_empty()) {
                return Ok((rows, false));
            }
            let (index, entry) = entry?;
            bytes += entry.len();
            rows.push((index, (decode(&entry)?, entry.len())));
        }
        Ok((rows, true))
    }
}

impl<C: RaftTypeConfig<Entry: Clone>> RaftLogReader<C> for LogReader<C> {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<C::Entry>> {
        self.shared.entries(range, usize::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<C::Entry>> {
        let limit = if self.last_start.replace(start) == Some(start) { RETRY_BYTES } else { READ_BYTES };
        let read = self.shared.entries(start..end, limit).await;
        // Only replication calls this. An error would stop the group; without entries, openraft sends a heartbeat and retries.
        read.or_else(|error| self.shared.mark_unreadable(start, error).map(|()| Vec::new()))
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<C>>> {
        Ok(self.shared.state.read().vote.clone())
    }
}

impl<C: RaftTypeConfig<Entry: Clone>> RaftLogStorage<C> for LogStore<C> {
    type LogReader = LogReader<C>;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        let state = self.shared.state.read();
        Ok(LogState { last_purged_log_id: state.purged.clone(), last_log_id: state.last.clone() })
    }

    async fn get_log_reader(&mut self) -> LogReader<C> {
        LogReader { shared: self.shared.clone(), last_start: None }
    }

    async fn save_vote(&mut self, vote: &VoteOf<C>) -> io::Result<()> {
        let value = encode(vote)?;
        self.perform(|done| Job::Vote { value, done }).await?;
        self.shared.state.write().vote = Some(vote.clone());
        Ok(())
    }

    /// The value reaches the disk with the next append or vote. After a crash there may be an older one, so reads
    /// wait until the group has recovered.
    async fn save_committed(&mut self, committed: Option<LogIdOf<C>>) -> io::Result<()> {
        let value = committed.as_ref().map(encode).transpose()?;
        self.unsent = Some(value);
        self.shared.state.write().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<C>>> {
        Ok(self.shared.state.read().committed.clone())
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = C::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.appends += 1;
        let append = self.appends;
        let encoded = entries.into_iter().map(|entry| encode(&entry).map(|bytes| (entry, bytes)));
        let encoded: Vec<_> = encoded.collect::<io::Result<_>>()?;

        let mut rows = Vec::with_capacity(encoded.len());
        {
            let mut state = self.shared.state.write();
            for (entry, bytes) in encoded {
                let id = entry.log_id();
                if entry.get_membership().is_some() {
                    self.deferral.suspend_through(id.index);
                }
                let recent = Recent { entry, bytes: bytes.len(), append };
                state.tail_bytes += bytes.len();
                self.appended_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
                if let Some(old) = state.tail.insert(id.index, recent) {
                    state.tail_bytes -= old.bytes;
                }
                rows.push((id.index, bytes));
                state.last = Some(id);
            }
        }

        let committed = self.unsent.take();
        let may_defer = self.deferral.is_allowed();
        self.send(Job::Append { committed, rows, append, may_defer, flushed }).await
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<C>>) -> io::Result<()> {
        let from = last.as_ref().map_or(0, |id| id.index + 1);
        {
            let mut state = self.shared.state.write();
            state.forget(|index| index >= from);
            if state.last.as_ref().map(|id| id.index) >= Some(from) {
                state.last = last.max(state.purged.clone());
            }
        }
        self.perform(|done| Job::Truncate { from, done }).await
    }

    async fn purge(&mut self, id: LogIdOf<C>) -> io::Result<()> {
        let through = id.index;
        let marker = encode(&id)?;
        // An installed snapshot can make this node a voter without an entry.
        self.deferral.suspend_through(through);
        {
            let mut state = self.shared.state.write();
            state.forget(|index| index <= through);
            if state.last < Some(id.clone()) {
                state.last = Some(id.clone());
            }
            state.purged = Some(id);
            state.unreadable.take_if(|index| *index <= through);
        }
        self.perform(|done| Job::Purge { through, marker, done }).await
    }
}

/// The first of `entries`, which come with their sizes: up to `limit` bytes, but at least one.
fn first_bytes<E>(entries: impl Iterator<Item = (E, usize)>, limit: usize) -> Vec<E> {
    let mut taken = Vec::new();
    let mut bytes = 0;
    for (entry, size) in entries {
        bytes += size.max(1);
        if bytes > limit && !taken.is_empty() {
            break;
        }
        taken.push(entry);
    }
    taken
}

fn gone() -> io::Error {
    io::Error::other("the raft log is closed")
}
