//! Writes uploaded files. Each is stored once for all chains, in parts that fit into one request.
//!
//! A step writes a batch with one part each of several files. A file that fails is set aside until the next piece, so it delays no other.
//!
//! After six consecutive batches without a success, the whole queue is set aside, so that a base can end without those files.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use althing_proto::time::Timestamp;
use althing_storage::{DiskFile, UploadId};
use althing_upload::Absence;

use super::{Server, Shipper};
use crate::backup::repository::chain::{ChainEnd, FileList};
use crate::backup::repository::names::{
    FILE_PART_BYTES, FILE_SHARDS, FileFolder, Hash, Kind, file_part_label,
};
use crate::backup::repository::objects::{FilePart, Objects};
use crate::backup::repository::packing::{MAGIC, Packer};
use crate::backup::repository::state::Task;
use crate::backup::writing::uploaded_files;

/// How long a point waits for its uploaded files. The others are listed as missing, and follow.
const FILE_BUDGET: Duration = Duration::from_secs(10);
/// The interval at which files that no node has are looked for again. Unreadable ones are retried with each piece.
const LOST_RETRY_INTERVAL: Duration = Duration::from_hours(1);
/// Maximum number of files in one list.
const LIST_FILES: usize = 50_000;
/// Maximum number of files in a batch.
const BATCH_FILES: usize = 16;
/// A batch is full at this size. It is in memory, and a piece may have to wait for it.
const BATCH_BYTES: usize = 8 << 20;
/// It is also full after this time, because each file on a node that does not respond costs a timeout.
const BATCH_READ_TIME: Duration = Duration::from_secs(2);
/// After this many consecutive batches without a success, all queued files are set aside, so that a base can end without them.
const MAX_FAILED_BATCHES: u32 = 6;

/// The lists of a [`FileList`].
#[derive(Clone, Copy)]
pub(super) enum FileSet {
    Needed,
    Missing,
    Settled,
}

/// Appends the entries that list `files`, if there are any.
pub(super) fn list_files(
    objects: &dyn Objects,
    end: &mut ChainEnd,
    time: Timestamp,
    set: FileSet,
    files: impl IntoIterator<Item = Hash>,
) -> anyhow::Result<()> {
    for files in Vec::from_iter(files).chunks(LIST_FILES) {
        let list = match set {
            FileSet::Needed => FileList { needed: files.to_vec(), ..FileList::default() },
            FileSet::Missing => FileList { missing: files.to_vec(), ..FileList::default() },
            FileSet::Settled => FileList { settled: files.to_vec(), ..FileList::default() },
        };
        end.append(objects, Kind::Files, time, &serde_json::to_vec(&list)?)?;
    }
    Ok(())
}

/// The complete files in the repository.
pub(super) struct Inventory {
    /// Sorted.
    files: Vec<Hash>,
    next_shard: u8,
}

impl Inventory {
    pub(super) fn new(has_files: bool) -> Self {
        Inventory { files: Vec::new(), next_shard: if has_files { 0 } else { FILE_SHARDS } }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.next_shard == FILE_SHARDS
    }

    pub(super) fn list_next(&mut self, objects: &dyn Objects, folder: FileFolder) -> anyhow::Result<()> {
        let listing = objects.list(&folder.shard(self.next_shard))?;
        self.files.extend(listing.objects.iter().filter_map(|object| Hash::parse(&object.name)));
        self.next_shard += 1;
        if self.is_complete() {
            self.files.sort_unstable();
        }
        Ok(())
    }

    pub(super) fn has(&self, file: DiskFile) -> bool {
        self.files.binary_search(&Hash::of_file(file.id)).is_ok()
    }
}

/// A file that is to be written.
#[derive(Clone, Copy)]
struct Pending {
    file: DiskFile,
    /// Parts are written from the last to the first.
    part: u64,
}

impl From<DiskFile> for Pending {
    fn from(file: DiskFile) -> Self {
        Pending { file, part: file.size.saturating_sub(1) / FILE_PART_BYTES }
    }
}

impl Pending {
    fn hash(&self) -> Hash {
        Hash::of_file(self.file.id)
    }
}

/// Why a file was set aside.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Failure {
    Read(Absence),
    Write,
}

impl Failure {
    /// Whether the file still exists, so that the next attempt may succeed.
    fn is_temporary(self) -> bool {
        matches!(self, Failure::Read(Absence::Unreachable) | Failure::Write)
    }
}

/// A file that was set aside.
struct Failed {
    pending: Pending,
    failure: Failure,
}

/// The search for the files that an earlier writer has left unwritten.
struct Search {
    inventory: Inventory,
    after: Option<UploadId>,
}

/// The files that a chain needs, and that are not in the repository.
#[derive(Default)]
pub(super) struct Backlog {
    queue: VecDeque<Pending>,
    /// The files that were set aside. They stay here during a retry.
    failed: BTreeMap<Hash, Failed>,
    /// The error of the last write that has failed.
    write_error: String,
    /// Number of consecutive batches without a success.
    failed_batches: u32,
    /// The file at which a retry begins, so that each gets its turn even if no retry reaches the end of the queue.
    retry_from: Hash,
    search: Option<Search>,
    lost_retry_due: Duration,
}

impl Backlog {
    pub(super) fn new(has_inherited_files: bool) -> Self {
        let search = has_inherited_files.then(|| Search { inventory: Inventory::new(true), after: None });
        Backlog { search, ..Backlog::default() }
    }

    pub(super) fn clear(&mut self) {
        *self = Backlog::default();
    }

    pub(super) fn push(&mut self, file: DiskFile) {
        self.queue.push_back(file.into());
    }

    pub(super) fn has_work(&self) -> bool {
        self.search.is_some() || !self.queue.is_empty()
    }

    fn count_failed(&self, is_counted: impl Fn(Failure) -> bool) -> u64 {
        self.failed.values().filter(|failed| is_counted(failed.failure)).count() as u64
    }

    /// Number of files that no node has.
    pub(super) fn lost_files(&self) -> u64 {
        self.count_failed(|failure| failure == Failure::Read(Absence::Lost))
    }

    /// Number of files that a later writer has to look for. During a search, there is at least one.
    pub(super) fn pending_files(&self) -> u64 {
        let pending = self.count_failed(Failure::is_temporary).max(self.queue.len() as u64);
        pending.max(u64::from(self.search.is_some()))
    }

    /// The missing files that can still be copied. `None` during a search.
    pub(super) fn uncopied_files(&self) -> Option<BTreeSet<Hash>> {
        if self.search.is_some() {
            return None;
        }
        let mut files = self.missing_files();
        files.retain(|hash| self.failed.get(hash).is_none_or(|failed| failed.failure.is_temporary()));
        Some(files)
    }

    /// The files of which some parts are written.
    pub(super) fn begun_files(&self) -> impl Iterator<Item = Hash> {
        let all = self.queue.iter().chain(self.failed.values().map(|failed| &failed.pending));
        all.filter(|pending| pending.part != Pending::from(pending.file).part).map(Pending::hash)
    }

    /// Makes all files start over, because their written parts may be gone, or in another folder.
    pub(super) fn restart_files(&mut self) {
        for pending in self.queue.iter_mut().chain(self.failed.values_mut().map(|failed| &mut failed.pending))
        {
            *pending = pending.file.into();
        }
    }

    /// All files that a point lacks.
    pub(super) fn missing_files(&self) -> BTreeSet<Hash> {
        let queued = self.queue.iter().map(Pending::hash);
        queued.chain(self.failed.keys().copied()).collect()
    }

    /// Forgets the deleted files that a point has listed as missing.
    pub(super) fn forget_deleted(&mut self, listed: &BTreeSet<Hash>) {
        self.failed.retain(|hash, failed| {
            failed.failure != Failure::Read(Absence::Deleted) || !listed.contains(hash)
        });
    }

    pub(super) fn retry_failed(&mut self, now: Duration) {
        if self.has_work() {
            return;
        }

        let retries_lost = now >= self.lost_retry_due;
        if retries_lost {
            self.lost_retry_due = now + LOST_RETRY_INTERVAL;
        }
        for (_, failed) in self.failed.range(self.retry_from..).chain(self.failed.range(..self.retry_from)) {
            if failed.failure.is_temporary()
                || (retries_lost && failed.failure == Failure::Read(Absence::Lost))
            {
                self.queue.push_back(failed.pending);
            }
        }
    }

    fn set_aside(&mut self, pending: Pending, failure: Failure) {
        // No expiry spares the parts of a deleted file, which a restore of its owner may bring back.
        let pending = if failure.is_temporary() { pending } else { pending.file.into() };
        self.failed.insert(pending.hash(), Failed { pending, failure });
    }

    fn note_written(&mut self, pending: Pending) {
        self.failed.remove(&pending.hash());
        if let Some(part) = pending.part.checked_sub(1) {
            self.queue.push_front(Pending { part, ..pending });
        }
    }

    fn note_failed_batch(&mut self) {
        self.failed_batches += 1;
        if self.failed_batches < MAX_FAILED_BATCHES {
            return;
        }

        self.failed_batches = 0;
        self.retry_from = self.queue.front().map(Pending::hash).unwrap_or_default();
        for pending in std::mem::take(&mut self.queue) {
            self.failed.entry(pending.hash()).or_insert(Failed { pending, failure: Failure::Write });
        }
    }

    /// Describes the files that a later attempt may be able to copy.
    pub(super) fn warning(&self) -> Option<String> {
        let unwritten = self.count_failed(|failure| failure == Failure::Write);
        if unwritten > 0 {
            return Some(format!("{} cannot be copied: {}", uploaded_files(unwritten), self.write_error));
        }

        let unread = self.count_failed(|failure| failure == Failure::Read(Absence::Unreachable));
        (unread > 0).then(|| {
            format!(
                "{} cannot be read from any node that is up (the log names them): start the nodes that are down, or replace \
                 or delete damaged files in the upload directory",
                uploaded_files(unread)
            )
        })
    }
}

impl<S: Server> Shipper<S> {
    /// Writes the files of a piece, as far as its time allows.
    pub(super) fn ship_new_files(&mut self, objects: &dyn Objects, files: &[DiskFile]) -> anyhow::Result<()> {
        let deadline = self.server.elapsed() + FILE_BUDGET;
        // A piece that is retried brings its files again.
        let ids: BTreeSet<UploadId> = files.iter().map(|file| file.id).collect();
        if !ids.is_empty() {
            self.backlog.queue.retain(|pending| !ids.contains(&pending.file.id));
        }
        let older = self.backlog.queue.len();
        files.iter().for_each(|file| self.backlog.queue.push_front((*file).into()));
        while self.backlog.queue.len() > older && self.server.elapsed() < deadline {
            self.ship_batch(objects, self.backlog.queue.len() - older)?;
        }
        if !self.backlog.has_work() {
            self.set_problem(Task::Files, self.backlog.warning());
        }
        Ok(())
    }

    pub(super) fn continue_files(&mut self, objects: &dyn Objects) -> anyhow::Result<()> {
        let folder = self.file_folder();
        match &mut self.backlog.search {
            None => self.ship_batch(objects, self.backlog.queue.len())?,
            Some(search) if !search.inventory.is_complete() => search.inventory.list_next(objects, folder)?,
            Some(search) => {
                let page = self.server.list_uploads(search.after)?;
                let missing = page.files.into_iter().filter(|file| !search.inventory.has(*file));
                self.backlog.queue.extend(missing.map(Pending::from));
                search.after = page.next;
                self.backlog.search.take_if(|search| search.after.is_none());
            }
        }
        if !self.backlog.has_work() {
            self.state.pending_files = self.backlog.pending_files();
        }
        self.note_base_progress();
        self.set_problem(Task::Files, self.backlog.warning());
        Ok(())
    }

    /// Writes the next part of some of the first `files` in the queue. Fails if none can be written, which delays the next batch.
    fn ship_batch(&mut self, objects: &dyn Objects, files: usize) -> anyhow::Result<()> {
        if self.state.chain.is_some() {
            objects.ensure_present()?;
        }

        let deadline = self.server.elapsed() + BATCH_READ_TIME;
        let mut reads = Vec::new();
        let mut bytes = 0;
        for &pending in self.backlog.queue.iter().take(files.min(BATCH_FILES)) {
            let read = self.read_part(pending)?;
            bytes += read.as_ref().map_or(0, |part| part.bytes.len());
            reads.push((pending, read));
            if bytes >= BATCH_BYTES || self.server.elapsed() >= deadline {
                break;
            }
        }

        // The files leave the queue only now, so that an unavailable store loses none.
        self.backlog.queue.drain(..reads.len());
        let mut batch = Vec::new();
        let mut parts = Vec::new();
        for (pending, read) in reads {
            match read {
                // A base queues the files that the chain before it has queued too.
                Ok(part) if parts.iter().any(|other: &FilePart| other.path == part.path) => {}
                Ok(part) => {
                    batch.push(pending);
                    parts.push(part);
                }
                Err(absence) => self.backlog.set_aside(pending, Failure::Read(absence)),
            }
        }

        let mut has_progress = false;
        let mut last_error = None;
        for (pending, result) in batch.into_iter().zip(objects.put_parts(&parts)) {
            match result {
                Ok(()) => {
                    self.backlog.note_written(pending);
                    self.backlog.failed_batches = 0;
                    has_progress = true;
                }
                Err(error) => {
                    self.backlog.set_aside(pending, Failure::Write);
                    last_error = Some(error);
                }
            }
        }

        let Some(error) = last_error else { return Ok(()) };
        self.backlog.write_error = format!("{error:#}");
        self.look_for_freed_space(objects, &error);
        if has_progress {
            return Ok(());
        }
        self.backlog.note_failed_batch();
        Err(self.backlog.warning().map_or(error, anyhow::Error::msg))
    }

    fn read_part(&self, pending: Pending) -> anyhow::Result<Result<FilePart, Absence>> {
        let Pending { file, part } = pending;
        let mut packer = Packer::new()?;
        packer.push(&file_part_label(file, part))?;

        let mut from = part * FILE_PART_BYTES;
        while from < file.size.min((part + 1) * FILE_PART_BYTES) {
            let bytes = match self.server.read_file(file, from)? {
                Ok(bytes) if bytes.is_empty() => return Ok(Err(Absence::Unreachable)),
                Ok(bytes) => bytes,
                Err(absence) => return Ok(Err(absence)),
            };
            packer.push(&bytes)?;
            from += bytes.len() as u64;
        }

        let bytes = [MAGIC.as_bytes(), &packer.finish(&self.recipients)?].concat().into();
        Ok(Ok(FilePart { path: self.file_folder().path(pending.hash(), part), bytes }))
    }

    pub(super) fn fail_files(&mut self, error: &str) {
        if let Some(run) = self.requested_run.take() {
            self.end_run(run, Some(error));
        }
        if self.base.is_some() {
            self.fail_base(error);
        }
    }
}
