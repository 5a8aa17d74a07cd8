//! Deletes the start of a log at once, so that each new member gets a snapshot.

use openraft::storage::RaftStateMachine;

use super::group::GroupHandle;
use super::types::Group;
use crate::members::GroupError;

impl<C: Group, M: RaftStateMachine<C>> GroupHandle<C, M> {
    /// Takes a snapshot and deletes the entries that it includes, unless the first entry is deleted already. The
    /// deletion is on disk when this returns.
    ///
    /// # Errors
    /// The reason why the group has stopped.
    pub(crate) async fn purge_start(&self) -> Result<(), GroupError> {
        let wait = self.raft.wait(None);
        let trigger = self.raft.trigger();
        // Entry 0 has the first members. Entry 1 is the first one of a leader.
        let applied = wait.metrics(|now| now.last_applied.as_ref().is_some_and(|id| id.index > 0), "applied");
        if applied.await.map_err(failed)?.purged.is_some() {
            return Ok(());
        }
        trigger.snapshot().await.map_err(failed)?;
        let taken = wait.metrics(|now| now.snapshot.is_some(), "snapshot").await;
        let last = taken.map_err(failed)?.snapshot.map_or(0, |id| id.index);
        trigger.purge_log(last).await.map_err(failed)?;
        wait.metrics(|now| now.purged.is_some(), "purged").await.map(drop).map_err(failed)
    }
}

fn failed(error: impl std::error::Error) -> GroupError {
    GroupError::Failed(error.to_string())
}
