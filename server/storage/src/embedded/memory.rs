//! A store in memory, for tests and for `storage.backend = "memory"`. The rows are lost with the value.

use async_trait::async_trait;
use parking_lot::{Mutex, RwLock};

use super::rows::Rows;
use super::writer;
use crate::{Answer, Command, Query, Reply, StorageBackend, StorageError};

/// Applies each command immediately, in the thread of the caller.
pub struct Memory {
    /// `None` after the store was closed.
    rows: RwLock<Option<Rows>>,
    /// Serializes the writes.
    writing: Mutex<()>,
}

impl Default for Memory {
    fn default() -> Self {
        Memory { rows: RwLock::new(Some(Rows::in_memory())), writing: Mutex::default() }
    }
}

#[async_trait]
impl StorageBackend for Memory {
    async fn run(&self, command: Command) -> Result<Reply, StorageError> {
        command.check()?;
        let rows = self.rows.read();
        let _writing = self.writing.lock();
        writer::apply_one(rows.as_ref().ok_or(StorageError::Closed)?, command)
    }

    async fn ask(&self, query: Query) -> Result<Answer, StorageError> {
        query.check()?;
        let rows = self.rows.read();
        let rows = rows.as_ref().ok_or(StorageError::Closed)?;
        query.read(rows).map_err(|fault| rows.explain(fault, "read"))
    }
}

impl Memory {
    /// All rows, sorted by key, for tests that compare stores.
    pub fn rows(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let rows = self.rows.read();
        // Reading from memory does not fail.
        let rows = rows.iter().flat_map(|rows| rows.tree().iter()).flatten();
        rows.map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
    }

    /// Drops the rows.
    pub(crate) fn close(&self) {
        drop(self.rows.write().take());
    }
}
