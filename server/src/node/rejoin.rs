//! The return of a removed node with its old disk. It discards its logs and its copy of the store, and gets a new ID: with the old
//! one, it could vote in an old configuration. It keeps the cluster ID and the uploaded files.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

use anyhow::Context;
use tracing::warn;

use super::identity::{CLUSTER_DIRECTORY, Identity};
use crate::config::Config;
use crate::storage::embedded;

/// The file in [`CLUSTER_DIRECTORY`] that records the removal. It is deleted last, so a crash cannot leave half of the data.
const MARK: &str = "removed";
/// The logs in [`CLUSTER_DIRECTORY`].
const LOGS: [&str; 2] = ["routes", "store"];

/// Records that the cluster has confirmed the removal. The next start discards the data.
///
/// # Errors
/// The data directory cannot be written.
pub fn mark(data_dir: &Path) -> anyhow::Result<()> {
    let dir = data_dir.join(CLUSTER_DIRECTORY);
    let marked = File::create(dir.join(MARK)).and_then(|_| File::open(&dir)?.sync_all());
    marked.with_context(|| {
        format!("this node was removed from its cluster, and {} cannot be written", dir.display())
    })
}

/// Discards the data of a node whose removal is recorded. Does nothing for other nodes.
pub(super) fn discard_if_marked(config: &Config) -> anyhow::Result<()> {
    let dir = config.node.data_dir.join(CLUSTER_DIRECTORY);
    if !config.cluster.enabled || !dir.join(MARK).try_exists()? {
        return Ok(());
    }
    warn!(
        "this node was removed from its cluster: it discards its copy of the data, and joins as a new member"
    );
    let discard = || -> io::Result<()> {
        let stores = embedded::DIRECTORIES.map(|name| config.node.data_dir.join(name));
        for path in LOGS.map(|name| dir.join(name)).into_iter().chain(stores) {
            match fs::remove_dir_all(path) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        File::open(&dir)?.sync_all()
    };
    discard()
        .with_context(|| format!("the old data in {} cannot be deleted", config.node.data_dir.display()))?;
    Identity::renew(config)?;
    fs::remove_file(dir.join(MARK))?;
    Ok(File::open(&dir)?.sync_all()?)
}
