//! Operations on the store as a whole: its state, backups, and closing it.

use std::sync::Arc;

use althing_cluster::disk::SpaceLevel;
use althing_cluster::feature::Feature;
use althing_cluster::node_id::NodeId;
use althing_cluster::store_log::RowReader;

use crate::embedded::{ChangeReader, Embedded, Memory};
use crate::format::{LADDER, Step};
use crate::postgres::Postgres;
use crate::replicated::Replicated;
use crate::{FreeSpace, StorageError};

/// Where the rows of a store are.
#[derive(Clone)]
pub enum Engine {
    /// In memory.
    Memory(Arc<Memory>),
    /// On the disk of a single server.
    Embedded(Arc<Embedded>),
    /// On the replicas of a cluster.
    Replicated(Arc<Replicated>),
    /// In PostgreSQL.
    Postgres {
        /// The database.
        database: Arc<Postgres>,
        /// In a cluster: the Raft group of the store, which has no rows. It knows the version of the protocol between the nodes, and
        /// the nodes that keep copies of uploaded files.
        group: Option<Arc<Replicated>>,
    },
}

impl Engine {
    /// The rows on the disk of this node.
    fn local(&self) -> Option<&Arc<Embedded>> {
        match self {
            Engine::Memory(_) => None,
            Engine::Embedded(store) => Some(store),
            Engine::Replicated(_) | Engine::Postgres { .. } => self.group()?.local.as_ref(),
        }
    }

    /// The Raft group of the store, in a cluster.
    fn group(&self) -> Option<&Arc<Replicated>> {
        match self {
            Engine::Memory(_) | Engine::Embedded(_) => None,
            Engine::Replicated(store) => Some(store),
            Engine::Postgres { group, .. } => group.as_ref(),
        }
    }

    /// The database, if the rows are in PostgreSQL.
    pub fn postgres(&self) -> Option<&Arc<Postgres>> {
        if let Engine::Postgres { database, .. } = self { Some(database) } else { None }
    }

    /// See [`Storage::close`](crate::Storage::close).
    pub(crate) async fn close(&self) -> Result<(), StorageError> {
        match self {
            Engine::Memory(store) => store.close(),
            Engine::Embedded(_) | Engine::Replicated(_) => {}
            Engine::Postgres { database, .. } => database.close().await,
        }
        if let Some(group) = self.group() {
            group.close();
        }
        if let Some(local) = self.local() { local.close().await } else { Ok(()) }
    }

    /// The failure after which the store refuses all writes, if there was one. A node with such a store is not ready.
    pub fn failure(&self) -> Option<StorageError> {
        self.local()?.failure()
    }

    /// Number of writes that wait in the queue.
    pub fn queued(&self) -> usize {
        match self.postgres() {
            Some(database) => database.queued(),
            None => self.local().map_or(0, |local| local.queued()),
        }
    }

    /// Bytes on the disk of this node, or in the database.
    ///
    /// # Errors
    /// The same as for every read.
    pub async fn size_on_disk(&self) -> Result<u64, StorageError> {
        if let Some(database) = self.postgres() {
            return Ok(database.status().bytes);
        }
        let Some(local) = self.local() else { return Ok(0) };
        local.on_reader(|rows| rows.size_on_disk()).await
    }

    /// Reads the free space of the disk; `None` without a disk. While there is too little, new data is refused.
    ///
    /// # Errors
    /// [`StorageError::Io`] if the system does not answer.
    pub async fn free_space(&self) -> Result<Option<FreeSpace>, StorageError> {
        let Some(space) = self.local().map(|local| local.disk()) else { return Ok(None) };
        tokio::task::spawn_blocking(move || space.check()).await.map_err(|_| StorageError::Closed)?.map(Some)
    }

    /// The free bytes of the disk that compactions of the store can need. Other files have to leave them free.
    pub fn compaction_bytes(&self) -> u64 {
        self.local().map_or(0, |local| local.space.compaction_bytes())
    }

    /// The bytes of the store's Raft log on this node. The log shrinks when other data needs the space.
    pub fn log_bytes(&self) -> u64 {
        self.local().map_or(0, |local| local.space.log_bytes())
    }

    /// Whether new data is refused for lack of space. In a cluster, other replicas store it if only this node's disk is full.
    pub fn is_full(&self) -> bool {
        match self {
            Engine::Memory(_) => false,
            Engine::Embedded(store) => store.space.admit(SpaceLevel::Enough).is_err(),
            Engine::Replicated(store) => !store.log.has_space(),
            Engine::Postgres { database, .. } => database.is_full(),
        }
    }

    /// Whether all nodes support a feature, and so know its changes and queries. A single server supports all.
    pub fn supports(&self, feature: Feature) -> bool {
        self.has_version(feature.since())
    }

    /// Whether all nodes speak this version of the protocol between nodes. Prefer [`supports`](Self::supports).
    pub fn has_version(&self, version: u16) -> bool {
        self.group().is_none_or(|group| group.log.version() >= version)
    }

    /// Makes the releases before `step` refuse this store, unless it has reached that [format](crate::format) already. PostgreSQL's
    /// number is raised before the next change is written.
    ///
    /// # Errors
    /// The disk is nearly full, or the store has failed.
    pub async fn raise_format(&self, step: Step) -> Result<(), StorageError> {
        if let Some(database) = self.postgres() {
            database.raise_format(step);
        }
        if let Some(local) = self.local() { local.raise_format(step).await } else { Ok(()) }
    }

    /// The format of a backup that is made now, which is also the newest that can be restored: the highest that all nodes read.
    pub fn backup_format(&self) -> u32 {
        self.group().map_or(LADDER.last(), |group| LADDER.at(group.log.version())).embedded
    }

    /// The nodes with replicas, the leader first; `None` for a single server.
    pub fn replicas(&self) -> Option<Vec<NodeId>> {
        self.group().map(|group| group.log.replicas())
    }

    /// Whether a restore has begun and is not finished.
    pub fn is_restoring(&self) -> bool {
        match self.postgres() {
            Some(database) => database.status().is_restoring,
            None => self.backup_source().is_ok_and(|rows| rows.is_restoring()),
        }
    }

    /// The rows of this node, if they can be backed up and restored.
    ///
    /// # Errors
    /// [`StorageError::Backup`] with the reason why they cannot.
    pub fn backup_source(&self) -> Result<&Arc<Embedded>, StorageError> {
        let rows = match self {
            Engine::Memory(_) => {
                Err("storage.backend is \"memory\": its data is not persistent and cannot be backed up")
            }
            Engine::Embedded(store) => Ok(store),
            Engine::Postgres { .. } => Err("the rows are in PostgreSQL, not on this node"),
            Engine::Replicated(store) => store.replica().ok_or(
                "this node has no replica of the store: use a node that has one, see `althing cluster \
                 status`",
            ),
        };
        rows.map_err(|why| StorageError::Backup { why: why.to_owned() })
    }

    /// Reads all rows for a backup, with all changes that any node has answered so far. Changes continue meanwhile.
    ///
    /// # Errors
    /// [`StorageError::Backup`] if no backup can be made, for example because another one is being read.
    pub async fn read_rows(&self) -> Result<Box<dyn RowReader>, StorageError> {
        if let Some(database) = self.postgres() {
            return database.read_rows().await;
        }
        self.current_rows().await?.read_rows().await
    }

    /// Whether this node's rows come with a record of changes. PostgreSQL keeps none.
    pub fn records_changes(&self) -> bool {
        self.backup_source().is_ok()
    }

    /// See [`Embedded::read_changes`]. It includes all changes that any node has answered so far.
    ///
    /// # Errors
    /// This node has no current replica.
    pub async fn read_changes(&self, since: u64) -> Result<Option<ChangeReader>, StorageError> {
        self.current_rows().await?.read_changes(since).await
    }

    /// The rows of this node, once they have all changes that any node has answered so far.
    async fn current_rows(&self) -> Result<Arc<Embedded>, StorageError> {
        let rows = Arc::clone(self.backup_source()?);
        if let Engine::Replicated(store) = self {
            store
                .log
                .barrier()
                .await
                .map_err(|error| StorageError::Unavailable { why: error.to_string() })?;
        }
        Ok(rows)
    }
}
