//! The old stores that rollbacks have set aside. They contain data that was deleted or erased since, so they expire as backups do.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use tokio::task::spawn_blocking;

use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_proto::time::Timestamp;
use althing_storage::{ListAccounts, StorageError};

/// The beginning of the names of these folders, in the data directory.
pub const PREFIX: &str = "before-rollback-";

/// How long such a folder is kept.
pub(crate) const LIFETIME_DAYS: u64 = 14;

/// The file in the folder that has its expiry time. Without it the folder stays, as those of earlier releases do.
const EXPIRY_FILE: &str = "expires";

const INTERVAL: Duration = Duration::from_mins(10);

/// Makes a folder that is set aside at `now` expire.
///
/// # Errors
/// An error of the file system.
pub fn set_expiry(folder: &Path, now: Timestamp) -> io::Result<()> {
    let expiry = now.after(Duration::from_hours(LIFETIME_DAYS * 24));
    fs::write(folder.join(EXPIRY_FILE), expiry.to_xep0082() + "\n")
}

/// Runs until it is dropped.
pub async fn run(node: Arc<NodeContext>) {
    let round = async || {
        // An empty store may have replaced a lost one, and then these folders have the only data that is left.
        if !has_accounts(&node).await? {
            return Ok(Next::Interval);
        }

        let dir = node.config().node.data_dir.clone();
        let now = node.expiry_time();
        spawn_blocking(move || delete_expired(&dir, now)).await??;
        Ok(Next::Interval)
    };
    Job::cleanup("rollback_copies", INTERVAL, Scope::EveryNode).run(&node, round).await;
}

async fn has_accounts(node: &NodeContext) -> Result<bool, StorageError> {
    for domain in node.config().xmpp.domains.clone() {
        if !node.storage.ask(ListAccounts::of(&domain, None, 1)).await?.rows.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn delete_expired(dir: &Path, now: Timestamp) -> io::Result<()> {
    // A server that keeps its data in memory may have no directory.
    if !dir.try_exists()? {
        return Ok(());
    }

    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if !entry.file_name().to_string_lossy().starts_with(PREFIX) {
            continue;
        }
        let text = fs::read_to_string(entry.path().join(EXPIRY_FILE)).unwrap_or_default();
        if Timestamp::from_xep0082(text.trim()).is_some_and(|expiry| expiry <= now) {
            fs::remove_dir_all(entry.path())?;
            tracing::info!(path = %entry.path().display(), "the store from before a rollback has expired, and was deleted");
        }
    }
    Ok(())
}
