//! Copies files between nodes. The node that needs a copy fetches it piece by piece, so it decides how fast it writes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tracing::warn;

use althing_cluster::boxed;
use althing_cluster::executor::TaskRefusal;
use althing_cluster::link::LinkError;
use althing_cluster::node_id::NodeId;
use althing_cluster::task::{CopyUpload, ReadUpload, UploadCopy};
use althing_engine::core::context::NodeContext;
use althing_storage::{DiskFile, UploadId};

use super::http::Refusal;
use super::writer::{self, Digest, FileWriter};
use super::{Uploads, remote};

/// Maximum number of copies that run or wait. A task of another node may wait for each, so this is well below the number of
/// tasks at which a link stops reading.
const MAX_COPIES: usize = 128;
/// Maximum number of copies that run.
const MAX_RUNNING: usize = 32;

/// How long [`CopyUpload`] waits for the end of the copy.
const REPLY_DELAY: Duration = Duration::from_secs(2);
/// The timeout for its reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before it is repeated.
const POLL_DELAY: Duration = Duration::from_millis(100);

/// How often the replicas are asked for a copy before an upload is refused.
const ATTEMPTS: usize = 3;
/// Delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The time in which a majority has to copy a file, and one second more for each MiB.
const MAJORITY_TIMEOUT: Duration = Duration::from_mins(1);

/// The nodes that keep copies. `None` on a single server, which makes no copies.
pub(super) fn replicas(node: &NodeContext) -> Option<Vec<NodeId>> {
    node.storage.engine.replicas()
}

/// Whether this node is one of the [`replicas`].
pub(super) fn is_replica(node: &NodeContext) -> bool {
    replicas(node).is_some_and(|replicas| replicas.contains(&node.node_id))
}

/// Why a copy was not made.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum CopyError {
    #[error("the disk has no space for them: twice storage.reserve_mib stays free")]
    DiskFull,
    #[error("too many files are being copied")]
    Busy,
    #[error("the other node has lost the file, or cannot read it")]
    Unreadable,
    #[error("another node is not responding: {0}")]
    Link(String),
    #[error("upload.directory cannot be used: {0}")]
    Disk(String),
}

impl From<Refusal> for CopyError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::DiskFull => CopyError::DiskFull,
            Refusal::Busy => CopyError::Busy,
            Refusal::Io(error) => CopyError::Disk(error.to_string()),
            other => CopyError::Disk(other.to_string()),
        }
    }
}

/// The result of a copy: the digest of the file that this node has now.
type Job = Shared<BoxFuture<'static, Result<Digest, CopyError>>>;

/// The copies that this node is making.
pub(super) struct Copies {
    jobs: Mutex<HashMap<UploadId, Job>>,
    running: Semaphore,
}

impl Default for Copies {
    fn default() -> Self {
        Copies { jobs: Mutex::default(), running: Semaphore::new(MAX_RUNNING) }
    }
}

/// Copies a file from `source` unless it is here, with `pause` after each piece. Joins a copy that has begun. The copy goes on if
/// the future is dropped.
///
/// # Errors
/// [`CopyError`].
pub(super) async fn fetch(
    node: &Arc<NodeContext>,
    source: NodeId,
    file: DiskFile,
    pause: Duration,
) -> Result<Digest, CopyError> {
    let start = || {
        let node = Arc::clone(node);
        let work = boxed::spawn(async move {
            let result = copy(&node, source, file, pause).await;
            node.state::<Uploads>().copies.jobs.lock().remove(&file.id);
            result
        });
        // The task is cancelled only when the node stops.
        async move { work.await.unwrap_or(Err(CopyError::Busy)) }.boxed().shared()
    };
    let job = {
        let mut jobs = node.state::<Uploads>().copies.jobs.lock();
        if jobs.len() >= MAX_COPIES && !jobs.contains_key(&file.id) {
            return Err(CopyError::Busy);
        }
        jobs.entry(file.id).or_insert_with(start).clone()
    };
    job.await
}

async fn copy(
    node: &NodeContext,
    source: NodeId,
    file: DiskFile,
    pause: Duration,
) -> Result<Digest, CopyError> {
    let Uploads { files, copies, .. } = node.state::<Uploads>();
    let _permit = copies.running.acquire().await.map_err(|_| CopyError::Busy)?;
    // Before the size: a file that appears between the two questions must not count as damaged.
    let exists = files.exists(&file.id).await.map_err(Refusal::from)?;
    if exists && files.has_each(&[file]).await == [true] {
        return Ok(writer::digest_of(files, &file.id).await.map_err(Refusal::from)?);
    }

    let mut new = FileWriter::begin(node, file).await?;
    let mut from = 0;
    while from < file.size {
        let length = u32::try_from(file.size - from).unwrap_or(u32::MAX).min(remote::PIECE_BYTES);
        match remote::read_there(node, source, ReadUpload { id: file.id, from, length }).await {
            Ok(Some(piece)) if piece.len() == length as usize => new.write(node, &piece).await?,
            Ok(_) | Err(LinkError::Refused(TaskRefusal::Failed(_))) => return Err(CopyError::Unreadable),
            Err(error) => return Err(CopyError::Link(error.to_string())),
        }
        from += u64::from(length);
        if !pause.is_zero() {
            sleep(pause).await;
        }
    }

    // A copy of the wrong size goes only when the right one is complete.
    Ok(if exists { new.replace(node).await? } else { new.finish(node).await? })
}

/// Copies a new file from `source`, which has received it, and answers how far that is.
pub async fn copy_here(node: &Arc<NodeContext>, source: NodeId, task: &CopyUpload) -> UploadCopy {
    let file = DiskFile { id: task.id, size: task.size };
    let error = match timeout(REPLY_DELAY, fetch(node, source, file, Duration::ZERO)).await {
        Ok(Ok(digest)) => return UploadCopy::Stored { digest },
        Ok(Err(error)) => error,
        Err(_) => return UploadCopy::Pending,
    };
    // The sender does not ask again if it has a majority without this node.
    node.state::<Uploads>().repair.request_round();
    match error {
        CopyError::Busy => UploadCopy::Pending,
        CopyError::DiskFull => UploadCopy::NoRoom,
        other => UploadCopy::Failed(other.to_string()),
    }
}

/// PURE: whether more than half of `replicas` are among `nodes`.
fn is_majority(replicas: &[NodeId], nodes: &[NodeId]) -> bool {
    replicas.iter().filter(|replica| nodes.contains(replica)).count() * 2 > replicas.len()
}

/// Whether this node and those that it is connected to are a majority of the replicas.
pub(super) fn is_majority_connected(node: &NodeContext) -> bool {
    let mut connected = remote::others_up(node);
    connected.retain(|other| node.links.is_connected(*other));
    connected.push(node.node_id);
    replicas(node).is_none_or(|replicas| is_majority(&replicas, &connected))
}

/// Makes all replicas that are up copy a file of this node. Returns when a majority has flushed it; the others go on.
///
/// # Errors
/// [`Refusal::Used`] if a replica has another content than `digest`, [`Refusal::DiskFull`], [`Refusal::Unavailable`].
pub(super) async fn to_majority(
    node: &NodeContext,
    file: DiskFile,
    digest: Option<Digest>,
) -> Result<(), Refusal> {
    let attempts = async {
        let mut stored = vec![node.node_id];
        for _ in 1..ATTEMPTS {
            match attempt(node, file, digest, &mut stored).await {
                Err(Refusal::Unavailable) => sleep(RETRY_DELAY).await,
                result => return result,
            }
        }
        attempt(node, file, digest, &mut stored).await
    };
    let limit = MAJORITY_TIMEOUT + Duration::from_secs(file.size >> 20);
    timeout(limit, attempts).await.unwrap_or(Err(Refusal::Unavailable))
}

/// Asks the replicas that are up and not in `stored`, and adds those that have the file.
async fn attempt(
    node: &NodeContext,
    file: DiskFile,
    digest: Option<Digest>,
    stored: &mut Vec<NodeId>,
) -> Result<(), Refusal> {
    let Some(asked) = replicas(node) else { return Ok(()) };
    let mut answers = FuturesUnordered::new();
    for other in remote::others_up(node) {
        if asked.contains(&other) && !stored.contains(&other) {
            answers.push(async move { (other, ask_for_copy(node, other, file).await) });
        }
    }

    let mut refusal = Refusal::Unavailable;
    // The replicas may change meanwhile.
    while replicas(node).is_some_and(|replicas| !is_majority(&replicas, stored)) {
        let Some((other, answer)) = answers.next().await else { return Err(refusal) };
        match answer {
            UploadCopy::Stored { digest: found } if digest.is_some_and(|own| own != found) => {
                return Err(Refusal::Used);
            }
            UploadCopy::Stored { .. } => stored.push(other),
            UploadCopy::NoRoom => refusal = Refusal::DiskFull,
            UploadCopy::Failed(error) => {
                warn!(
                    member = node.links.name(other),
                    %error,
                    "a replica failed to copy an uploaded file: the upload fails unless a quorum stores it"
                );
            }
            UploadCopy::Pending => {}
        }
    }
    Ok(())
}

/// Returns when the copy on another node has ended.
pub(super) async fn ask_for_copy(node: &NodeContext, other: NodeId, file: DiskFile) -> UploadCopy {
    loop {
        match node.links.request(other, CopyUpload { id: file.id, size: file.size }, REPLY_TIMEOUT).await {
            Ok(UploadCopy::Pending) => sleep(POLL_DELAY).await,
            Ok(ended) => return ended,
            Err(error) => return UploadCopy::Failed(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_copies_of_replicas_count() {
        let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId::new).collect::<Vec<_>>();
        assert!(is_majority(&nodes(&[1]), &nodes(&[1])));
        assert!(is_majority(&nodes(&[1, 2, 3]), &nodes(&[9, 1, 3])));
        assert!(!is_majority(&nodes(&[1, 2, 3]), &nodes(&[9, 1])));
        assert!(!is_majority(&nodes(&[1, 2, 3, 4]), &nodes(&[1, 2])));
        assert!(!is_majority(&[], &nodes(&[1])));
    }
}
