//! Applies a lowered `upload.expiry_days` to existing files.
//!
//! Each record has the expiry time that was configured at the upload. The store also has the highest setting so far. While the
//! setting is below that, it limits the age of all files that expire. Releases without this record are not counted, so an upgrade
//! alone deletes nothing. Neither does the setting of a single node.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tracing::warn;

use althing_base::config::Upload as Settings;
use althing_cluster::task::ReadUploadExpiry;
use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_proto::time::Timestamp;
use althing_storage::{GetLongestUploadExpiry, RecordUploadExpiry, StorageError, Upload};

use super::{Uploads, remote};

/// Delay between two comparisons of the setting with the stored one.
const RECORD_INTERVAL: Duration = Duration::from_mins(1);
/// How long another node may take to report its setting.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// PURE: the setting as a number that can be compared. 0 means forever, and without the key no existing file is limited.
fn days(settings: &Settings) -> u32 {
    settings.expiry_days.filter(|days| *days > 0).unwrap_or(u32::MAX)
}

/// This node's setting. `u32::MAX` if files never expire.
pub fn expiry_days_here(node: &NodeContext) -> u32 {
    days(&node.config().upload)
}

/// Whether all running nodes confirm that they keep files no longer than this one. Their configuration files differ during a
/// rollout, and that of a new node may lack the key.
pub(super) async fn is_confirmed(node: &NodeContext) -> bool {
    let days = expiry_days_here(node);
    for (other, answer) in
        node.links.request_each(remote::others_up(node), &ReadUploadExpiry {}, ANSWER_TIMEOUT).await
    {
        if !matches!(answer, Ok(theirs) if theirs <= days) {
            warn!(
                member = node.links.name(other),
                "older uploaded files are not deleted yet, because a node keeps them longer or has not responded: set the \
                 same upload.expiry_days on all nodes"
            );
            return false;
        }
    }
    true
}

/// Whether the setting is below an earlier one.
pub(super) fn is_lowered(node: &NodeContext) -> bool {
    days(&node.config().upload) < node.state::<Uploads>().longest_expiry_days.load(Ordering::Relaxed)
}

/// When a file expires under the current setting. `None`: never.
pub(super) fn of_file(node: &NodeContext, file: &Upload) -> Option<Timestamp> {
    let limit = if is_lowered(node) { node.config().upload.expires(file.stored) } else { None };
    file.expires.map(|own| limit.map_or(own, |limit| own.min(limit)))
}

/// Stores the setting if it is the highest so far, and reads the highest one.
pub(super) async fn record_setting(node: &NodeContext) -> Result<(), StorageError> {
    let days = days(&node.config().upload);
    let longest = node.storage.ask(GetLongestUploadExpiry).await?;
    if days > longest {
        node.storage.run(RecordUploadExpiry { days }).await?;
    }
    node.state::<Uploads>().longest_expiry_days.store(longest.max(days), Ordering::Relaxed);
    Ok(())
}

/// Runs until it is dropped.
pub(super) async fn run(node: &Arc<NodeContext>) {
    let record = async || {
        record_setting(node).await?;
        Ok(Next::Interval)
    };
    Job::new("upload_expiry_setting", RECORD_INTERVAL, Scope::EveryNode).run(node, record).await;
}
