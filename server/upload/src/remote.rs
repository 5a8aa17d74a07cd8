//! Files on other nodes of the cluster: which nodes have a file, and its pieces.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tracing::info;

use althing_cluster::link::LinkError;
use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::routes::NodeState;
use althing_cluster::task::{DeleteUpload, FindUploads, ReadUpload, UploadsFound};
use althing_engine::core::context::NodeContext;
use althing_storage::{DiskFile, UploadId};

use super::{Uploads, copies};

/// Size of a piece in bytes. Stanzas to the same node wait while a piece is sent.
pub(super) const PIECE_BYTES: u32 = 128 * 1024;

/// The timeout for a piece. The link to the other node may have to be opened again.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The timeout for the question whether a node has files.
const FIND_TIMEOUT: Duration = Duration::from_secs(5);

/// Where a file is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Location {
    /// On this node, which has just answered.
    At(NodeId),
    /// On none of the nodes that answer, but others may have it.
    Unknown,
    /// On no member of the cluster.
    Nowhere,
}

/// Finds another node that has a file up to the position `end`, except those in `tried`. The replicas are asked first.
pub(super) async fn locate(node: &NodeContext, id: UploadId, end: u64, tried: &[NodeId]) -> Location {
    let replicas = node.storage.engine.replicas().unwrap_or_default();
    let untried = others_up(node).into_iter().filter(|other| !tried.contains(other));
    let (first, second): (Vec<NodeId>, Vec<NodeId>) = untried.partition(|other| replicas.contains(other));
    let mut is_certain = !node.links.peers().into_iter().any(|peer| may_return(node, peer));
    for nodes in [first, second] {
        let mut answers = FuturesUnordered::new();
        for other in nodes {
            let last_byte = ReadUpload { id, from: end.saturating_sub(1), length: 1 };
            answers.push(async move { (other, node.links.request(other, last_byte, FIND_TIMEOUT).await) });
        }
        while let Some((other, answer)) = answers.next().await {
            match answer {
                Ok(Some(byte)) if !byte.is_empty() => return Location::At(other),
                Ok(_) => {}
                Err(_) => is_certain = false,
            }
        }
    }
    if is_certain { Location::Nowhere } else { Location::Unknown }
}

/// The nodes that are up, without this one.
pub(super) fn others_up(node: &NodeContext) -> Vec<NodeId> {
    node.nodes_up().into_iter().filter(|other| *other != node.node_id).collect()
}

/// Whether a peer is down and still a member. A removed node is down in the highest possible incarnation.
fn may_return(node: &NodeContext, peer: NodeId) -> bool {
    matches!(node.routes.node_state(peer), Some(NodeState::Down(last)) if last != Incarnation(u64::MAX))
}

/// Answers which of some files are on this node.
pub async fn find_here(node: &NodeContext, task: FindUploads) -> UploadsFound {
    let files: Vec<DiskFile> = task.files.into_iter().map(|(id, size)| DiskFile { id, size }).collect();
    let has = node.state::<Uploads>().files.has_each(&files).await;
    UploadsFound { has, is_replica: copies::is_replica(node) }
}

/// Asks other nodes which of `files` they have. Returns the answers that have arrived in time.
pub(super) async fn find_there(
    node: &NodeContext,
    others: &[NodeId],
    files: &[DiskFile],
) -> Vec<(NodeId, UploadsFound)> {
    let task = FindUploads { files: files.iter().map(|file| (file.id, file.size)).collect() };
    let mut answers = Vec::new();
    for (other, answer) in node.links.request_each(others.to_vec(), &task, FIND_TIMEOUT).await {
        if let Ok(found) = answer
            && found.has.len() == files.len()
        {
            answers.push((other, found));
        }
    }
    answers
}

/// Deletes this node's copy of a file whose record is deleted.
pub async fn delete_here(node: &NodeContext, id: UploadId) {
    node.state::<Uploads>().files.delete(&id).await;
}

/// Deletes all copies of a file whose record is deleted. A node that misses this deletes its copy in a later cleanup.
pub(super) async fn delete_everywhere(node: &NodeContext, id: UploadId) {
    delete_here(node, id).await;
    let task = DeleteUpload { id };
    for (other, answer) in node.links.request_each(others_up(node), &task, FIND_TIMEOUT).await {
        if let Err(error) = answer {
            info!(
                member = node.links.name(other),
                %error,
                "a node has not confirmed the deletion of a file: it will delete its copy later"
            );
        }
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
) -> Result<Option<Bytes>, LinkError> {
    node.links.request(holder, piece, TIMEOUT).await
}
