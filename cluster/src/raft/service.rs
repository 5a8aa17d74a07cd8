//! The answering side of a group: passes requests of other nodes to Raft.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use openraft::alias::{SnapshotMetaOf, SnapshotOf, VoteOf};

use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use openraft::storage::RaftStateMachine;
use openraft::vote::{RaftLeaderId as _, RaftVote as _};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::Instant;

use super::backlog::{Backlog, Batch};
use super::compaction::{Compaction, drop_tail};
use super::elections::Elections;
use super::holding::Proposals;
use super::leader::own_read_index;
use super::leader_check::{LeaderCheck, LeaderLog};
use super::log_store::Loss;
use super::pacing::Pacing;
use super::rpc::{
    Appended, Installation, PIECE, Reply, Request, SnapshotAsk, SnapshotPiece, SnapshotRequest,
};
use super::spool::{INCOMING, Progress, REPORT_INTERVAL, Spool, remove_large_file};
use super::stream::receiver::Receiver;
use super::transfers::Refusal;
use super::types::{Group, RouteGroup, StoreGroup};
use crate::blocking;
use crate::disk::Gate;
use crate::executor::{LaneService, TaskRefusal};
use crate::link::frame::Lane;
use crate::link::hello::Hello;
use crate::node_id::NodeId;
use crate::wire;

/// Time limit of the leader for a proposal of another node. That node sends it again, and it is applied once.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);

/// An incoming snapshot is flushed after this many bytes, so that no single flush takes minutes.
const FLUSH_BYTES: u64 = 32 << 20;

/// The reason for refusals while the gate is closed.
const NO_SPACE: &str = "this node's disk is full";

/// The future of [`LaneService::answer`].
type Answer<'a> = BoxFuture<'a, Result<Bytes, TaskRefusal>>;

/// A group as the lanes use it.
#[async_trait]
pub(crate) trait Serve: Send + Sync {
    /// Answers a request on the group's lane.
    async fn answer(&self, from: NodeId, request: Bytes) -> Result<Bytes, TaskRefusal>;

    /// Checks whether a snapshot of this size would be accepted.
    async fn would_take(&self, bytes: u64) -> Result<(), TaskRefusal>;

    /// Accepts a piece of a snapshot.
    async fn take_piece(&self, from: NodeId, piece: SnapshotPiece) -> Result<Bytes, TaskRefusal>;

    /// The state of a snapshot after its last piece.
    fn installation(&self, from: NodeId, transfer: u64) -> Installation;
}

/// A group as other nodes reach it.
pub(crate) struct Service<C: Group, M: RaftStateMachine<C>, S> {
    pub(crate) raft: Raft<C, M>,
    pub(crate) spool: S,
    /// The directory for incoming snapshots.
    pub(crate) dir: PathBuf,
    /// Answers the messages that are not part of Raft.
    pub(crate) members: Arc<dyn LaneService>,
    /// Incoming snapshots: the latest transfer of each sender.
    pub(crate) incoming: Mutex<HashMap<NodeId, Incoming>>,
    /// While it is closed, this node refuses everything, and the others continue without it.
    pub(crate) gate: Gate,
    /// Whether the group is being informed of the leader at the moment.
    pub(crate) hears: Arc<AtomicBool>,
    /// Each task that installs a snapshot has a clone of this.
    pub(crate) takes_in: Arc<()>,
    /// The last snapshot that has arrived completely.
    pub(crate) received: Mutex<Option<Received>>,
    /// Records that this node has lost entries that it had acknowledged.
    pub(crate) loss: Loss,
    pub(crate) leader_check: LeaderCheck<C>,
    pub(crate) backlog: Backlog,
    pub(crate) compaction: Arc<Mutex<Compaction>>,
    pub(crate) pacing: Pacing,
    pub(crate) proposals: Proposals<C>,
    pub(crate) elections: Elections,
}

/// An incoming snapshot.
pub(crate) struct Incoming {
    transfer: u64,
    file: File,
    offset: u64,
    /// When its progress was last logged.
    reported: Instant,
}

/// A snapshot that has arrived completely.
#[derive(Clone)]
pub(crate) struct Received {
    from: NodeId,
    transfer: u64,
    progress: Progress,
    /// Set when the installation has ended.
    outcome: Arc<OnceLock<Installation>>,
}

fn failed(error: impl std::fmt::Display) -> TaskRefusal {
    TaskRefusal::Failed(error.to_string())
}

fn encoded(value: &impl Serialize) -> Result<Bytes, TaskRefusal> {
    wire::encode(value).map(Bytes::from).map_err(failed)
}

impl<C, M, S> Service<C, M, S>
where
    C: Group,
    M: RaftStateMachine<C>,
{
    /// Informs the group of the present leader, but passes no entries to it. A leader that has transferred its
    /// leadership learns of its successor this way.
    fn hear(&self, vote: VoteOf<C>) {
        let is_known = self.raft.metrics().borrow_watched().vote == vote;
        if is_known || self.hears.swap(true, Ordering::Relaxed) {
            return;
        }
        let raft = self.raft.clone();
        let hears = Arc::clone(&self.hears);
        tokio::spawn(async move {
            let rpc =
                AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
            // The next request shows whether the group has accepted this.
            let _ = raft.append_entries(rpc).await;
            hears.store(false, Ordering::Relaxed);
        });
    }

    async fn vote(&self, request: VoteRequest<C>) -> Result<Reply<C>, TaskRefusal> {
        let reply = self.with_space(self.raft.vote(request)).await?;
        if reply.vote_granted {
            self.elections.record_election(reply.vote.leader_id().term());
        }
        Ok(Reply::Vote(reply))
    }

    /// Returns the answer of the group, or an error once the disk has too little space: then the group would not
    /// answer until there is space.
    async fn with_space<T, E: std::fmt::Display>(
        &self,
        answer: impl Future<Output = Result<T, E>>,
    ) -> Result<T, TaskRefusal> {
        tokio::select! {
            biased;
            () = self.gate.closed() => Err(failed(NO_SPACE)),
            answer = answer => answer.map_err(failed),
        }
    }
}

#[async_trait]
impl<C, M, S> Serve for Service<C, M, S>
where
    C: Group,
    S: Spool<C>,
    M: RaftStateMachine<C, SnapshotData = S::Data>,
{
    async fn answer(&self, from: NodeId, request: Bytes) -> Result<Bytes, TaskRefusal> {
        let size = request.len();
        let request = wire::decode(&request).map_err(|error| TaskRefusal::Malformed(error.to_string()))?;
        let reply: Reply<C> = match request {
            Request::Append(rpc) if !self.gate.is_open() => {
                self.hear(rpc.vote);
                return Err(failed(NO_SPACE));
            }
            Request::Append(rpc) => {
                let batch = Batch::of(&rpc, size);
                if batch.is_some() && !self.backlog.wait_for_room().await {
                    return Err(failed("this node is still applying earlier entries"));
                }
                let log = self.with_space(self.leader_check.examine(&self.raft, &rpc)).await?;
                if log == LeaderLog::Different {
                    return Err(failed("this node has committed entries that the leader lacks"));
                }

                let vote = rpc.vote.clone();
                let appended = std::pin::pin!(self.with_space(self.raft.append_entries(rpc)));
                let result = self.elections.answer_leader(appended).await?;
                if result.is_ok() {
                    self.leader_check.record(vote, log);
                }
                self.backlog.record(if result.is_ok() { batch } else { None });
                Reply::Append(Appended::of(result))
            }
            Request::Vote(_) | Request::PreVote(_) if !self.elections.may_vote() => {
                return Err(failed("the node has only just started"));
            }
            Request::Vote(ballot) => self.vote(ballot.into_request(None)).await?,
            Request::TransferVote(ballot, leader) => self.vote(ballot.into_request(Some(leader))).await?,
            Request::PreVote(ballot) => {
                Reply::Vote(self.with_space(self.raft.pre_vote(ballot.into_request(None))).await?)
            }
            Request::Transfer(rpc) => {
                self.elections.record_transfer(false);
                Reply::Transfer(self.with_space(self.raft.handle_transfer_leader(rpc)).await?)
            }
            Request::Propose(batch) => {
                let write = self.proposals.write(from, batch);
                let written = tokio::time::timeout(PROPOSAL_TIMEOUT, write);
                let written = self.with_space(written).await?.map_err(failed)?;
                Reply::Proposed(written.log_id.index, written.response)
            }
            Request::ReadIndex => {
                let index = own_read_index(&self.raft).await.map_err(failed)?;
                self.pacing.record_read(from, index);
                Reply::ReadIndex(index)
            }
            Request::Member(bytes) => Reply::Member(self.members.answer(from, C::LANE, bytes).await?),
            Request::Lost(index) => {
                if self.raft.metrics().borrow_watched().last_log_index < Some(index) {
                    self.loss.found();
                }
                return Err(failed("a node that has lost entries cannot accept new ones"));
            }
        };
        encoded(&reply)
    }

    async fn would_take(&self, bytes: u64) -> Result<(), TaskRefusal> {
        if !self.gate.is_open() {
            return Err(failed(NO_SPACE));
        }
        if Arc::strong_count(&self.takes_in) > 1 {
            return Err(failed("this node is receiving another snapshot"));
        }

        // The rest of a transfer from a former leader may take the space that this one needs.
        self.incoming.lock().retain(|from, incoming| {
            let is_running = incoming.reported.elapsed() < 3 * REPORT_INTERVAL;
            if !is_running {
                drop(remove_large_file(&self.dir.join(format!("{INCOMING}{from}-{}", incoming.transfer))));
            }
            is_running
        });

        drop_tail(&self.compaction).await;
        let gate = self.gate.clone();
        let spare = blocking::run(move || gate.spare()).await.map_err(failed)?;
        // The smallest snapshot has one piece.
        if spare < bytes.max(PIECE as u64) {
            return Err(failed(format_args!(
                "the disk of this node has room for {spare} more bytes, and the snapshot has {bytes}"
            )));
        }
        Ok(())
    }

    async fn take_piece(&self, from: NodeId, piece: SnapshotPiece) -> Result<Bytes, TaskRefusal> {
        let SnapshotPiece { transfer, offset, bytes, last, .. } = piece;
        // Each transfer has its own file, because a piece of an abandoned transfer may still be written.
        let path = |transfer: u64| self.dir.join(format!("{INCOMING}{from}-{transfer}"));
        let forget = |transfer: u64| drop(remove_large_file(&path(transfer)));
        let known = self.incoming.lock().remove(&from);
        if !self.gate.is_open() {
            known.iter().for_each(|known| forget(known.transfer));
            return Err(failed(NO_SPACE));
        }

        let mut incoming = match known {
            Some(incoming) if incoming.transfer == transfer && incoming.offset == offset => incoming,
            other => {
                other.iter().for_each(|other| forget(other.transfer));
                if offset > 0 {
                    forget(transfer);
                    return Err(failed("the pieces of the snapshot are out of order"));
                }
                let file = File::create(path(transfer)).map_err(failed)?;
                Incoming { transfer, file, offset: 0, reported: Instant::now() }
            }
        };
        if incoming.reported.elapsed() >= REPORT_INTERVAL {
            incoming.reported = Instant::now();
            tracing::info!(group = C::NAME, bytes = offset, "a snapshot is being received");
        }

        let is_last = last.is_some();
        let written = blocking::run(move || {
            incoming.file.write_all(&bytes)?;
            incoming.offset += bytes.len() as u64;
            if is_last || incoming.offset / FLUSH_BYTES > offset / FLUSH_BYTES {
                incoming.file.sync_all()?;
            }
            io::Result::Ok(incoming)
        });
        let written = written.await.map_err(failed)?;
        let incoming = written.inspect_err(|_| forget(transfer)).map_err(failed)?;

        let Some(last) = last else {
            if let Some(other) = self.incoming.lock().insert(from, incoming) {
                forget(other.transfer);
            }
            return Ok(Bytes::new());
        };

        let total = incoming.offset;
        drop(incoming);
        let (vote, meta): (VoteOf<C>, SnapshotMetaOf<C>) =
            wire::decode(&last).map_err(|error| TaskRefusal::Malformed(error.to_string()))?;
        tracing::info!(group = C::NAME, from = %from, total, "snapshot received");
        let received = Received { from, transfer, progress: Progress::default(), outcome: Arc::default() };
        *self.received.lock() = Some(received.clone());

        // The installation continues even if nobody waits for it any more.
        let taking = Arc::clone(&self.takes_in);
        let raft = self.raft.clone();
        let spool = self.spool.clone();
        let file = path(transfer);
        let Received { progress, outcome, .. } = received;
        let install = async move {
            let _taking = taking;
            let snapshot = spool.read(file, progress).await.map_err(|error| error.to_string())?;
            let snapshot = SnapshotOf::<C, S::Data> { meta, snapshot };
            let reply =
                raft.install_full_snapshot(vote, snapshot).await.map_err(|error| error.to_string())?;
            wire::encode(&reply).map(Bytes::from).map_err(|error| error.to_string())
        };
        let taken = tokio::spawn(async move {
            let reply: Result<Bytes, String> = install.await;
            outcome.get_or_init(|| reply.clone().map_or_else(Installation::Failed, Installation::Done));
            reply
        });
        self.with_space(taken).await?.map_err(failed)
    }

    fn installation(&self, from: NodeId, transfer: u64) -> Installation {
        match &*self.received.lock() {
            Some(received) if (received.from, received.transfer) == (from, transfer) => {
                let running = || Installation::Running(received.progress.load(Ordering::Relaxed));
                received.outcome.get().map_or_else(running, Installation::clone)
            }
            _ => Installation::Unknown,
        }
    }
}

/// All groups of a node, as other nodes reach them.
pub(crate) struct Groups {
    pub(crate) routes: Arc<dyn Serve>,
    pub(crate) store: Arc<dyn Serve>,
    /// Receives streamed snapshots of `store`.
    pub(crate) receiver: Arc<Receiver>,
    /// Answers on the lane `discovery`.
    pub(crate) members: Arc<dyn LaneService>,
}

impl Groups {
    /// Answers a request on the lane `snapshot`.
    async fn answer_snapshot(&self, from: NodeId, request: Bytes) -> Result<Bytes, TaskRefusal> {
        let request = wire::decode(&request).map_err(|error| TaskRefusal::Malformed(error.to_string()))?;
        let named = |group: &str| match group {
            RouteGroup::NAME => Ok(&self.routes),
            StoreGroup::NAME => Ok(&self.store),
            other => Err(failed(format_args!("no group {other}"))),
        };
        match request {
            SnapshotRequest::Ask(SnapshotAsk { group, bytes }) => {
                if group == StoreGroup::NAME {
                    // This leader sends a file, which needs the space of a predecessor's stream.
                    self.receiver.cancel();
                }
                named(&group)?.would_take(bytes).await.map(|()| Bytes::new())
            }
            SnapshotRequest::Piece(piece) => named(&piece.group)?.take_piece(from, piece).await,
            SnapshotRequest::Installation { group, transfer } => {
                encoded(&named(&group)?.installation(from, transfer))
            }
            SnapshotRequest::Stream(request) => {
                encoded(&self.receiver.answer(from, request).await.map_err(Refusal::from))
            }
        }
    }
}

#[async_trait]
impl LaneService for Groups {
    // As an `async fn`, this would put each request's future into a second box.
    fn answer<'a: 'f, 'f>(&'a self, from: NodeId, lane: Lane, request: Bytes) -> Answer<'f>
    where
        Self: 'f,
    {
        match lane {
            Lane::Routes => self.routes.answer(from, request),
            Lane::Store => self.store.answer(from, request),
            Lane::Snapshot => Box::pin(self.answer_snapshot(from, request)),
            _ => self.members.answer(from, lane, request),
        }
    }

    async fn discover(&self, from: &Hello, request: Bytes) -> Result<Bytes, TaskRefusal> {
        self.members.discover(from, request).await
    }
}

/// Takes the place of a service that needs the links, while the links need the service. Refuses requests until the
/// service is set.
pub(crate) struct Deferred<T>(OnceLock<T>);

impl<T> Default for Deferred<T> {
    fn default() -> Self {
        Deferred(OnceLock::new())
    }
}

impl<T> Deferred<T> {
    /// Sets the service. Only the first call has an effect.
    pub(crate) fn set(&self, service: T) {
        // A second call would be a bug that is noticed at once, because its service is never used.
        let _ = self.0.set(service);
    }
}

#[async_trait]
impl<T: LaneService> LaneService for Deferred<T> {
    // Passes the future on, as `Groups` does.
    fn answer<'a: 'f, 'f>(&'a self, from: NodeId, lane: Lane, request: Bytes) -> Answer<'f>
    where
        Self: 'f,
    {
        match self.0.get() {
            Some(service) => service.answer(from, lane, request),
            None => Box::pin(async { Err(failed("the node is starting")) }),
        }
    }

    async fn discover(&self, from: &Hello, request: Bytes) -> Result<Bytes, TaskRefusal> {
        match self.0.get() {
            Some(service) => service.discover(from, request).await,
            None => Err(failed("the node is starting")),
        }
    }
}
