//! Remembers the protocol versions of the other nodes on disk.
//!
//! The store accepts a kind of change only if all nodes know it. Without this file, a node that starts while another one is down
//! would have to assume the oldest version for it, and would refuse all newer changes until it is back.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::blocking;
use crate::link::Links;
use crate::members::identity::replace;
use crate::node_id::NodeId;
use crate::wire;

const FILE: &str = "versions";

/// Interval between two checks for changed versions.
const INTERVAL: Duration = Duration::from_millis(500);

/// The versions that are stored in `dir`. A missing or damaged file only means that they are unknown. Blocks.
pub(crate) fn read(dir: &Path) -> BTreeMap<NodeId, u16> {
    let bytes = std::fs::read(dir.join(FILE)).unwrap_or_default();
    wire::decode(&bytes).unwrap_or_default()
}

/// Gives `links` the versions that are stored in `dir`, and stores each change. Never returns.
pub(crate) async fn remember(dir: PathBuf, links: Arc<Links>) {
    let path = dir.join(FILE);
    let mut stored = blocking::run(move || read(&dir)).await.unwrap_or_default();
    links.assume_versions(&stored);
    loop {
        crate::tick::wait(INTERVAL).await;
        let versions = links.versions();
        if versions == stored {
            continue;
        }
        let (path, Ok(bytes)) = (path.clone(), wire::encode(&versions)) else { continue };
        // After a failure, such as a full disk, the next round tries again.
        if let Ok(Ok(())) = blocking::run(move || replace(&path, &bytes)).await {
            stored = versions;
        }
    }
}
