//! The disk problems that the store's check of free space cannot see: a full upload disk, and a lack of inodes.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::statvfs;
use tokio::task::spawn_blocking;

use althing_base::config::Config;
use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};

use crate::conditions::{self, Condition, Severity, Topic};

const NAME: &str = "file_systems";
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A small file system needs only a tenth of its inodes free.
const MIN_FREE_INODES: u64 = 10_000;

/// Keeps the conditions up to date. It is separate from the store's check, because a network mount can hang. Never returns.
pub async fn run(node: Arc<NodeContext>) {
    let round = async || {
        let config = Arc::clone(&node.config());
        let compaction_bytes = node.storage.engine.compaction_bytes();
        let found = spawn_blocking(move || inspect(&config, compaction_bytes)).await?;
        conditions::set_part(&node, Topic::Disk, NAME, found);
        Ok(Next::Interval)
    };
    Job::new(NAME, CHECK_INTERVAL, Scope::EveryNode).run(&node, round).await;
}

/// Whether uploads are on another file system than the data directory. Blocks.
pub(crate) fn has_upload_disk(config: &Config) -> bool {
    let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    config.upload.enabled
        && config.upload.bucket_url.is_none()
        && device(&config.upload_directory()) != device(&config.node.data_dir)
}

/// Blocks. A directory that does not exist is skipped: a node may need neither of them.
fn inspect(config: &Config, compaction_bytes: u64) -> Vec<Condition> {
    let name = &config.node.name;
    let data = config.node.data_dir.as_path();
    let mut found = Vec::new();
    let mut add = |subject: &str, summary: String, fix: &str| {
        found.push(Condition::new(Topic::Disk, Severity::Warning, summary, fix).on(name).about(subject));
    };

    let upload_disk = if has_upload_disk(config) { statvfs(config.upload_directory()).ok() } else { None };
    if let Some(stat) = &upload_disk {
        // Uploads stop before they cross their limit, so the warning must come earlier.
        let reserve = config.storage.reserve_bytes();
        let limit = reserve.saturating_mul(2).saturating_add(compaction_bytes);
        let free = stat.f_bavail.saturating_mul(stat.f_frsize);
        if free < limit.saturating_add(reserve) {
            let free_mib = free >> 20;
            let limit_mib = limit >> 20;
            let summary = format!(
                "The upload disk of {name} is nearly full: {free_mib} MiB are free, and uploads must leave {limit_mib} MiB."
            );
            add("uploads", summary, "Enlarge the disk, or lower upload.expiry_days.");
        }
    }

    for (disk, stat) in [("data", statvfs(data).ok()), ("upload", upload_disk)] {
        // File systems without a limit report a total of 0.
        if let Some(stat) = stat
            && stat.f_favail < MIN_FREE_INODES.min(stat.f_files / 10)
        {
            let summary = format!(
                "The {disk} disk of {name} is running out of inodes: only {} more files can be created.",
                stat.f_favail
            );
            let fix = "Check `df -i`. Enlarge the disk or delete other files on it. Never delete the store's files.";
            add(&format!("{disk}_inodes"), summary, fix);
        }
    }
    found
}
