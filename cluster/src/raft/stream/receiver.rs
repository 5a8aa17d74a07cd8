//! Receives a streamed snapshot: stages its rows beside the current ones, and switches when a leader asks for it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::alias::{SnapshotOf, VoteOf};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::chunk::Chunk;
use super::message::{Incoming, Phase, REQUEST_TIMEOUT, Status, StreamRequest};
use super::space::{NoRoom, Space};
use crate::disk::{Gate, SpaceLevel};
use crate::lease::boot_time;
use crate::node_id::NodeId;
use crate::raft::compaction::drop_tail;
use crate::raft::group::GroupHandle;
use crate::raft::store_machine::{Meta, StagedRows, StagedSlot, StoreMachine, StoreSnapshot, meta_of};
use crate::raft::transfers::Refusal;
use crate::raft::types::StoreGroup;
use crate::store_log::Replica;
use crate::wire::WireError;
use crate::{blocking, boxed, wire};

/// Number of chunks that wait for the writer. The reply to the next one is delayed, which slows the source down.
const QUEUED_CHUNKS: usize = 2;
/// Interval between two checks whether an idle transfer is still needed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Why this node refuses a request or discards its staged rows. The leader shows the text to operators, after this node's name.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReceiveError {
    #[error(transparent)]
    NoRoom(#[from] NoRoom),
    #[error("its disk is full")]
    DiskFull,
    #[error("its storage engine cannot stage rows")]
    Unsupported,
    #[error("it is still writing an earlier snapshot")]
    Busy,
    #[error("the chunks of the snapshot are out of order")]
    OutOfOrder,
    #[error("the transfer was replaced, or is no longer needed")]
    Abandoned,
    #[error("it was restarted, or has begun another transfer")]
    UnknownTransfer,
    #[error(transparent)]
    Failed(Refusal),
    #[error(transparent)]
    Store(#[from] io::Error),
    #[error(transparent)]
    Wire(#[from] WireError),
}

impl From<ReceiveError> for Refusal {
    fn from(error: ReceiveError) -> Self {
        let lacks_space = match &error {
            ReceiveError::NoRoom(_) | ReceiveError::DiskFull => true,
            ReceiveError::Store(error) => error.kind() == io::ErrorKind::StorageFull,
            ReceiveError::Failed(earlier) => earlier.lacks_space,
            _ => false,
        };
        Refusal { reason: error.to_string(), lacks_space }
    }
}

/// Work for the task that owns the staged rows.
enum Job {
    Write(io::Result<Bytes>),
    Flush,
    Install(VoteOf<StoreGroup>),
}

struct Running {
    incoming: Incoming,
    /// Dropping this cancels the transfer.
    jobs: mpsc::Sender<Job>,
    /// When a leader last asked for the status.
    polled: Instant,
}

#[derive(Default)]
struct State {
    running: Option<Running>,
    failure: Option<Refusal>,
    space: Space,
}

impl State {
    fn find(&mut self, transfer: u64) -> Result<&mut Running, ReceiveError> {
        let running = self.running.as_mut().filter(|running| running.incoming.transfer == transfer);
        running
            .ok_or_else(|| self.failure.clone().map_or(ReceiveError::UnknownTransfer, ReceiveError::Failed))
    }
}

/// The receiving side of a node. It runs one transfer at a time.
pub(crate) struct Receiver {
    group: GroupHandle<StoreGroup, StoreMachine>,
    replica: Arc<dyn Replica>,
    staged: StagedSlot,
    /// The gate of the group.
    gate: Gate,
    state: Mutex<State>,
    /// Locked while staged rows exist.
    staging: Arc<tokio::sync::Mutex<()>>,
}

impl Receiver {
    pub(crate) fn new(
        group: GroupHandle<StoreGroup, StoreMachine>,
        replica: Arc<dyn Replica>,
        staged: StagedSlot,
        gate: Gate,
    ) -> Arc<Self> {
        Arc::new(Receiver { group, replica, staged, gate, state: Mutex::default(), staging: Arc::default() })
    }

    /// Answers a request of a leader or a source.
    pub(crate) async fn answer(
        self: &Arc<Self>,
        from: NodeId,
        request: StreamRequest,
    ) -> Result<Bytes, ReceiveError> {
        match request {
            StreamRequest::Status => return Ok(wire::encode(&self.poll())?.into()),
            StreamRequest::Offer { transfer, mark, total_bytes } => {
                self.begin(from, transfer, mark, total_bytes).await?
            }
            StreamRequest::Rows { transfer, number, chunk, done_bytes } => {
                self.accept(transfer, number, chunk, done_bytes).await?;
            }
            StreamRequest::Install { .. } if !self.gate.is_open() => return Err(ReceiveError::DiskFull),
            StreamRequest::Install { transfer, vote } => {
                let job = Job::Install(wire::decode(&vote)?);
                if let Ok(running) = self.state.lock().find(transfer)
                    && running.incoming.phase == Phase::Staged
                    && running.jobs.try_send(job).is_ok()
                {
                    running.incoming.phase = Phase::Switching;
                }
            }
        }
        Ok(Bytes::new())
    }

    /// Cancels the running transfer, if there is one.
    pub(crate) fn cancel(&self) {
        self.state.lock().running = None;
    }

    /// Whether a snapshot that this node needs will only fit in place of its current rows.
    pub(crate) async fn is_blocked_by_own_rows(&self) -> bool {
        let missing = self.state.lock().space.missing_bytes(boot_time());
        let Some(missing) = missing else { return false };
        if self.applied() == 0 {
            return false;
        }

        let own = self.replica.read_rows().await.ok().and_then(|reader| reader.progress());
        own.is_some_and(|own| own.total_bytes >= missing)
    }

    fn applied(&self) -> u64 {
        *self.group.applied.borrow()
    }

    /// Returns the status, and records that a leader still wants the transfer.
    fn poll(&self) -> Status {
        let mut state = self.state.lock();
        // A task that has panicked records no end, and the leader would follow it forever.
        state.running.take_if(|running| running.jobs.is_closed());
        if let Some(running) = &mut state.running {
            running.polled = Instant::now();
        }
        Status {
            can_stage: self.replica.streams_rows(),
            applied: self.applied(),
            incoming: state.running.as_ref().map(|running| running.incoming),
            failure: state.failure.clone(),
        }
    }

    async fn begin(
        self: &Arc<Self>,
        source: NodeId,
        transfer: u64,
        mark: Bytes,
        total_bytes: u64,
    ) -> Result<(), ReceiveError> {
        let meta = meta_of(&mark)?;
        self.cancel();
        let staging = timeout(REQUEST_TIMEOUT / 2, self.staging.clone().lock_owned()).await;
        let staging = staging.map_err(|_| ReceiveError::Busy)?;
        let spare = self.check_room(total_bytes).await?;
        let writer = self.replica.stage_rows().await?.ok_or(ReceiveError::Unsupported)?;

        tracing::info!(total = total_bytes, "receiving a streamed snapshot");
        let index = meta.last_log_id.map_or(0, |id| id.index);
        let incoming = Incoming {
            transfer,
            source,
            index,
            accepted: 0,
            done_bytes: 0,
            total_bytes,
            phase: Phase::AwaitingRows,
        };
        let (jobs, mut queue) = mpsc::channel(QUEUED_CHUNKS);
        let mut state = self.state.lock();
        state.running = Some(Running { incoming, jobs, polled: Instant::now() });
        state.failure = None;
        drop(state);

        let receiver = self.clone();
        boxed::spawn(async move {
            let result = receiver.stage(transfer, &mut queue, StagedRows { writer, mark }, meta).await;
            receiver.record_end(result, spare, total_bytes);
            drop(staging);
        });
        Ok(())
    }

    /// Returns the space above the reserve, if it is at least `needed` bytes.
    async fn check_room(&self, needed: u64) -> Result<u64, ReceiveError> {
        drop_tail(&self.group.compaction).await;
        let space = self.gate.for_more(SpaceLevel::Enough);
        let spare = blocking::run(move || space.spare()).await?;
        self.state.lock().space.check_offer(spare, needed, boot_time())?;
        Ok(spare)
    }

    /// Records the result of a transfer of about `needed` bytes, before which the disk had room for `spare` bytes.
    fn record_end(&self, result: Result<(), ReceiveError>, spare: u64, needed: u64) {
        let mut state = self.state.lock();
        let Err(error) = result else {
            *state = State::default();
            return;
        };
        tracing::warn!(%error, "a staged snapshot was discarded");
        let refusal = Refusal::from(error);
        // An empty member has nothing to discard, so it keeps trying.
        if refusal.lacks_space && self.applied() > 0 {
            state.space.record_overflow(spare, needed);
        }
        state.running = None;
        state.failure = Some(refusal);
    }

    async fn accept(
        &self,
        transfer: u64,
        number: u64,
        chunk: Option<Chunk>,
        done_bytes: u64,
    ) -> Result<(), ReceiveError> {
        let jobs = self.state.lock().find(transfer).map(|running| running.jobs.clone())?;
        let job = match chunk {
            Some(chunk) => Job::Write(blocking::run(move || chunk.decompress()).await?),
            None => Job::Flush,
        };
        let permit = jobs.reserve().await;

        let mut state = self.state.lock();
        let incoming = &mut state.find(transfer)?.incoming;
        if number > incoming.accepted {
            return Err(ReceiveError::OutOfOrder);
        }
        // The check is under the lock, because the same chunk may also be arriving on an earlier connection.
        if number == incoming.accepted {
            permit.map_err(|_| ReceiveError::Abandoned)?.send(job);
            incoming.accepted += 1;
            incoming.done_bytes = done_bytes;
        }
        Ok(())
    }

    /// Writes the rows and installs them. After an error, they are discarded.
    async fn stage(
        &self,
        transfer: u64,
        queue: &mut mpsc::Receiver<Job>,
        mut rows: StagedRows,
        meta: Meta,
    ) -> Result<(), ReceiveError> {
        let enter = |phase| {
            let mut state = self.state.lock();
            state.find(transfer).map_err(|_| ReceiveError::Abandoned)?.incoming.phase = phase;
            Ok::<_, ReceiveError>(())
        };

        while let Job::Write(chunk) = self.next_job(transfer, queue).await? {
            enter(Phase::Writing)?;
            rows.writer.write(chunk?).await?;
            enter(Phase::AwaitingRows)?;
        }

        tracing::info!("snapshot received");
        enter(Phase::Flushing)?;
        rows.writer.prepare().await?;
        tracing::info!("snapshot staged");

        loop {
            enter(Phase::Staged)?;
            let Job::Install(vote) = self.next_job(transfer, queue).await? else {
                return Err(ReceiveError::OutOfOrder);
            };
            // A deposed leader may ask for rows of a later term, at which openraft would panic.
            if meta.last_log_id.is_some_and(|last| last.leader_id > vote.leader_id) {
                continue;
            }

            *self.staged.lock() = Some(rows);
            let snapshot = SnapshotOf::<StoreGroup, _> { meta: meta.clone(), snapshot: StoreSnapshot::Own };
            let reply = self.group.raft.install_full_snapshot(vote, snapshot).await;
            let unused = self.staged.lock().take();
            reply.map_err(io::Error::other)?;
            match unused {
                // The vote was outdated. The next leader can use the rows.
                Some(unused) => rows = unused,
                None => return Ok(()),
            }
        }
    }

    /// Waits for the next job, as long as a leader wants the transfer and the log has not overtaken it.
    async fn next_job(&self, transfer: u64, queue: &mut mpsc::Receiver<Job>) -> Result<Job, ReceiveError> {
        let stall = self.group.compaction.lock().limits.stall;
        let is_needed = |running: &mut Running| {
            running.polled.elapsed() < stall && self.applied() < running.incoming.index
        };
        while self.state.lock().find(transfer).is_ok_and(is_needed) {
            if let Ok(job) = timeout(CHECK_INTERVAL, queue.recv()).await {
                return job.ok_or(ReceiveError::Abandoned);
            }
        }
        Err(ReceiveError::Abandoned)
    }
}
