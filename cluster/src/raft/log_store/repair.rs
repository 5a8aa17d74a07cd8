//! Survives damage in the old part of a log. Applied entries only serve other nodes, which can get a snapshot instead.

use std::io;
use std::path::PathBuf;

use openraft::RaftTypeConfig;
use openraft::entry::RaftEntry as _;
use openraft::storage::{
    RaftLogReader as _, RaftLogStorage as _, RaftSnapshotBuilder as _, RaftStateMachine,
};
use rustix::io::Errno;

use super::disk::gap;
use super::{LogOptions, LogStore, READ_BYTES, Shared};
use crate::blocking;
use crate::disk::Gate;

impl<C: RaftTypeConfig<Entry: Clone>> LogStore<C> {
    /// As [`LogStore::open`], but purges the entries that `machine` has applied if damage among them would keep the
    /// group from starting.
    ///
    /// # Errors
    /// As [`LogStore::open`].
    pub(crate) async fn open_repairing(
        dir: PathBuf,
        options: LogOptions,
        gate: Gate,
        machine: &mut impl RaftStateMachine<C>,
    ) -> io::Result<Self> {
        let (mut log, missing) = blocking::run(move || Self::open_with_gap(&dir, options, gate)).await??;
        let checked = match missing {
            Some(index) => Err(gap(&log.shared.dir, index)),
            None => log.find_leader_changes().await,
        };
        let Err(error) = checked else { return Ok(log) };

        let (applied, _) = machine.applied_state().await?;
        let is_repairable = log.shared.has_segments() && applied > log.shared.state.read().purged;
        let applied = match applied {
            Some(applied) if is_repairable => applied,
            _ => return Err(error),
        };

        // The node has acknowledged the later entries, so they must be intact.
        let mut next = applied.index + 1;
        while let Some(last) = log.shared.entries(next.., READ_BYTES).await?.last() {
            next = last.index() + 1;
        }

        // This flushes the rows.
        machine.get_snapshot_builder().await.build_snapshot().await?;
        log.shared.report_damage(&error);
        log.purge(applied).await?;
        Ok(log)
    }

    /// Reads the same old entries as openraft does when it starts.
    async fn find_leader_changes(&mut self) -> io::Result<()> {
        let first = self.shared.entries(.., 0).await?.first().map(|entry| entry.log_id());
        if let Some((first, last)) = first.zip(self.get_log_state().await?.last_log_id) {
            self.get_log_reader().await.get_key_log_ids(first..=last).await?;
        }
        Ok(())
    }
}

impl<C: RaftTypeConfig> Shared<C> {
    /// Records that the entry `index` cannot be read for a follower, so that compaction purges it. A shortage of file descriptors
    /// or memory is not damage, and the read is retried.
    ///
    /// # Errors
    /// Returns `error` if the group cannot continue without the entry.
    pub(super) fn mark_unreadable(&self, index: u64, error: io::Error) -> io::Result<()> {
        // This happens when the clients of a rebooting node reconnect, and must not cost that node the entries that it needs.
        if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM)) {
            return Ok(());
        }
        let has_segments = self.has_segments();
        let mut state = self.state.write();
        // If the entry is committed but not applied yet, the state machine's own read fails.
        let is_committed = state.committed.as_ref().is_some_and(|id| id.index >= index);
        if !(has_segments && state.tolerates_damage && is_committed) {
            return Err(error);
        }
        if state.unreadable < Some(index) {
            state.unreadable = Some(index);
            self.report_damage(&error);
        }
        Ok(())
    }

    fn report_damage(&self, error: &io::Error) {
        // The text of the error would advise wiping the node.
        tracing::warn!(
            path = %self.dir.display(),
            error = %error.kind(),
            "old raft log entries are unreadable and will be dropped: no data is lost, but check this node's disk"
        );
    }
}
