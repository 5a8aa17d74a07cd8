//! Reads the rows that the record of changes (`record.rs`) names, on the store's threads.

use std::sync::Arc;

use bytes::Bytes;

use super::Embedded;
use super::record::OpenChanges;
use crate::StorageError;

/// The rows that have changed, all as of one moment. It keeps replaced tables on the disk, so it should be read promptly.
pub struct ChangeReader {
    store: Arc<Embedded>,
    changes: Arc<OpenChanges>,
}

impl ChangeReader {
    /// The next changes, encoded as in [`changes`](super::backup::changes); `None` after the last. A row may occur repeatedly.
    ///
    /// # Errors
    /// The store has failed, or has installed a snapshot.
    pub async fn next(&mut self) -> Result<Option<Bytes>, StorageError> {
        let changes = Arc::clone(&self.changes);
        self.store.on_reader_in_turn(move |_| changes.next()).await
    }
}

impl Embedded {
    /// Reads the rows that have changed since the [`BackupHead`](crate::BackupHead) got the revision `since`. `None` if this replica has not recorded all.
    ///
    /// # Errors
    /// The store has failed, or is installing a snapshot.
    pub async fn read_changes(self: Arc<Self>, since: u64) -> Result<Option<ChangeReader>, StorageError> {
        if self.is_restoring() {
            return Err(StorageError::Restoring);
        }
        self.failure().map_or(Ok(()), Err)?;
        let changes = self
            .on_writer(move |rows| rows.begin_changes(since).map_err(|fault| rows.explain(fault, "read")));
        let changes = changes.await?;
        Ok(changes.map(|changes| ChangeReader { store: self, changes }))
    }
}
