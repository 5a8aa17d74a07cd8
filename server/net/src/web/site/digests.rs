//! Remembers the digests of a site's files, from which their entity tags are made.
//!
//! A tag must depend only on the content, because each node has its own copy of a file, with its own times.

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use althing_engine::core::context::NodeContext;

use super::file::SiteFile;
use super::run_blocking;

/// Maximum number of files whose digests are remembered. Beyond it, all are forgotten, and computed again on demand.
const MAX_FILES: usize = 20_000;

/// The digest of one version of a file.
struct Digest {
    version: String,
    text: String,
}

/// Locked while its file is being read, so that concurrent requests do not read it again.
type Slot = Arc<tokio::sync::Mutex<Option<Digest>>>;

/// The digests of the files that a node has served, by their paths.
#[derive(Default)]
pub(super) struct Digests(Mutex<HashMap<PathBuf, Slot>>);

impl Digests {
    /// The digest of `file`. Only the first request for each version reads the file.
    pub(super) async fn of(&self, node: &NodeContext, file: &Arc<SiteFile>) -> io::Result<String> {
        let mut slot = self.slot(file.path()).lock_owned().await;
        if let Some(known) = slot.as_ref()
            && known.version == file.version
        {
            return Ok(known.text.clone());
        }

        // The thread holds the lock and stores the result, so that a client that disconnects wastes no work.
        let file = Arc::clone(file);
        run_blocking(node, move || {
            let text = file.digest()?;
            *slot = Some(Digest { version: file.version.clone(), text: text.clone() });
            Ok(text)
        })
        .await
    }

    fn slot(&self, path: PathBuf) -> Slot {
        let mut slots = self.0.lock();
        if slots.len() >= MAX_FILES && !slots.contains_key(&path) {
            slots.clear();
        }
        Arc::clone(slots.entry(path).or_default())
    }
}
