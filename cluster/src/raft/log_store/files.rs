//! The handle through which compaction inspects and rotates the files of a log that a group has taken.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use openraft::RaftTypeConfig;
use tokio::sync::{mpsc, oneshot};

use super::writer::Job;
use super::{LogStore, Shared, gone};

/// A segment file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentSize {
    /// A purge through this entry deletes the file, unless it is the last one; 0 if no purge is needed.
    pub(crate) last: u64,
    /// Its disk space.
    pub(crate) bytes: u64,
}

/// The files of a log. This handle does not keep the log open.
pub(crate) struct LogFiles<C: RaftTypeConfig> {
    /// The directory of the group.
    pub(crate) dir: PathBuf,
    /// Whether the log had never had an entry when the handle was created.
    pub(crate) is_new: bool,
    shared: Weak<Shared<C>>,
    jobs: mpsc::WeakSender<Job<C>>,
}

impl<C: RaftTypeConfig> LogStore<C> {
    /// A handle whose owner must purge the entries that [`LogFiles::unreadable`] reports.
    pub(crate) fn files(&self) -> LogFiles<C> {
        let mut state = self.shared.state.write();
        state.tolerates_damage = true;
        LogFiles {
            dir: self.shared.dir.clone(),
            is_new: state.last.is_none(),
            shared: Arc::downgrade(&self.shared),
            jobs: self.jobs.downgrade(),
        }
    }
}

impl<C: RaftTypeConfig> LogFiles<C> {
    /// The segments, oldest first; none while the log is in a database. Needs no disk access.
    pub(crate) fn segments(&self) -> Vec<SegmentSize> {
        self.shared.upgrade().map(|shared| shared.disk.sizes()).unwrap_or_default()
    }

    /// The last committed entry that could not be read for a follower, until it is purged.
    pub(crate) fn unreadable(&self) -> Option<u64> {
        self.shared.upgrade()?.state.read().unreadable
    }

    /// Starts a new segment, unless the current one has no entries.
    ///
    /// # Errors
    /// The log is closed, or has failed.
    pub(crate) async fn rotate(&self) -> io::Result<()> {
        let (done, answer) = oneshot::channel();
        self.jobs.upgrade().ok_or_else(gone)?.send(Job::Rotate { done }).await.map_err(|_| gone())?;
        answer.await.map_err(|_| gone())?
    }
}
