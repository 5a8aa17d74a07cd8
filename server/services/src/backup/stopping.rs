//! The last backups of a server whose jobs have ended: the point at a clean stop, and the backups that a drained node is asked for.
//!
//! The members of a cluster lose their quorum while they stop. So before a planned move, the operator drains all of them, and then
//! requests a backup.
//!
//! A stopping server cancels its writer together with its other jobs. If it has the only replica, a new writer takes over once
//! the sessions have ended, writes one piece and copies its files. It has 15 s, and never begins a base.
//!
//! Drained nodes still vote. Once no node is up, the store's leader runs a writer for each requested backup. Neither of these
//! writers expires chains.
//!
//! Drained nodes cannot fetch uploaded files from each other. A draining leader therefore hands the store over only to a node
//! that is still up, which leaves it with a replica that has served until the end.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use althing_engine::core::context::NodeContext;
use althing_storage::{BackupHistory, GetBackupHistory};

use super::repository::shipper::Duty;
use super::{continuous, schedule};

/// The time for the last point. It exceeds the time for which a point waits for its uploaded files.
const LAST_POINT_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval at which a drained node looks for requests.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Whether this node is to write a point when it stops, because no other replica will continue the chain.
pub fn needs_last_point(node: &NodeContext) -> bool {
    let is_only_replica = node.storage.engine.replicas().is_none_or(|replicas| replicas == [node.node_id]);
    is_only_replica && node.config().backup.continuous && continuous::is_writer(node)
}

/// Backs up the changes since the last piece, and logs the result. The sessions must have ended.
pub async fn write_last_point(node: Arc<NodeContext>) {
    if node.storage.engine.postgres().is_some() {
        info!("no last backup point is written: recent changes are only in the database");
        return;
    }

    match try_last_point(&node).await {
        Ok(0) => info!("the last backup point is written"),
        Ok(files) => warn!(files, "the last backup point lacks uploaded files"),
        Err(error) => {
            let error = format!("{error:#}");
            warn!(error, "the last backup point was not written: recent changes are only on this server");
        }
    }
}

/// Returns the number of uploaded files that the point lacks.
async fn try_last_point(node: &Arc<NodeContext>) -> anyhow::Result<u64> {
    node.storage.engine.backup_source()?;
    let began = node.now();
    let result = timeout(LAST_POINT_TIMEOUT, continuous::run_duty(node, Duty::LastPoint)).await;

    // The time can also run out after the point, while its files are being copied.
    let state = continuous::state(node).await?.unwrap_or_default();
    if state.restorable_at.is_some_and(|time| time >= began) && state.chain_began().is_some() {
        return Ok(state.pending_files);
    }

    result.context("the destination is slow or is not responding")??;
    bail!("{}", state.point_problem().unwrap_or("the first base is not complete"))
}

/// Makes the requested backups on a drained node, once no node is serving. Runs until it is dropped.
pub async fn answer_requests(node: Arc<NodeContext>) {
    let mut unsaved = BackupHistory::default();
    loop {
        sleep(POLL_INTERVAL).await;
        // This node is always in the list.
        let is_another_up = node.nodes_up().len() > 1;
        if node.config().backup.destination.is_none() || is_another_up || !continuous::is_writer(&node) {
            continue;
        }

        let is_requested = match node.storage.ask(GetBackupHistory).await {
            Ok(history) => continuous::has_open_request(&history),
            // This is normal while the other nodes stop. `althing backup` gets the same error.
            Err(error) => {
                debug!(%error, "cannot look for backup requests");
                continue;
            }
        };
        if (is_requested || !unsaved.runs.is_empty())
            && let Err(error) = Box::pin(make_backup(&node, &mut unsaved)).await
        {
            let error = format!("{error:#}");
            warn!(error, "cannot make the requested backup on this drained node");
        }
    }
}

async fn make_backup(node: &Arc<NodeContext>, unsaved: &mut BackupHistory) -> anyhow::Result<()> {
    if node.config().backup.continuous {
        unsaved.runs.clear();
        return continuous::run_duty(node, Duty::Request).await;
    }
    schedule::make_due_backup(node, unsaved).await.map(drop)
}
