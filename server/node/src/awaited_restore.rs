//! Keeps clients away from a server with `restore.wait` until its backup is restored.
//!
//! The empty server would reject correct passwords, bounce messages from remote servers, and create accounts from an external
//! source, which the restore then refuses to replace. A closed connection only makes the peer retry.
//!
//! A waiting node reports ready, because Helm and Argo CD start the restore Job only after all pods are.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tracing::{debug, info};

use althing_admin::cached_tables::TABLES;
use althing_engine::core::context::NodeContext;
use althing_services::backup::awaited::{self, Stage};
use althing_services::health::Health;
use althing_storage::{StorageError, WasRestored};

use crate::background::TaskGroup;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Starts waiting, if the configuration asks for it.
pub(crate) fn start(context: &Arc<NodeContext>, health: &Health, tasks: &mut TaskGroup) {
    if !context.config().restore.wait {
        return;
    }
    awaited::set_stage(context, Stage::Unknown);
    let node = Arc::downgrade(context);
    // Otherwise a node that restarts long after the restore would get clients while it still closes their connections.
    health.add_condition("restore", move || match node.upgrade() {
        Some(node) if awaited::stage(&node) == Stage::Unknown => {
            Err("it is not known yet whether the backup has been restored".to_owned())
        }
        _ => Ok(()),
    });
    tasks.finite("awaited_restore", follow(Arc::clone(context)));
}

async fn follow(node: Arc<NodeContext>) {
    loop {
        match Box::pin(load_if_restored(&node)).await {
            Ok(true) => return awaited::set_stage(&node, Stage::Serving),
            Ok(false) | Err(StorageError::Restoring) => {
                if awaited::stage(&node) == Stage::Unknown {
                    info!("restore.wait is set: closing all connections until a backup is restored");
                }
                awaited::set_stage(&node, Stage::Waiting);
            }
            Err(error) => debug!(%error, "cannot check whether a backup has been restored"),
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether the restore has finished. If so, all cached tables are loaded, so that they apply to the first client.
async fn load_if_restored(node: &Arc<NodeContext>) -> Result<bool, StorageError> {
    if !node.storage.ask(WasRestored).await? {
        return Ok(false);
    }
    TABLES.reload(node).await?;
    Ok(true)
}
