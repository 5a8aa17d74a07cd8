//! The state machine of `store`: passes commands to the replica, which contains the rows, and sends the rows to other
//! nodes as snapshots.

use std::fs::File;
use std::io::{self, BufReader, BufWriter};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{Stream, TryStreamExt as _};
use openraft::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::storage::{ApplyResponder, EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};

use super::answers::{OwnAnswers, TellsAnswers};
use super::running_hash::{self, Checkpoint, Checkpoints};
use super::spool::{Progress, Spool, SpoolFile, with_reports};
use super::types::{Group as _, StoreBatch, StoreGroup, StoreReplies};
use crate::blocking;
use crate::bugs::Bug;
use crate::origin::{Answered, Origin, Seen};
use crate::store_log::{Replica, RowWriter};
use crate::wire::{self, WireError};

/// The file of a received snapshot that was not installed completely yet.
const FILE: &str = "store.snapshot";

/// A job takes no more entries once it has this many commands or bytes, because the replies to its first entry wait for the last.
const JOB_COMMANDS: usize = 32;
const JOB_BYTES: usize = 64 << 10;

/// The state of a replica, which [`Replica::apply`] writes together with the rows.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Mark {
    last: Option<LogIdOf<StoreGroup>>,
    membership: StoredMembershipOf<StoreGroup>,
    answered: Answered<StoreReplies>,
    /// The running hash, once it has started. It follows the other fields, which are all that release 0.9.0 can read.
    #[serde(skip)]
    hash: Option<u32>,
}

impl Mark {
    fn decode(bytes: &[u8]) -> Result<Mark, WireError> {
        let (mark, rest) = wire::decode_first::<Mark>(bytes)?;
        let hash = if rest.is_empty() { None } else { Some(wire::decode(rest)?) };
        Ok(Mark { hash, ..mark })
    }

    fn encode(&self) -> Result<Bytes, WireError> {
        let encoded = match self.hash {
            Some(hash) => wire::encode(&(self, hash)),
            None => wire::encode(self),
        };
        encoded.map(Bytes::from)
    }

    fn checkpoint(&self) -> Option<Checkpoint> {
        Some(Checkpoint { index: self.last?.index, hash: self.hash? })
    }
}

/// The index of the last entry that rows with this mark include; `None` if the mark is invalid or nothing was
/// applied.
pub fn index_of(mark: &[u8]) -> Option<u64> {
    Mark::decode(mark).ok()?.last.map(|id| id.index)
}

pub(super) type Meta = SnapshotMetaOf<StoreGroup>;

/// The metadata of a snapshot whose rows have this mark.
pub(super) fn meta_of(mark: &[u8]) -> io::Result<Meta> {
    let mark = Mark::decode(mark).map_err(invalid)?;
    Ok(Meta { last_log_id: mark.last, last_membership: mark.membership })
}

/// The rows of a streamed snapshot, beside the current ones.
pub(crate) struct StagedRows {
    pub(super) writer: Box<dyn RowWriter>,
    pub(super) mark: Bytes,
}

/// Passes staged rows to the state machine. They stay here if openraft declines the snapshot.
pub(crate) type StagedSlot = Arc<Mutex<Option<StagedRows>>>;

/// A snapshot of the store. The rows are read only when it is sent: they are on disk, and later rows are as good.
#[derive(Debug, Clone)]
pub enum StoreSnapshot {
    /// Rows in this node's store: the current ones when the snapshot is sent, and the staged ones when it is installed.
    Own,
    /// A file that the leader has sent, and the counter for its installation.
    Received(PathBuf, Progress),
}

/// The state machine of the group `store`.
pub struct StoreMachine {
    replica: Arc<dyn Replica>,
    dir: PathBuf,
    mark: Mark,
    checkpoints: Checkpoints,
    applied: watch::Sender<u64>,
    built: Arc<Mutex<Option<Meta>>>,
    staged: StagedSlot,
    answers: Option<OwnAnswers<StoreReplies>>,
}

fn invalid(what: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("invalid store snapshot: {what}"))
}

impl StoreMachine {
    /// Creates the state machine for `replica`. `dir` is the directory for incoming snapshots. If a crash has
    /// interrupted the installation of a snapshot, it is installed first.
    ///
    /// # Errors
    /// An error of the replica or of the file system.
    pub async fn open(replica: Arc<dyn Replica>, dir: &Path) -> io::Result<Self> {
        let received = dir.join(FILE);
        if replica.mark().await?.is_none() && received.exists() {
            take_in(&*replica, &received, &Progress::default()).await?;
        }
        let mark = match replica.mark().await? {
            Some(bytes) => Mark::decode(&bytes).map_err(invalid)?,
            None => Mark::default(),
        };
        let applied = watch::Sender::new(mark.last.map_or(0, |id| id.index));
        let machine = StoreMachine {
            replica,
            dir: dir.to_owned(),
            mark,
            checkpoints: Checkpoints::default(),
            applied,
            built: Arc::default(),
            staged: Arc::default(),
            answers: None,
        };
        machine.record_checkpoint();
        Ok(machine)
    }

    pub(crate) fn checkpoints(&self) -> Checkpoints {
        self.checkpoints.clone()
    }

    fn record_checkpoint(&self) {
        if let Some(checkpoint) = self.mark.checkpoint() {
            self.checkpoints.record(checkpoint);
        }
    }

    pub(crate) fn staged_slot(&self) -> StagedSlot {
        self.staged.clone()
    }

    /// The index of the last entry applied; 0 before the first.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Adds an entry to `job`, and to the mark except for its replies.
    async fn add(&mut self, job: &mut Job, (entry, responder): EntryResponder<StoreGroup>) -> io::Result<()> {
        let mut batch = StoreBatch::default();
        let mut membership = None;
        let mut hash = self.mark.hash;
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(changed) => membership = Some(changed),
            EntryPayload::Normal(normal) if normal == StoreBatch::START_OF_HASH => hash = hash.or(Some(0)),
            EntryPayload::Normal(normal) => batch = normal,
        }
        let StoreBatch { origin, commands } = batch;
        if job.is_full() || origin.is_some_and(|origin| job.may_repeat(origin)) {
            self.run(std::mem::take(job)).await?;
        }

        self.mark.last = Some(entry.log_id);
        self.mark.hash = hash.map(|hash| running_hash::extend(hash, entry.log_id.index, &commands));
        self.record_checkpoint();
        if let Some(membership) = membership {
            self.mark.membership = StoredMembershipOf::<StoreGroup>::new(self.mark.last, membership);
        }

        let first = job.commands.len();
        let known = match origin.map_or(Seen::New, |origin| self.mark.answered.seen(origin)) {
            Seen::New => {
                job.commands.extend(commands);
                None
            }
            Seen::Done(replies) => Some(replies),
            // Only a node with an old copy of its disk still waits. Without replies, it acknowledges nothing.
            Seen::Superseded => Some(StoreReplies::default()),
        };
        job.parts.push(Part { origin, commands: first..job.commands.len(), known });
        job.responders.push(responder);
        Ok(())
    }

    /// Applies a job. Writes the applied index and the replies together with the rows.
    async fn run(&mut self, Job { commands, parts, responders }: Job) -> io::Result<()> {
        if parts.is_empty() {
            return Ok(());
        }

        // The mark returns with the replies. An error stops the group, so nothing reads it after one.
        let mut mark = std::mem::take(&mut self.mark);
        let (keep, mut sealed) = oneshot::channel();
        let seal = move |replies: &[Bytes]| {
            for part in parts.iter().filter(|part| part.known.is_none()) {
                if let Some(origin) = part.origin {
                    mark.answered.remember(origin, part.replies(replies));
                }
            }
            let encoded = mark.encode();
            let bytes = encoded.clone().unwrap_or_default();
            let _stopped = keep.send(encoded.map(|_| (mark, parts)));
            bytes
        };
        let replies = self.replica.apply(commands, Box::new(seal)).await?;
        let (mark, parts) = sealed.try_recv().map_err(io::Error::other)?.map_err(io::Error::other)?;
        self.mark = mark;
        self.applied.send_replace(self.mark.last.map_or(0, |id| id.index));
        for (part, responder) in parts.into_iter().zip(responders) {
            let replies = part.replies(&replies);
            if let Some(answers) = &self.answers {
                answers.tell(part.origin, &replies);
            }
            if let Some(responder) = responder {
                responder.send(replies);
            }
        }
        Ok(())
    }
}

/// Consecutive entries that the replica applies in one call, with one mark.
#[derive(Default)]
struct Job {
    commands: Vec<Bytes>,
    /// One of each for every entry.
    parts: Vec<Part>,
    responders: Vec<Option<ApplyResponder<StoreGroup>>>,
}

impl Job {
    fn is_full(&self) -> bool {
        self.commands.len() >= JOB_COMMANDS
            || self.commands.iter().map(Bytes::len).sum::<usize>() >= JOB_BYTES
    }

    /// Whether only the result of this job can tell if the batch of `origin` is new.
    fn may_repeat(&self, origin: Origin) -> bool {
        let mut earlier = self.parts.iter().filter_map(|part| part.origin);
        earlier.any(|it| it.node == origin.node && (it.start, it.number) >= (origin.start, origin.number))
    }
}

/// One entry of a [`Job`].
struct Part {
    origin: Option<Origin>,
    commands: Range<usize>,
    /// The replies to a batch that is not applied again.
    known: Option<StoreReplies>,
}

impl Part {
    fn replies(&self, of_job: &[Bytes]) -> StoreReplies {
        let own = || StoreReplies(of_job.get(self.commands.clone()).unwrap_or_default().to_vec());
        self.known.clone().unwrap_or_else(own)
    }
}

impl TellsAnswers<StoreReplies> for StoreMachine {
    fn tell_answers(&mut self, answers: OwnAnswers<StoreReplies>) {
        self.answers = Some(answers);
    }
}

impl RaftStateMachine<StoreGroup> for StoreMachine {
    type SnapshotData = StoreSnapshot;
    type SnapshotBuilder = StoreSnapshotBuilder;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<StoreGroup>>, StoredMembershipOf<StoreGroup>)> {
        Ok((self.mark.last, self.mark.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<StoreGroup>>> + Unpin + OptionalSend,
    {
        let mut job = Job::default();
        while let Some(entry) = entries.try_next().await? {
            self.add(&mut job, entry).await?;
        }
        self.run(job).await
    }

    async fn get_snapshot_builder(&mut self) -> StoreSnapshotBuilder {
        let meta = Meta { last_log_id: self.mark.last, last_membership: self.mark.membership.clone() };
        StoreSnapshotBuilder { replica: self.replica.clone(), meta, built: self.built.clone() }
    }

    async fn install_snapshot(&mut self, meta: &Meta, snapshot: StoreSnapshot) -> io::Result<()> {
        match snapshot {
            StoreSnapshot::Own => {
                let staged = self.staged.lock().take().ok_or_else(|| invalid("it was not received"))?;
                staged.writer.finish(staged.mark).await?;
                tracing::info!(group = StoreGroup::NAME, "snapshot installed");
            }
            StoreSnapshot::Received(file, progress) => {
                // From now on, a restart after a crash finds the file and installs it.
                let kept = self.dir.join(FILE);
                let to = kept.clone();
                let dir = self.dir.clone();
                blocking::run(move || std::fs::rename(file, to).and_then(|()| File::open(dir)?.sync_all()))
                    .await??;
                take_in(&*self.replica, &kept, &progress).await?;
            }
        }

        let mark = self.replica.mark().await?.ok_or_else(|| invalid("it has no mark"))?;
        self.mark = Mark::decode(&mark).map_err(invalid)?;
        if self.mark.last != meta.last_log_id {
            return Err(invalid("its log position does not match its metadata"));
        }

        self.record_checkpoint();
        *self.built.lock() = Some(meta.clone());
        self.applied.send_replace(meta.last_log_id.map_or(0, |id| id.index));
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<StoreGroup, StoreSnapshot>>> {
        let built = self.built.lock().clone();
        let snapshot = |meta| SnapshotOf::<StoreGroup, StoreSnapshot> { meta, snapshot: StoreSnapshot::Own };
        Ok(built.map(snapshot))
    }
}

/// Determines which entries the rows of this node include. The rows are read when the snapshot is sent.
pub struct StoreSnapshotBuilder {
    replica: Arc<dyn Replica>,
    meta: Meta,
    built: Arc<Mutex<Option<Meta>>>,
}

impl RaftSnapshotBuilder<StoreGroup> for StoreSnapshotBuilder {
    type SnapshotData = StoreSnapshot;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<StoreGroup, StoreSnapshot>> {
        // The rows must be on disk before their log entries are deleted.
        if !Bug::PurgeBeforeFlush.is_active() {
            self.replica.flush().await?;
        }
        *self.built.lock() = Some(self.meta.clone());
        Ok(SnapshotOf::<StoreGroup, StoreSnapshot> { meta: self.meta.clone(), snapshot: StoreSnapshot::Own })
    }
}

/// Writes the rows of this node to files, and passes received files on.
#[derive(Clone)]
pub struct StoreSpool(pub Arc<dyn Replica>);

#[async_trait]
impl Spool<StoreGroup> for StoreSpool {
    type Data = StoreSnapshot;

    const FILE: Option<&'static str> = None;

    fn streamed_replica(&self) -> Option<&dyn Replica> {
        self.0.streams_rows().then_some(&*self.0)
    }

    /// Writes the present rows. They may be later than the snapshot that openraft knows, but never earlier.
    async fn write(
        &self,
        _: SnapshotOf<StoreGroup, StoreSnapshot>,
        file: SpoolFile,
    ) -> io::Result<(Meta, SpoolFile)> {
        let mut rows = self.0.read_rows().await?;
        let bytes = rows.mark().ok_or_else(|| invalid("nothing was applied yet"))?;
        let meta = meta_of(&bytes)?;
        let mut out = BufWriter::new(file);
        frame(&mut out, &bytes)?;
        while let Some(part) = rows.next().await? {
            out = blocking::run(move || frame(&mut out, &part).map(|()| out)).await??;
        }
        frame(&mut out, &[])?;
        let file = out.into_inner()?;
        Ok((meta, file))
    }

    async fn read(&self, file: PathBuf, progress: Progress) -> io::Result<StoreSnapshot> {
        Ok(StoreSnapshot::Received(file, progress))
    }
}

/// Replaces the rows of `replica` by those in the file, then deletes the file.
async fn take_in(replica: &dyn Replica, path: &Path, progress: &Progress) -> io::Result<()> {
    let group = StoreGroup::NAME;
    let file = path.to_owned();
    let total = blocking::run(move || std::fs::metadata(file)).await??.len();
    let report = || {
        let bytes = progress.load(Ordering::Relaxed);
        tracing::info!(group, bytes, total, "a snapshot is being installed");
    };
    with_reports(replace_rows(replica, path, progress), report).await?;
    tracing::info!(group, total, "snapshot installed");
    let path = path.to_owned();
    blocking::run(move || std::fs::remove_file(path)).await?
}

async fn replace_rows(replica: &dyn Replica, path: &Path, progress: &Progress) -> io::Result<()> {
    let path = path.to_owned();
    let opened = blocking::run(move || {
        let mut input = BufReader::new(File::open(path)?);
        let mark = unframe(&mut input)?.ok_or_else(|| invalid("it has no mark"))?;
        io::Result::Ok((input, mark))
    });
    let (mut input, mark) = opened.await??;

    let mut rows = replica.replace_rows().await?;
    loop {
        let read = blocking::run(move || unframe(&mut input).map(|part| (input, part)));
        let part;
        (input, part) = read.await??;
        let Some(part) = part else { return rows.finish(mark).await };
        let bytes = part.len() as u64;
        rows.write(part).await?;
        progress.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// Writes a part after its length, a big-endian u32. An empty part marks the end.
pub(super) fn frame(out: &mut impl io::Write, part: &[u8]) -> io::Result<()> {
    let length = u32::try_from(part.len()).map_err(io::Error::other)?;
    out.write_all(&length.to_be_bytes())?;
    out.write_all(part)
}

fn unframe(input: &mut impl io::Read) -> io::Result<Option<Bytes>> {
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length) as usize;
    if length > wire::MAX_VALUE {
        return Err(invalid(format_args!("a part has {length} bytes")));
    }
    let mut part = vec![0; length];
    input.read_exact(&mut part)?;
    Ok((length > 0).then(|| part.into()))
}
