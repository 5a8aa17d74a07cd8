//! Lets a learner acknowledge entries before it writes them. No quorum counts on a learner, and the leader resends them after a crash.
//!
//! Every other write first flushes the deferred entries. So the disk always has a prefix of the log, and the whole log is durable before the
//! node acknowledges the entry that makes it a voter. Until that entry is committed, each commit also needs a quorum of the former voters.

use std::sync::Arc;

use parking_lot::Mutex;

use super::writer::Committed;

/// Maximum number of deferred entries. Later entries wait while these are written, so the write must stay short.
pub(super) const MAX_DEFERRED_ENTRIES: usize = 200;
/// Maximum size of the deferred entries, in bytes.
const MAX_DEFERRED_BYTES: usize = 256 << 10;

/// Decides whether a log may defer entries. Clones share one state.
#[derive(Clone, Default)]
pub(crate) struct Deferral(Arc<Mutex<Indexes>>);

#[derive(Default)]
struct Indexes {
    /// An applied index at which this node had no vote.
    learner_at: Option<u64>,
    /// The members do not change in the log after this index.
    last_change: u64,
}

impl Deferral {
    /// Records an applied index at which this node had no vote; `None` disables deferral. An outdated report is harmless, because it
    /// counts only if the members have not changed since.
    pub(crate) fn set_learner_at(&self, applied: Option<u64>) {
        self.0.lock().learner_at = applied;
    }

    /// Records that the members may have changed at or before `index`.
    pub(super) fn suspend_through(&self, index: u64) {
        let mut indexes = self.0.lock();
        indexes.last_change = indexes.last_change.max(index);
    }

    pub(super) fn is_allowed(&self) -> bool {
        let indexes = self.0.lock();
        indexes.learner_at >= Some(indexes.last_change)
    }
}

/// The appends that are acknowledged but not written.
#[derive(Default)]
pub(super) struct DeferredAppends {
    pub(super) rows: Vec<(u64, Vec<u8>)>,
    /// The latest commit index that came with them.
    pub(super) committed: Option<Committed>,
}

impl DeferredAppends {
    pub(super) fn has_space_for(&self, rows: &[(u64, Vec<u8>)]) -> bool {
        let bytes: usize = self.rows.iter().chain(rows).map(|(_, entry)| entry.len()).sum();
        self.rows.len() + rows.len() <= MAX_DEFERRED_ENTRIES && bytes <= MAX_DEFERRED_BYTES
    }
}
