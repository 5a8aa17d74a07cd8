//! `althing backup` without a file: requests the scheduled backup, and waits for its result.

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use serde_json::json;

use althing_admin::operations::server::{BackupStatus, GetBackups, ListedBackup, StartBackup};

use super::{Progress, note};
use crate::cli::NodeOptions;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the command waits while no backup is running.
const START_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn run_now(options: &NodeOptions) -> anyhow::Result<()> {
    let run = request(options).await?;
    if run.status != BackupStatus::Failed {
        note(format_args!(
            "written to {} by {}: {} MiB, verified",
            run.location,
            run.node,
            run.bytes.div_ceil(1 << 20)
        ));
    }
    if let Some(problem) = run.problem {
        bail!("{}: {problem}", run.node);
    }
    Ok(())
}

async fn request(options: &NodeOptions) -> anyhow::Result<ListedBackup> {
    let mut node = options.connect().await?;
    let request = node.run::<StartBackup>(json!({})).await?.request;
    let (mut progress, mut idle_since) = (Progress::default(), Instant::now());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        for run in node.run::<GetBackups>(json!({})).await?.runs {
            if run.status == BackupStatus::Running {
                idle_since = Instant::now();
                progress.report(|| format!("{} is writing to {}", run.node, run.location));
            } else if run.request >= Some(request) {
                return Ok(run);
            }
        }
        ensure!(
            idle_since.elapsed() < START_TIMEOUT,
            "no node has started the backup: set backup.destination on all nodes"
        );
    }
}
