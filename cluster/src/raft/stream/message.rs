//! The messages of a streamed snapshot. Their layouts never change; new cases are added at the end.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::chunk::Chunk;
use crate::link::frame::Lane;
use crate::link::{LinkError, Links};
use crate::node_id::NodeId;
use crate::raft::rpc::SnapshotRequest;
use crate::raft::transfers::{Refusal, SendError};
use crate::wire;

/// Timeout for one request. A broken connection is reported earlier.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);

/// A request to the member that needs the rows. `transfer` is a random number that the source chooses.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum StreamRequest {
    /// Asks for the member's [`Status`]. All other requests have an empty reply. Each reply is wrapped in a `Result` with a
    /// [`Refusal`].
    Status,
    /// Begins a transfer of rows that need about `total_bytes` on disk, in place of a running one.
    Offer { transfer: u64, mark: Bytes, total_bytes: u64 },
    /// The next rows, numbered from 0; `None` after the last ones. A duplicate has no effect.
    Rows { transfer: u64, number: u64, chunk: Option<Chunk>, done_bytes: u64 },
    /// Makes the member switch to its staged rows, if it accepts the encoded vote of this leader.
    Install { transfer: u64, vote: Bytes },
}

/// The state of a member.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Status {
    /// Whether its storage engine can stage rows.
    pub(super) can_stage: bool,
    /// The index of the last entry that its current rows include.
    pub(super) applied: u64,
    pub(super) incoming: Option<Incoming>,
    /// Why its last transfer has failed.
    pub(super) failure: Option<Refusal>,
}

/// A running transfer, as its receiver sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Incoming {
    pub(super) transfer: u64,
    pub(super) source: NodeId,
    /// The index of the last entry that the rows include.
    pub(super) index: u64,
    /// The number of accepted [`StreamRequest::Rows`].
    pub(super) accepted: u64,
    pub(super) done_bytes: u64,
    pub(super) total_bytes: u64,
    pub(super) phase: Phase,
}

/// What the receiver is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase {
    AwaitingRows,
    Writing,
    Flushing,
    /// All rows are on disk, and a leader has to request the switch.
    Staged,
    Switching,
}

impl StreamRequest {
    pub(super) async fn send(self, links: &Links, member: NodeId) -> Result<Bytes, SendError> {
        let request = wire::encode(&SnapshotRequest::Stream(self))?;
        let reply = links.call(member, Lane::Snapshot, request.into(), REQUEST_TIMEOUT).await?;
        wire::decode::<Result<Bytes, Refusal>>(&reply)?.map_err(SendError::Member)
    }
}

/// Whether a request that has failed this way may succeed on the next connection.
pub(super) fn is_transient(error: &SendError) -> bool {
    let SendError::Link(error) = error else { return false };
    // A peer is also missing for a moment while its links are recreated.
    matches!(
        error,
        LinkError::NotConnected
            | LinkError::Disconnected
            | LinkError::PeerDown
            | LinkError::Deadline
            | LinkError::NotMember(_)
    )
}
