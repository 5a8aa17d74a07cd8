//! `althing backup` without a file: requests the scheduled backup or a point of the continuous ones, and waits for its result.

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use serde_json::json;

use althing_admin::operations::server::{
    BackupStatus, GetBackups, ListDeletedBackups, ListedBackup, StartBackup,
};
use althing_admin::operations::values::Time;

use super::list::read_repository;
use super::{Progress, note};
use crate::cli::NodeOptions;
use crate::cli::console::Format;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the command waits while no backup is running.
const START_TIMEOUT: Duration = Duration::from_mins(1);

pub(super) fn run_now(options: &NodeOptions, format: Format) -> anyhow::Result<()> {
    let run = request(options)?;
    if run.status != BackupStatus::Failed {
        note(format_args!(
            "written to {} by {}: {} MiB, verified",
            run.location,
            run.node,
            run.bytes.div_ceil(1 << 20)
        ));
        // The backup has succeeded even if this detail cannot be read.
        if let Ok(Some(time)) = restorable_at(options) {
            note(format_args!("newest restorable point: {}", time.0.to_xep0082()));
        }
    }

    let deleted = deleted_by(options, &run);
    match &deleted {
        Ok(locations) => locations.iter().for_each(|location| note(format_args!("deleted {location}"))),
        Err(error) => {
            note(format_args!("only the server's log names the backups that were deleted: {error:#}"))
        }
    }

    if format.json {
        let fields = json!({
            "location": run.location, "accounts": run.accounts, "files": run.files, "bytes": run.bytes,
            "deleted": deleted.ok(), "problem": run.problem,
        });
        format.confirm(&fields, "")?;
    }
    if let Some(problem) = run.problem {
        bail!("{}: {problem}", run.node);
    }
    Ok(())
}

/// `None` unless the backups are continuous.
fn restorable_at(options: &NodeOptions) -> anyhow::Result<Option<Time>> {
    Ok(read_repository(&mut options.open()?, true)?.and_then(|repository| repository.restorable_at))
}

/// The locations of the backups that `run` has replaced.
fn deleted_by(options: &NodeOptions, run: &ListedBackup) -> anyhow::Result<Vec<String>> {
    let backups = options.open()?.run(&ListDeletedBackups::default())?.backups;
    Ok(backups.into_iter().filter(|old| Some(old.deleted) == run.ended).map(|old| old.location).collect())
}

fn request(options: &NodeOptions) -> anyhow::Result<ListedBackup> {
    let mut node = options.open()?;
    let request = node.run(&StartBackup {})?.request;
    let mut progress = Progress::default();
    let mut idle_since = Instant::now();
    loop {
        std::thread::sleep(POLL_INTERVAL);
        for run in node.run(&GetBackups {})?.runs {
            if run.status == BackupStatus::Running {
                idle_since = Instant::now();
                progress.report(|| format!("{} is writing to {}", run.node, run.location));
            } else if run.request >= Some(request) {
                return Ok(run);
            }
        }
        ensure!(
            idle_since.elapsed() < START_TIMEOUT,
            "no node has started the backup: check `althing health`, and that all nodes have the same backup.destination"
        );
    }
}
