//! The interface between [`Storage`](crate::Storage) and the backends.

use async_trait::async_trait;

use crate::concerns::{Answer, Command, Query};
use crate::error::StorageError;
use crate::reply::Reply;

/// A backend that makes changes and answers queries: memory, a disk, the replicas of a cluster, or PostgreSQL.
#[async_trait]
pub trait StorageBackend: Send + Sync {
    /// Makes a change. Changes are applied in the order in which the futures are first polled. In PostgreSQL this holds
    /// for changes that share an account or another scope of a lock.
    ///
    /// # Errors
    /// As [`Storage::run`](crate::Storage::run).
    async fn run(&self, command: Command) -> Result<Reply, StorageError>;

    /// As [`run`](Self::run), but may answer before the change is on disk.
    ///
    /// # Errors
    /// As [`Storage::run`](crate::Storage::run).
    async fn run_unflushed(&self, command: Command) -> Result<Reply, StorageError> {
        self.run(command).await
    }

    /// As [`run`](Self::run), but may wait for the next commit: see [`Storage::run_unhurried`](crate::Storage::run_unhurried).
    ///
    /// # Errors
    /// As [`Storage::run`](crate::Storage::run).
    async fn run_unhurried(&self, command: Command) -> Result<Reply, StorageError> {
        self.run(command).await
    }

    /// Answers a query.
    ///
    /// # Errors
    /// As [`Storage::ask`](crate::Storage::ask).
    async fn ask(&self, query: Query) -> Result<Answer, StorageError>;
}
