//! Connects a group to its other nodes over the lanes of the links.

use std::io::{self, Read as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use openraft::alias::{SnapshotMetaOf, SnapshotOf, VoteOf};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{Backoff, RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::vote::{RaftLeaderId as _, RaftVote as _};
use openraft::{OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::compaction::{Compaction, HeldLog};
use super::elections::Elections;
use super::followers::FollowerLogs;
use super::pace::{Failure, Paces};
use super::pacing::Pacing;
use super::rpc::{
    Appended, Ballot, Installation, PIECE, Reply, Request, SnapshotAsk, SnapshotPiece, SnapshotRequest,
};
use super::runtime::REPLY_TIMEOUT;
use super::spool::{OUTGOING, REPORT_INTERVAL, Spool, SpoolFile, with_reports};
use super::stream::leader::{Fill, PurgedIndex};
use super::transfers::{Attempt, SendError, TransferStage, Transfers};
use super::types::{Group, Member};
use crate::blocking;
use crate::boxed;
use crate::disk::Gate;
use crate::lease::boot_time;
use crate::link::frame::Lane;
use crate::link::{LinkError, Links, Peer};
use crate::node_id::NodeId;
use crate::wire::{self, WireError};

/// Time limit for each piece of a snapshot except the last one. A broken connection is reported earlier.
const PIECE_DEADLINE: Duration = Duration::from_mins(1);
/// Time limit for the reply to the last piece, while the installation makes progress.
const INSTALLATION_DEADLINE: Duration = Duration::from_hours(24);
/// Interval between two questions about the progress of an installation.
const INSTALLATION_POLL: Duration = Duration::from_millis(500);

/// Creates the connections to the other nodes of a group.
pub(crate) struct Network<S> {
    pub(crate) links: Arc<Links>,
    pub(crate) snapshots: Snapshots<S>,
    pub(crate) pacing: Pacing,
    pub(crate) elections: Elections,
    pub(crate) followers: Arc<Mutex<FollowerLogs>>,
}

/// The data that is needed to send snapshots. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Snapshots<S> {
    pub(crate) spool: S,
    /// The directory for outgoing snapshots.
    pub(crate) dir: PathBuf,
    /// The space that must stay free on this node's disk.
    pub(crate) space: Gate,
    pub(crate) paces: Arc<Mutex<Paces>>,
    pub(crate) compaction: Arc<Mutex<Compaction>>,
    /// How often a connected member could not be sent a snapshot.
    pub(crate) failures: Arc<AtomicU64>,
    pub(crate) transfers: Transfers,
    pub(crate) purged: PurgedIndex,
}

/// The connection to one node.
pub(crate) struct PeerClient<S> {
    links: Arc<Links>,
    target: NodeId,
    snapshots: Snapshots<S>,
    pacing: Pacing,
    elections: Elections,
    followers: Arc<Mutex<FollowerLogs>>,
}

/// Connects to a member, unless there are links to this address already. Only `routes` changes an address: all nodes have its log.
pub(crate) fn dial<C: Group>(links: &Links, node: NodeId, member: &Member) {
    let is_current = |known: &Peer| {
        C::LANE != Lane::Routes || (known.name == member.name && known.address == member.address)
    };
    if node == links.node() || links.has_peer_where(node, is_current) {
        return;
    }

    let left = links.add_peer(&Peer { node, name: member.name.clone(), address: member.address.clone() });
    if !left.is_empty() {
        tracing::warn!(
            member = member.name,
            left = left.len(),
            "a member's address has changed: its queued tasks are dropped"
        );
    }
}

impl<C: Group, S: Spool<C>> RaftNetworkFactory<C> for Network<S> {
    type Network = PeerClient<S>;

    async fn new_client(&mut self, target: NodeId, node: &Member) -> PeerClient<S> {
        dial::<C>(&self.links, target, node);
        let snapshots = self.snapshots.clone();
        let pacing = self.pacing.clone();
        let links = self.links.clone();
        let elections = self.elections.clone();
        PeerClient { links, target, snapshots, pacing, elections, followers: self.followers.clone() }
    }
}

impl<S> PeerClient<S> {
    async fn call<C: Group>(&self, request: Request<C>, deadline: Duration) -> Result<Reply<C>, LinkError> {
        call(&self.links, self.target, request, deadline).await
    }

    fn own(&self) -> NodeId {
        self.links.node()
    }
}

/// Sends a request to another node of the group and waits for the reply.
pub(crate) async fn call<C: Group>(
    links: &Links,
    target: NodeId,
    request: Request<C>,
    deadline: Duration,
) -> Result<Reply<C>, LinkError> {
    let request = Bytes::from(wire::encode(&request)?);
    // A larger entry than the link allows would stop the group, but batches are much smaller.
    let reply = links.call(target, C::LANE, request, deadline).await?;
    Ok(wire::decode(&reply)?)
}

/// Sends a message that is not part of Raft to another member, and waits for the answer.
///
/// # Errors
/// [`LinkError`].
pub(crate) async fn ask_member<C: Group>(
    links: &Links,
    target: NodeId,
    question: Bytes,
    deadline: Duration,
) -> Result<Bytes, LinkError> {
    match call(links, target, Request::<C>::Member(question), deadline).await? {
        Reply::Member(answer) => Ok(answer),
        _ => Err(odd()),
    }
}

/// Converts an error of a link for openraft.
fn error<C: Group>(
    error: LinkError,
    action: RPCTypes,
    own: NodeId,
    target: NodeId,
    timeout: Duration,
) -> RPCError<C> {
    match error {
        LinkError::Deadline => Timeout { action, id: own, target, timeout }.into(),
        // There is no connection, or the node accepts nothing now. An immediate repetition would fail too.
        LinkError::Refused(_) | LinkError::NotConnected | LinkError::NotMember(_) | LinkError::PeerDown => {
            Unreachable::new(&error).into()
        }
        other => NetworkError::new(&other).into(),
    }
}

/// The error for a reply to another request.
fn odd() -> LinkError {
    LinkError::Wire(WireError::Malformed("the reply belongs to a different request".to_owned()))
}

impl<C: Group, S: Spool<C>> RaftNetworkV2<C> for PeerClient<S> {
    type SnapshotData = S::Data;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> Result<AppendResult<C>, RPCError<C>> {
        let ttl = option.soft_ttl().max(REPLY_TIMEOUT);
        let own = self.own();
        let target = self.target;
        let failed = |e| error(e, RPCTypes::AppendEntries, own, target, ttl);
        let previous = rpc.prev_log_id.clone();
        let last = rpc.last_log_id();
        let term = rpc.vote.leader_id().term();

        if self.snapshots.compaction.lock().is_blocking_purge(previous.as_ref().map(|id| id.index)) {
            return Err(Unreachable::new(&std::io::Error::other(
                "the member's next entries are being purged",
            ))
            .into());
        }

        // Before the request is sent: a later acknowledgement on the other connection says nothing about its reply.
        let acknowledged = previous.as_ref().map(|id| id.index);
        let acknowledged =
            acknowledged.filter(|index| self.followers.lock().has_acknowledged(term, target, *index));
        let Reply::Append(reply) = self.call(Request::Append(rpc), ttl).await.map_err(failed)? else {
            return Err(failed(odd()));
        };

        let result = reply.into_result(previous, last).ok_or_else(|| failed(odd()))?;
        match (&result, acknowledged) {
            (Ok(Some(last)), _) => self.followers.lock().record(term, target, last.index),
            (Err(AppendError::Conflict { .. }), Some(lost)) => {
                return Err(failed(self.refuse::<C>(lost).await));
            }
            _ => {}
        }
        Ok(result)
    }

    fn stream_append<'s, R>(
        &'s mut self,
        requests: R,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<C>, RPCError<C>>>, RPCError<C>>>
    where
        R: Stream<Item = AppendEntriesRequest<C>> + OptionalSend + Unpin + 'static,
    {
        let followers = Arc::clone(&self.followers);
        let target = self.target;
        let requests =
            Box::pin(self.pacing.pace(target, requests, move || followers.lock().is_spare(target)));
        stream_append_sequential(self, requests, option)
    }

    async fn vote(&mut self, rpc: VoteRequest<C>, option: RPCOption) -> Result<VoteResponse<C>, RPCError<C>> {
        let ttl = option.soft_ttl().max(REPLY_TIMEOUT);
        let failed = |e| error(e, RPCTypes::Vote, self.own(), self.target, ttl);
        let term = rpc.vote.leader_id().term();
        let is_transfer = rpc.leadership_transfer_from.is_some();
        self.elections.record_election(term);
        let ballot = Ballot::of(&rpc);
        let request = match rpc.leadership_transfer_from {
            Some(leader) => Request::TransferVote(ballot, leader),
            None => Request::Vote(ballot),
        };
        let Reply::Vote(reply) = self.call(request, ttl).await.map_err(failed)? else {
            return Err(failed(odd()));
        };
        if reply.vote_granted {
            self.elections.record_vote(term, is_transfer);
        }
        Ok(reply)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<C>,
        option: RPCOption,
    ) -> Result<VoteResponse<C>, RPCError<C>> {
        let ttl = option.soft_ttl().max(REPLY_TIMEOUT);
        let failed = |e| error(e, RPCTypes::Vote, self.own(), self.target, ttl);
        match self.call(Request::PreVote(Ballot::of(&rpc)), ttl).await.map_err(failed)? {
            // Without the reply, openraft asks again later.
            Reply::Vote(_) if !self.elections.may_begin() => Err(failed(LinkError::Deadline)),
            Reply::Vote(reply) => Ok(reply),
            _ => Err(failed(odd())),
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<C>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<C>, RPCError<C>> {
        let ttl = option.soft_ttl().max(REPLY_TIMEOUT);
        let failed = |e| error(e, RPCTypes::TransferLeader, self.own(), self.target, ttl);
        self.elections.record_transfer(true);
        match self.call(Request::Transfer(rpc), ttl).await.map_err(failed)? {
            Reply::Transfer(reply) => Ok(reply),
            _ => Err(failed(odd())),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<C>,
        snapshot: SnapshotOf<C, S::Data>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        tokio::select! {
            closed = cancel => Err(closed.into()),
            brought = self.send_paced(vote, snapshot) => brought,
        }
    }

    /// The links have their own delays between attempts. This one only keeps openraft from repeating requests at
    /// once.
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(Duration::from_millis(100))))
    }
}

impl<S> PeerClient<S> {
    /// Informs a node that it has lost acknowledged entries, so that its process ends: such a voter cannot be
    /// trusted.
    async fn refuse<C: Group>(&self, lost: u64) -> LinkError {
        let group = C::NAME;
        let member = self.target;
        tracing::error!(
            group,
            %member,
            "a member has lost acknowledged log entries: restart it with an empty data directory"
        );
        let error = self.call::<C>(Request::Lost(lost), REPLY_TIMEOUT).await.err().unwrap_or_else(odd);
        if matches!(error, LinkError::Refused(_)) {
            // The node is informed once. If it does not agree, it gets the entries again.
            self.followers.lock().forget(member);
        }
        error
    }

    /// Sends a snapshot, after the delay that follows a failed attempt.
    async fn send_paced<C: Group>(
        &self,
        vote: VoteOf<C>,
        snapshot: SnapshotOf<C, S::Data>,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>>
    where
        S: Spool<C>,
    {
        // openraft continues after the snapshot that it knows, even if a later one is sent.
        let after = snapshot.meta.last_log_id.as_ref().map_or(0, |id| id.index);
        let attempt = self.snapshots.transfers.begin(self.own(), self.target);
        let mut held = HeldLog::new(&self.snapshots.compaction, self.target, after);
        let paces = &self.snapshots.paces;
        let pause = paces.lock().pause(self.target, boot_time());
        tokio::time::sleep(pause).await;

        let sent = match self.stream::<C>(&vote, after, &mut held, &attempt).await.transpose() {
            Some(streamed) => streamed,
            None => self.send_file(vote, snapshot, &held, &attempt).await,
        };
        let error = match sent {
            Ok(reply) => {
                attempt.record_success();
                held.keep_until_caught_up();
                paces.lock().record_delivered(self.target);
                return Ok(reply);
            }
            Err(error) => error,
        };

        attempt.record_failure(&error);
        let why = match error {
            SendError::Link(LinkError::NotConnected | LinkError::NotMember(_)) => Failure::Away,
            _ => Failure::Other,
        };
        if why == Failure::Other {
            self.snapshots.failures.fetch_add(1, Ordering::Relaxed);
        }
        if paces.lock().failed(self.target, why, boot_time()) {
            let group = C::NAME;
            let member = self.links.name(self.target);
            tracing::warn!(
                group,
                member,
                %error,
                "cannot send a snapshot, so the member cannot catch up; it will be retried"
            );
        }
        Err(StreamingError::Unreachable(Unreachable::new(&error)))
    }

    /// Streams the rows in place of the snapshot at `index`. Returns `None` if either side needs a file.
    ///
    /// An adopted transfer may end before `index`. openraft's next request then gets a conflict, after which it sends the missing
    /// entries (`allow_log_reversion`). They are committed already, so no commit counts on this member for them.
    async fn stream<C: Group>(
        &self,
        vote: &VoteOf<C>,
        index: u64,
        held: &mut HeldLog,
        attempt: &Attempt,
    ) -> Result<Option<SnapshotResponse<C>>, SendError>
    where
        S: Spool<C>,
    {
        let Snapshots { spool, compaction, purged, .. } = &self.snapshots;
        let Some(replica) = spool.streamed_replica() else { return Ok(None) };

        let encoded = wire::encode(vote)?.into();
        let fill = Fill {
            links: &self.links,
            member: self.target,
            replica,
            compaction,
            purged,
            attempt,
            vote: encoded,
            index,
        };
        if !boxed::future(fill.run(held)).await? {
            return Ok(None);
        }

        // openraft counts the response towards the leader's lease, so the member's group has to accept the vote.
        let heartbeat = AppendEntriesRequest {
            vote: vote.clone(),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        let vote = match self.call::<C>(Request::Append(heartbeat), REPLY_TIMEOUT).await? {
            Reply::Append(Appended::All) => vote.clone(),
            Reply::Append(Appended::HigherVote(higher)) => higher,
            _ => return Err(odd().into()),
        };

        tracing::info!(
            group = C::NAME,
            member = self.links.name(self.target),
            "a member has installed a snapshot"
        );
        Ok(Some(SnapshotResponse::new(vote)))
    }

    async fn send_file<C: Group>(
        &self,
        vote: VoteOf<C>,
        snapshot: SnapshotOf<C, S::Data>,
        held: &HeldLog,
        attempt: &Attempt,
    ) -> Result<SnapshotResponse<C>, SendError>
    where
        S: Spool<C>,
    {
        let size = self.snapshots.paces.lock().size(boot_time());
        self.ask::<C>(size).await?;

        let (meta, copy) = self.copy(snapshot, size, held, attempt).await?;
        let mut file = copy.reader()?;
        let length = copy.written().load(Ordering::Relaxed);
        if length > size {
            self.ask::<C>(length).await?;
        }

        let last = Bytes::from(wire::encode(&(vote, meta)).map_err(LinkError::from)?);
        let group = C::NAME;
        let member = self.links.name(self.target);
        // The time identifies the transfer. openraft sends one snapshot to a node at a time, so two transfers never
        // begin at the same moment.
        let transfer = u64::try_from(boot_time().as_nanos()).unwrap_or(u64::MAX);
        let mut offset = 0;
        let mut reported = Instant::now();
        loop {
            attempt.record_progress(TransferStage::Copying, offset, length);
            if reported.elapsed() >= REPORT_INTERVAL {
                reported = Instant::now();
                tracing::info!(group, member, bytes = offset, total = length, "a snapshot is being sent");
            }

            let read = blocking::run(move || {
                let mut bytes = Vec::new();
                file.by_ref().take(PIECE as u64).read_to_end(&mut bytes)?;
                io::Result::Ok((file, Bytes::from(bytes)))
            });
            let bytes;
            (file, bytes) = read.await??;
            let end = offset + bytes.len() as u64;
            let is_last = end >= length;
            let last = is_last.then(|| last.clone());
            let piece = SnapshotPiece { group: C::NAME.to_owned(), transfer, offset, bytes, last };

            if is_last {
                // The installation can take minutes, and needs no space on this node.
                tokio::task::spawn_blocking(move || drop((file, copy)));
                let reply = self.install::<C>(piece, length, attempt).await?;
                tracing::info!(group, member, total = length, "a member has installed a snapshot");
                return Ok(wire::decode(&reply).map_err(LinkError::from)?);
            }
            self.tell(SnapshotRequest::Piece(piece), PIECE_DEADLINE).await?;
            offset = end;
        }
    }

    /// Sends the last piece of a snapshot of `total` bytes. Returns the reply when the member has installed it.
    async fn install<C: Group>(
        &self,
        last: SnapshotPiece,
        total: u64,
        attempt: &Attempt,
    ) -> Result<Bytes, SendError> {
        let transfer = last.transfer;
        let request = SnapshotRequest::Piece(last);
        let stall = self.snapshots.compaction.lock().limits.stall;
        let is_unanswered = AtomicBool::new(true);
        let reply = async {
            let reply = self.tell(request, INSTALLATION_DEADLINE).await;
            if matches!(reply, Err(LinkError::Disconnected | LinkError::PeerDown)) {
                // The installation goes on without the connection, and the member keeps its result.
                is_unanswered.store(false, Ordering::Relaxed);
                std::future::pending::<()>().await;
            }
            reply
        };

        let follow = async {
            let group = C::NAME;
            let member = self.links.name(self.target);
            let mut bytes = 0;
            let mut progressed = Instant::now();
            let mut reported = Instant::now();
            while progressed.elapsed() < stall {
                tokio::time::sleep(INSTALLATION_POLL).await;
                match self.ask_installation::<C>(transfer).await {
                    Ok(Installation::Done(reply)) => return Ok(reply),
                    Ok(Installation::Failed(why)) => return Err(why),
                    Ok(Installation::Unknown) if !is_unanswered.load(Ordering::Relaxed) => {
                        return Err("the connection broke, or the member was restarted".to_owned());
                    }
                    Ok(Installation::Running(now)) if now > bytes => {
                        attempt.record_progress(TransferStage::Installing, now, total);
                        bytes = now;
                        progressed = Instant::now();
                    }
                    // The last piece may be on its way, and a connection that broke may come back.
                    Ok(_) | Err(_) => {}
                }
                if reported.elapsed() >= REPORT_INTERVAL {
                    reported = Instant::now();
                    tracing::info!(group, member, bytes, total, "a member is installing a snapshot");
                }
            }
            Err(format!("it has made no progress for {} s", stall.as_secs()))
        };

        tokio::select! {
            reply = reply => Ok(reply?),
            reply = follow => reply.map_err(SendError::NotInstalled),
        }
    }

    async fn ask_installation<C: Group>(&self, transfer: u64) -> Result<Installation, LinkError> {
        let ask = SnapshotRequest::Installation { group: C::NAME.to_owned(), transfer };
        Ok(wire::decode(&self.tell(ask, PIECE_DEADLINE).await?)?)
    }

    /// Asks whether the member is connected and would accept a snapshot of this size.
    async fn ask<C: Group>(&self, bytes: u64) -> Result<(), LinkError> {
        let ask = SnapshotAsk { group: C::NAME.to_owned(), bytes };
        self.tell(SnapshotRequest::Ask(ask), PIECE_DEADLINE).await.map(drop)
    }

    async fn tell(&self, request: SnapshotRequest, deadline: Duration) -> Result<Bytes, LinkError> {
        let request = wire::encode(&request)?;
        self.links.call(self.target, Lane::Snapshot, request.into(), deadline).await
    }

    /// Creates a copy, if this node's disk has space for a copy of the last known size and for this one.
    async fn copy<C: Group>(
        &self,
        snapshot: SnapshotOf<C, S::Data>,
        size: u64,
        held: &HeldLog,
        attempt: &Attempt,
    ) -> io::Result<(SnapshotMetaOf<C>, SpoolFile)>
    where
        S: Spool<C>,
    {
        let number = boot_time().as_nanos();
        let path = self.snapshots.dir.join(format!("{OUTGOING}{}-{number}", self.target));
        let space = self.snapshots.space.clone();
        let created = blocking::run(move || SpoolFile::create(&path, space, size));
        let file = created.await??;
        let written = file.written();
        held.set_snapshot_bytes(Arc::clone(&written));

        let group = C::NAME;
        let member = self.links.name(self.target);
        let reported = AtomicU64::new(0);
        let report = || {
            let bytes = written.load(Ordering::Relaxed);
            if reported.swap(bytes, Ordering::Relaxed) < bytes {
                attempt.record_progress(TransferStage::Waiting, 0, size);
            }
            tracing::info!(group, member, bytes, "a snapshot is being copied for a member");
        };
        let made = with_reports(self.snapshots.spool.write(snapshot, file), report).await;

        let is_measured = match &made {
            Ok(_) => true,
            Err(error) => error.kind() == io::ErrorKind::StorageFull,
        };
        if is_measured {
            self.snapshots.paces.lock().measured(written.load(Ordering::Relaxed), boot_time());
        }
        made
    }
}
