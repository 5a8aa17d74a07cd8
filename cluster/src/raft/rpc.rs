//! The messages between the nodes of a group. New cases are added at the end.

use bytes::Bytes;
use openraft::RaftTypeConfig;
use openraft::alias::{LogIdOf, VoteOf};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest, VoteResponse};
use openraft::raft::{TransferLeaderRequest, TransferLeaderResponse};
use serde::{Deserialize, Serialize};

use super::stream::message::StreamRequest;

/// A request on the lane of a group.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) enum Request<C: RaftTypeConfig> {
    /// Entries from the leader, or its heartbeat.
    Append(AppendEntriesRequest<C>),
    /// A candidate requests a vote.
    Vote(Ballot<C>),
    /// A node asks whether it would get a vote.
    PreVote(Ballot<C>),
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
    /// As `Vote`, with the vote of the leader that has asked for the election.
    TransferVote(Ballot<C>, VoteOf<C>),
}

/// A vote request in the encoding of all releases.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct Ballot<C: RaftTypeConfig> {
    vote: VoteOf<C>,
    last_log_id: Option<LogIdOf<C>>,
    /// Whether a leader has asked for the election. No node reads this, because [`Request::TransferVote`] names that leader.
    is_transfer: bool,
}

impl<C: RaftTypeConfig> Ballot<C> {
    pub(crate) fn of(request: &VoteRequest<C>) -> Self {
        let vote = request.vote.clone();
        let last_log_id = request.last_log_id.clone();
        Ballot { vote, last_log_id, is_transfer: request.leadership_transfer_from.is_some() }
    }

    /// The request of an election that `leader` has asked for, or of an ordinary one.
    pub(crate) fn into_request(self, leader: Option<VoteOf<C>>) -> VoteRequest<C> {
        VoteRequest { vote: self.vote, last_log_id: self.last_log_id, leadership_transfer_from: leader }
    }
}

/// The reply to entries, in the encoding of all releases.
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) enum Appended<C: RaftTypeConfig> {
    /// The follower has all entries of the request.
    All,
    /// It has them up to this one. No release sends this.
    UpTo(Option<LogIdOf<C>>),
    /// It lacks the entry before them.
    Conflict,
    /// It follows a later leader.
    HigherVote(VoteOf<C>),
}

impl<C: RaftTypeConfig> Appended<C> {
    pub(crate) fn of(result: AppendResult<C>) -> Self {
        match result {
            Ok(_) => Appended::All,
            Err(AppendError::Conflict { .. }) => Appended::Conflict,
            Err(AppendError::HigherVote(vote)) => Appended::HigherVote(vote),
        }
    }

    /// The result for a request with the entries after `previous` up to `last`; `None` if it cannot have this reply.
    pub(crate) fn into_result(
        self,
        previous: Option<LogIdOf<C>>,
        last: Option<LogIdOf<C>>,
    ) -> Option<AppendResult<C>> {
        Some(match self {
            Appended::All => Ok(last),
            Appended::UpTo(id) => Ok(Some(id).filter(|id| (&previous..=&last).contains(&id))?),
            Appended::Conflict => Err(AppendError::Conflict { log_id: previous?, hint: None }),
            Appended::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

/// The reply to a [`Request`].
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) enum Reply<C: RaftTypeConfig> {
    /// Reply to `Append`.
    Append(Appended<C>),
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
    /// Asks for the [`Installation`] of a snapshot.
    Installation {
        /// The group's [`crate::raft::types::Group::NAME`].
        group: String,
        /// The [`SnapshotPiece::transfer`].
        transfer: u64,
    },
    /// A message of a streamed snapshot of the store.
    Stream(StreamRequest),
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

#[cfg(test)]
mod tests {
    use openraft::impls::leader_id_adv::LeaderId;

    use super::*;
    use crate::node_id::NodeId;
    use crate::raft::types::StoreGroup;
    use crate::wire;

    type Vote = VoteOf<StoreGroup>;

    fn transfer_request() -> VoteRequest<StoreGroup> {
        VoteRequest {
            vote: Vote::new(5, NodeId::new(2)),
            last_log_id: Some(LogIdOf::<StoreGroup>::new(LeaderId { term: 4, node_id: NodeId::new(1) }, 9)),
            leadership_transfer_from: Some(Vote::new_committed(4, NodeId::new(1))),
        }
    }

    #[test]
    fn votes_and_replies_to_entries_keep_the_encoding_of_earlier_releases() {
        let vote = Request::Vote(Ballot::of(&transfer_request()));
        assert_eq!(wire::encode(&vote).unwrap(), [1, 5, 2, 0, 1, 4, 1, 9, 1]);
        let replies = [Appended::All, Appended::Conflict, Appended::HigherVote(Vote::new(5, NodeId::new(2)))];
        let encoded = replies.map(|reply| wire::encode(&Reply::<StoreGroup>::Append(reply)).unwrap());
        assert_eq!(encoded, [vec![0, 0], vec![0, 2], vec![0, 3, 5, 2, 0]]);
    }
}
