//! Files on other nodes of the cluster. A file is on the node that has received it, and the others read it from there in pieces.

use std::io;
use std::time::Duration;

use bytes::Bytes;

use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::routes::NodeState;
use althing_cluster::task::{ReadUpload, TaskReply};

use super::Uploads;
use crate::core::context::NodeContext;

/// Size of a piece in bytes. Stanzas to the same node wait while a piece is sent.
pub(super) const PIECE_BYTES: u32 = 128 * 1024;

/// The timeout for a piece. The link to the other node may have to be opened again.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Where a file is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Holder {
    /// On a node that is up.
    Up(NodeId),
    /// On a node that is down.
    Down,
    /// On a node that does not belong to the cluster any more, or on this node, which has lost it.
    Gone,
}

/// Where a file is that this node does not have.
pub(super) fn holder(node: &NodeContext, holder: u64) -> Holder {
    let holder = NodeId::new(holder);
    match node.routes.node_state(holder) {
        _ if holder == node.node_id => Holder::Gone,
        Some(NodeState::Up(_)) => Holder::Up(holder),
        // A removed node is down in the highest possible incarnation, and never comes back.
        None | Some(NodeState::Down(Incarnation(u64::MAX))) => Holder::Gone,
        Some(NodeState::Down(_)) => Holder::Down,
    }
}

/// Reads a piece of a file on this node. `None` if the file is not here.
///
/// # Errors
/// An error of the file system.
pub async fn read_here(node: &NodeContext, piece: &ReadUpload) -> io::Result<Option<Bytes>> {
    let length = piece.length.min(PIECE_BYTES) as usize;
    node.state::<Uploads>().files.read(&piece.id, piece.from, length).await
}

/// Reads a piece of a file on another node. `None` if the file is not there.
///
/// # Errors
/// The node does not answer, or cannot read the file.
pub(super) async fn read_there(
    node: &NodeContext,
    holder: NodeId,
    piece: ReadUpload,
) -> io::Result<Option<Bytes>> {
    match node.links.ask(holder, piece.into(), TIMEOUT).await.map_err(io::Error::other)? {
        TaskReply::ReadUpload(bytes) => Ok(bytes),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}
