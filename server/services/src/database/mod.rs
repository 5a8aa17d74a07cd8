//! The PostgreSQL database of a node: whose it is, and when the node may use it.
//!
//! A database has one *owner*: a cluster, or a single server. Its rows name sessions of that owner, so all others wait until
//! `althing database take-over` has removed these names. No failure of the database ends a node.
//!
//! | file        | content                                                          |
//! |-------------|------------------------------------------------------------------|
//! | `claim`     | whether the node may claim an empty database                     |
//! | `fences`    | keeps lost nodes from writing                                    |
//! | `report`    | the state of the database, for `althing check`                   |
//! | `take_over` | `althing database take-over`                                     |
//! | `trouble`   | health conditions                                                |
//! | `watch`     | reacts to lost commits, and to the take-over by another server   |

mod claim;
mod fences;
pub mod report;
mod take_over;
mod trouble;
mod watch;

use std::fs::File;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::ensure;
use async_trait::async_trait;
use tokio::sync::Notify;
use tokio::sync::watch::Sender;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use althing_base::config::Config;
use althing_cluster::backoff::Backoff;
use althing_cluster::cluster::ExternalStore;
use althing_cluster::link::hello::ClusterId;
use althing_cluster::node_id::{Incarnation, NodeId};
use althing_storage::embedded;
use althing_storage::postgres::{DatabaseError, Identity, Postgres, PostgresOptions};

use super::identity::ensure_alone;
use claim::Claim;
pub use claim::MOVE;
pub use claim::ensure_unused;
pub use fences::Fences;

/// First and maximum delay between two attempts to use the database.
const RETRY_DELAYS: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
/// How long a node of a cluster waits without a warning for the founder to claim the database.
const QUIET_TIME: Duration = Duration::from_secs(20);

/// The file in the data directory with the last transaction of the node.
const POSITION_FILE: &str = "database-position";

/// The database of a node.
pub struct Database {
    engine: Arc<Postgres>,
    options: PostgresOptions,
    /// `storage.replicated_disk`.
    has_replicated_disk: bool,
    data_dir: PathBuf,
    node: NodeId,
    /// The ID under which this node owns a database. A node of a cluster knows it when it has found its cluster.
    owner: OnceLock<ClusterId>,
    /// Whether this process has used the database.
    was_used: AtomicBool,
    /// Why the last attempt to use the database has failed. `None` before the first one, and after a success.
    obstacle: Sender<Option<String>>,
    /// Starts the next attempt at once.
    retry: Notify,
    take_over: take_over::Running,
    /// Keeps other processes out of the data directory of a single server. In a cluster, the embedded store does.
    _lock: Option<File>,
}

impl std::fmt::Debug for Database {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Database").field(&self.name()).finish()
    }
}

/// The ID under which a single server owns a database.
fn single_owner(node: NodeId) -> ClusterId {
    ClusterId(node.get().into())
}

impl Database {
    /// Starts the engine for a single server. It connects in [`prepare_single`](Self::prepare_single).
    ///
    /// # Errors
    /// The data directory is in use or belongs to another store, or a file cannot be read.
    pub fn of_single(config: &Config, options: PostgresOptions, node: NodeId) -> anyhow::Result<Self> {
        let dir = &config.node.data_dir;
        ensure_alone(dir)?;
        let lock = embedded::lock_directory(dir)?;
        let claim = Claim::read(dir)?;
        ensure!(
            claim.is_some() || !embedded::exists(dir),
            "{} has an embedded store, but storage.backend is \"postgres\". {MOVE}",
            dir.display()
        );
        let database = Self::start(config, options, node, Some(lock))?;
        database.permit_claim(single_owner(node))?;
        Ok(database)
    }

    /// Starts the engine for a node of a cluster. `fresh` becomes the ID of the cluster if this node founds it; `None` if the
    /// node has a cluster.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub fn of_member(
        config: &Config,
        options: PostgresOptions,
        node: NodeId,
        fresh: Option<ClusterId>,
    ) -> anyhow::Result<Self> {
        let database = Self::start(config, options, node, None)?;
        fresh.map_or(Ok(()), |fresh| database.permit_claim(fresh))?;
        Ok(database)
    }

    fn start(
        config: &Config,
        options: PostgresOptions,
        node: NodeId,
        lock: Option<File>,
    ) -> anyhow::Result<Self> {
        let position_file = Some(config.node.data_dir.join(POSITION_FILE));
        let has_replicated_disk = config.storage.replicated_disk;
        let engine = Postgres::start(PostgresOptions { position_file, ..options.clone() })?;
        engine.set_replicated_disk(has_replicated_disk);
        Ok(Database {
            engine,
            options,
            has_replicated_disk,
            data_dir: config.node.data_dir.clone(),
            node,
            owner: OnceLock::new(),
            was_used: AtomicBool::new(false),
            obstacle: Sender::new(None),
            retry: Notify::new(),
            take_over: take_over::Running::default(),
            _lock: lock,
        })
    }

    fn permit_claim(&self, owner: ClusterId) -> anyhow::Result<()> {
        match Claim::read(&self.data_dir)? {
            Some(Claim::Used) => Ok(()),
            _ => Claim::Pending(owner).write(&self.data_dir),
        }
    }

    /// The engine.
    pub fn engine(&self) -> Arc<Postgres> {
        Arc::clone(&self.engine)
    }

    /// User, hosts and name of the database, without the password.
    pub fn name(&self) -> String {
        self.options.describe()
    }

    /// Why the node cannot use the database now; `None` if it can.
    pub fn problem(&self) -> Option<String> {
        let status = self.engine.status();
        let obstacle = self.obstacle.borrow().clone();
        obstacle.or_else(|| {
            let problem =
                || status.problem.as_ref().map_or("not connected yet".to_owned(), ToString::to_string);
            (!status.is_connected)
                .then(problem)
                .or_else(|| status.query_problem.as_ref().map(ToString::to_string))
        })
    }

    /// Returns when an attempt to use the database has failed.
    pub async fn has_obstacle(&self) {
        // This cannot fail, because `self` has the sender.
        let _ = self.obstacle.subscribe().wait_for(Option::is_some).await;
    }

    /// As [`ExternalStore::prepare`], for a single server. The engine shuts out its earlier processes by itself.
    pub async fn prepare_single(&self) {
        self.prepare(single_owner(self.node), Incarnation(1)).await;
    }

    /// Tries once to use the database of a single server, for a command.
    ///
    /// # Errors
    /// Why that is not possible.
    pub async fn connect_single(&self) -> anyhow::Result<()> {
        self.attempt(single_owner(self.node), Incarnation(1)).await
    }

    async fn attempt(&self, owner: ClusterId, incarnation: Incarnation) -> anyhow::Result<()> {
        self.owner.get_or_init(|| owner);
        let claim = self.read_claim().await?;
        let may_claim = claim == Some(Claim::Pending(owner));
        let identity = Identity { owner: owner.0, node: self.node, incarnation, may_claim };
        let mut attached = self.engine.attach(identity).await;
        let was_single = attached == Err(DatabaseError::Foreign { owner: single_owner(self.node).0 });
        if was_single {
            // That server has ended, because this process has its data directory.
            info!(cluster = %owner, "the cluster is taking over the database of this former single server");
            self.engine.take_over(owner.0).await?;
            attached = self.engine.attach(identity).await;
        }
        if attached == Err(DatabaseError::Fenced) {
            // This incarnation is over. The node gets no lease for it or gives that up, and goes on with the next one.
            return Ok(());
        }
        attached?;
        self.was_used.store(true, Ordering::Relaxed);
        if claim != Some(Claim::Used) {
            let dir = self.data_dir.clone();
            tokio::task::spawn_blocking(move || Claim::Used.write(&dir)).await??;
        }
        Ok(())
    }

    async fn read_claim(&self) -> anyhow::Result<Option<Claim>> {
        let dir = self.data_dir.clone();
        tokio::task::spawn_blocking(move || Claim::read(&dir)).await?
    }
}

#[async_trait]
impl ExternalStore for Database {
    async fn prepare(&self, cluster: ClusterId, incarnation: Incarnation) {
        let began = Instant::now();
        let mut backoff = RETRY_DELAYS;
        let mut logged = None;
        while let Err(error) = Box::pin(self.attempt(cluster, incarnation)).await {
            let reason = Some(format!("{error:#}"));
            // The engine logs its other errors.
            let is_due = error.downcast_ref::<DatabaseError>().is_none_or(|error| {
                error.is_of_owner() && (began.elapsed() >= QUIET_TIME || cluster == single_owner(self.node))
            });
            if is_due && logged != reason {
                warn!(
                    database = self.name(),
                    reason, "this node cannot use its database, so it is not serving clients; retrying"
                );
                logged.clone_from(&reason);
            }
            self.obstacle.send_replace(reason);
            // Both the timeout and the notification start an attempt.
            let _ = timeout(backoff.next_delay(), self.retry.notified()).await;
        }
        self.obstacle.send_replace(None);
        info!(database = self.name(), "this node is using its database");
    }

    fn waiting_for(&self) -> Option<String> {
        // Before the first attempt the node waits for the leader, and the database is not the cause.
        self.owner.get()?;
        self.problem().map(|problem| format!("the database: {problem}"))
    }
}
