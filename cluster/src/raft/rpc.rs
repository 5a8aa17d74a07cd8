//! The messages between the nodes of a group. New cases are added at the end.

use bytes::Bytes;
use openraft::RaftTypeConfig;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest, VoteResponse};
use openraft::raft::{TransferLeaderRequest, TransferLeaderResponse};
use serde::{Deserialize, Serialize};

/// A request on the lane of a group.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) enum Request<C: RaftTypeConfig> {
    /// Entries from the leader, or its heartbeat.
    Append(AppendEntriesRequest<C>),
    /// A candidate requests a vote.
    Vote(VoteRequest<C>),
    /// A node asks whether it would get a vote.
    PreVote(VoteRequest<C>),
    /// The leader asks the node to take over its leadership.
    Transfer(TransferLeaderRequest<C>),
    /// To the leader: write this batch to the log.
    Propose(C::D),
    /// To the leader: return the index up to which a linearizable read must have applied the log.
    ReadIndex,
    /// A message between members that is not part of Raft. It has its own encoding.
    Member(Bytes),
    /// The leader has found that the node lacks the entry with this index, which the node had acknowledged. The reply
    /// is always a refusal.
    Lost(u64),
}

/// The reply to a [`Request`].
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) enum Reply<C: RaftTypeConfig> {
    /// Reply to `Append`.
    Append(AppendEntriesResponse<C>),
    /// Reply to `Vote` and `PreVote`.
    Vote(VoteResponse<C>),
    /// Reply to `Transfer`.
    Transfer(TransferLeaderResponse<C>),
    /// Reply to `Propose`: the index of the entry and its replies.
    Proposed(u64, C::R),
    /// Reply to `ReadIndex`.
    ReadIndex(u64),
    /// Reply to `Member`.
    Member(Bytes),
}

/// A request on the lane `snapshot`.
#[derive(Serialize, Deserialize)]
pub(crate) enum SnapshotRequest {
    /// Asks whether the node would accept a snapshot. The reply is empty; a refusal contains the reason. The leader
    /// asks this before it copies anything.
    Ask(SnapshotAsk),
    /// A piece of a snapshot.
    Piece(SnapshotPiece),
    /// Asks for the [`Installation`] of a snapshot. Needs `Feature::SnapshotInstallation`.
    Installation {
        /// The group's [`crate::raft::types::Group::NAME`].
        group: String,
        /// The [`SnapshotPiece::transfer`].
        transfer: u64,
    },
}

/// The state of a snapshot after its last piece.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Installation {
    /// The node does not have the last piece, or it was restarted since.
    Unknown,
    /// This many bytes are installed.
    Running(u64),
    /// The reply to the last piece.
    Done(Bytes),
    /// The reason why the snapshot is not installed.
    Failed(String),
}

/// The question before a snapshot is sent.
#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotAsk {
    /// The group's [`crate::raft::types::Group::NAME`].
    pub(crate) group: String,
    /// The expected size in bytes; 0 if it is unknown.
    pub(crate) bytes: u64,
}

/// A piece of a snapshot.
#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotPiece {
    /// The group's [`crate::raft::types::Group::NAME`].
    pub(crate) group: String,
    /// Identifies the transfer. Another number begins a new one.
    pub(crate) transfer: u64,
    /// The position of the bytes in the file.
    pub(crate) offset: u64,
    /// At most [`PIECE`] bytes.
    pub(crate) bytes: Bytes,
    /// Only in the last piece: the leader's vote and the metadata of the snapshot, encoded.
    pub(crate) last: Option<Bytes>,
}

/// Size of a piece of a snapshot in bytes.
pub(crate) const PIECE: usize = 1 << 20;
