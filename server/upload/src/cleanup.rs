//! Deletes files that have expired or whose account was deleted, and gives back the quota of slots that were not used.
//!
//! The first node that is up changes the records and the bucket. Each node deletes the files in its own directory that have lost
//! their record. `claim.rs` tells these from the files that the store has never known.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;
use tracing::{info, warn};

use althing_base::runtime::clock;
use althing_cluster::incidents::Incident;
use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_proto::time::Timestamp;
use althing_storage::{
    DropUploads, FindDueSlots, FindDueUploads, GetUploads, IN_BUCKET, ListUploadOwners, SettleUploadSlots,
    StorageError, UploadId,
};

use super::bucket::{Bucket, BucketError};
use super::claim::{self, SurveyError};
use super::{Uploads, expiry};

/// Delay between two rounds.
pub(super) const ROUND_INTERVAL: Duration = Duration::from_mins(10);
/// Delay after each step.
const STEP_DELAY: Duration = Duration::from_millis(50);
/// A file without a record may be new: it is recorded when it is complete.
const GRACE_PERIOD: Duration = Duration::from_hours(1);
/// Maximum number of files in one change, during which the store makes no other.
const FILES_PER_CHANGE: usize = 100;
/// Number of simultaneous requests to the bucket. If none of them is answered, the round sends no more.
const PARALLEL_REQUESTS: usize = 8;

/// Why a round has left work for the next one.
#[derive(Debug, thiserror::Error)]
pub(super) enum CleanupError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("{failed} requests to the bucket with uploaded files have failed, the first one: {first}")]
    Bucket { failed: usize, first: BucketError },
    #[error("the directory of uploaded files cannot be read: {0}")]
    Files(#[from] io::Error),
    #[error(transparent)]
    Survey(#[from] SurveyError),
}

/// Runs until it is dropped.
pub(super) async fn run(node: &Arc<NodeContext>) {
    let delete = async || {
        let files = round(node, node.expiry_time(), GRACE_PERIOD).await?;
        if files > 0 {
            info!(files, "old uploaded files were deleted");
        }
        Ok(Next::Interval)
    };
    Job::cleanup("upload_expiry", ROUND_INTERVAL, Scope::EveryNode).run(node, delete).await;
}

/// One round, for what is due at `now`. Returns the number of files that were deleted on this node. Files without a record stay
/// for `grace`.
pub(super) async fn round(
    node: &NodeContext,
    now: Timestamp,
    grace: Duration,
) -> Result<usize, CleanupError> {
    let bucket = node.state::<Uploads>().bucket.load_full();
    let mut requests = Requests::default();
    // Once their records are gone, a store that has not claimed the directory could not tell that it knew the expired files.
    let claimed = Box::pin(claim::ensure(node, node.state::<Uploads>().directory())).await;

    drop_due(node, bucket.as_deref(), &mut requests, now).await?;
    Box::pin(drop_too_old(node, bucket.as_deref(), &mut requests, now)).await?;
    if let Some(bucket) = &bucket {
        // This deletes no file, so it continues while expiry is held back.
        settle_slots(node, bucket, &mut requests, now.max(node.now())).await?;
    }
    let deleted = delete_unrecorded(node, now, grace).await?;
    claimed?;
    match requests.first_error {
        Some(first) => Err(CleanupError::Bucket { failed: requests.failed, first }),
        None => Ok(deleted),
    }
}

/// The requests of one round to the bucket. One that fails is repeated by the next round, and does not hold up the others.
#[derive(Default)]
struct Requests {
    failed: usize,
    first_error: Option<BucketError>,
    is_unreachable: bool,
}

impl Requests {
    /// Sends a request for each file. Returns the files for which it was successful, with the answers.
    async fn send<T, F>(&mut self, ids: &[UploadId], request: impl Fn(UploadId) -> F) -> Vec<(UploadId, T)>
    where
        F: Future<Output = Result<T, BucketError>>,
    {
        let mut answers = Vec::new();
        for ids in ids.chunks(PARALLEL_REQUESTS) {
            if self.is_unreachable {
                break;
            }
            let results = join_all(ids.iter().map(|id| request(*id))).await;
            let unanswered = results.iter().filter(|result| matches!(result, Err(BucketError::Http(_))));
            self.is_unreachable = unanswered.count() == PARALLEL_REQUESTS;
            for (id, result) in ids.iter().zip(results) {
                match result {
                    Ok(answer) => answers.push((*id, answer)),
                    Err(error) => {
                        self.failed += 1;
                        self.first_error.get_or_insert(error);
                    }
                }
            }
        }
        answers
    }
}

/// Deletes the records of expired files. The record of a file in the bucket stays until the file is deleted.
async fn drop_due(
    node: &NodeContext,
    bucket: Option<&Bucket>,
    requests: &mut Requests,
    now: Timestamp,
) -> Result<(), StorageError> {
    let mut after = None;
    while Scope::OneNode.includes(node) {
        let due = node.storage.ask(FindDueUploads { after, now }).await?;
        for ids in due.ids.chunks(FILES_PER_CHANGE) {
            drop_records(node, delete_in_bucket(node, bucket, requests, ids).await?).await?;
        }
        after = due.next;
        if after.is_none() {
            break;
        }
        sleep(STEP_DELAY).await;
    }
    Ok(())
}

/// As [`drop_due`], for the files that have only expired because `upload.expiry_days` was lowered.
async fn drop_too_old(
    node: &NodeContext,
    bucket: Option<&Bucket>,
    requests: &mut Requests,
    now: Timestamp,
) -> Result<(), StorageError> {
    let mut after = None;
    while expiry::is_lowered(node) && Scope::OneNode.includes(node) {
        let page = node.storage.ask(ListUploadOwners { after, limit: u64::MAX }).await?;
        let ids: Vec<UploadId> = page.rows.iter().map(|(id, _)| *id).collect();
        let files = node.storage.ask(GetUploads { ids: ids.clone() }).await?;
        let mut due = Vec::new();
        for (id, file) in ids.iter().zip(files) {
            // `drop_due` has the other files, because it knows which uploads may still be running.
            let shortened =
                file.and_then(|file| expiry::of_file(node, &file).filter(|at| Some(*at) != file.expires));
            if shortened.is_some_and(|at| at <= now) {
                due.push(*id);
            }
        }

        if !due.is_empty() && !expiry::is_confirmed(node).await {
            break;
        }
        for ids in due.chunks(FILES_PER_CHANGE) {
            drop_records(node, delete_in_bucket(node, bucket, requests, ids).await?).await?;
        }

        after = if page.more { ids.last().copied() } else { None };
        if after.is_none() {
            break;
        }
        sleep(STEP_DELAY).await;
    }
    Ok(())
}

/// Deletes those of the files that are in the bucket. Returns the files whose records can go.
async fn delete_in_bucket(
    node: &NodeContext,
    bucket: Option<&Bucket>,
    requests: &mut Requests,
    ids: &[UploadId],
) -> Result<Vec<UploadId>, StorageError> {
    let files = node.storage.ask(GetUploads { ids: ids.to_vec() }).await?;
    let Some(bucket) = bucket else {
        if files.iter().flatten().any(|file| file.node == IN_BUCKET) {
            node.incidents().report(Incident::BucketFiles, "", "");
            warn!("files in a bucket have expired, but upload.bucket_url is not set: delete them manually");
        }
        return Ok(ids.to_vec());
    };
    let mut gone = Vec::new();
    let mut in_bucket = Vec::new();
    for (id, file) in ids.iter().zip(files) {
        // After the deletion of an account, it is not known where its files are.
        if file.is_none_or(|file| file.node == IN_BUCKET) { in_bucket.push(*id) } else { gone.push(*id) }
    }
    let deleted = requests.send(&in_bucket, |id| bucket.delete(id, node.now())).await;
    gone.extend(deleted.into_iter().map(|(id, ())| id));
    Ok(gone)
}

async fn drop_records(node: &NodeContext, ids: Vec<UploadId>) -> Result<(), StorageError> {
    if ids.is_empty() { Ok(()) } else { node.storage.run(DropUploads { ids }).await }
}

/// Asks the bucket which slots were used. A client whose upload has failed requests a new slot (§7), and does not return the old one.
async fn settle_slots(
    node: &NodeContext,
    bucket: &Bucket,
    requests: &mut Requests,
    now: Timestamp,
) -> Result<(), StorageError> {
    let mut after = None;
    while Scope::OneNode.includes(node) {
        let due = node.storage.ask(FindDueSlots { after, now }).await?;
        for ids in [&due.open[..], &due.closed[..]].concat().chunks(FILES_PER_CHANGE) {
            let mut uploaded = Vec::new();
            let mut missing = Vec::new();
            let mut unused = Vec::new();
            for (id, exists) in requests.send(ids, |id| bucket.exists(id, node.now())).await {
                match exists {
                    true => uploaded.push(id),
                    false if due.closed.contains(&id) => unused.push(id),
                    false => missing.push(id),
                }
            }
            if !uploaded.is_empty() || !missing.is_empty() {
                node.storage.run(SettleUploadSlots { uploaded, missing }).await?;
            }
            drop_records(node, unused).await?;
        }

        after = due.next;
        if after.is_none() {
            break;
        }
        sleep(STEP_DELAY).await;
    }
    Ok(())
}

/// Deletes the files in the directory that have lost their record, and returns their number. Abandoned uploads go too.
async fn delete_unrecorded(
    node: &NodeContext,
    now: Timestamp,
    grace: Duration,
) -> Result<usize, CleanupError> {
    // The system clock has stamped the files, and either clock may be ahead.
    let now = now.min(clock::time_at(clock::system_offset()));
    let is_old = |written: Timestamp| now.since(written) >= grace;
    let directory = node.state::<Uploads>().directory();
    let garbage = Box::pin(claim::survey(node, directory)).await?;

    let mut deleted = 0;
    let mut has_failed = false;
    for file in garbage.into_iter().filter(|file| is_old(file.written)) {
        match directory.files.delete(&file.id).await {
            true => deleted += 1,
            false => has_failed = true,
        }
    }
    node.incidents().update(Incident::UploadDeletion, "", has_failed.then_some(""));

    directory.files.delete_incomplete(is_old).await?;
    Ok(deleted)
}
