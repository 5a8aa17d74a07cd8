//! The store of a single server that is not running, for the commands.

use anyhow::{Context, bail};

use althing_base::config::{Backend, Config};
use althing_cluster::durable::create_private;
use althing_cluster::node_id::NodeId;
use althing_node::offline::OfflineAdmin;
use althing_services::database::{Database, ensure_unused};
use althing_services::identity::{Identity, ensure_alone};
use althing_storage::{EmbeddedOptions, Storage, StorageError};

use super::node_user::as_node_user;

/// The accounts in a store that no node has open.
pub(super) struct Accounts {
    storage: Storage,
    /// The configuration with the domains that were added at run time.
    pub(super) config: Config,
    /// Answers the requests that a running node would get.
    pub(super) admin: OfflineAdmin,
    /// `None` unless the store is PostgreSQL.
    _database: Option<Database>,
}

impl Accounts {
    /// Opens the store of `config`.
    ///
    /// # Errors
    ///
    /// A running node has the store open, the store reports an error, or the database is away or belongs to another server.
    pub(super) async fn open(config: &Config) -> anyhow::Result<Self> {
        if config.storage.backend == Backend::Memory {
            bail!("storage.backend is \"memory\": its accounts exist only in the running node");
        }
        ensure_alone(&config.node.data_dir)?;

        let options =
            EmbeddedOptions { cache_bytes: config.storage.cache_bytes(), ..EmbeddedOptions::default() };
        let dir = &config.node.data_dir;
        // The threads of the store are started here, so all its files belong to that user.
        let opened = as_node_user(dir, || {
            let Some(postgres) = config.storage.postgres() else {
                ensure_unused(dir)?;
                return Ok((Storage::open_embedded(dir, options)?, None));
            };
            create_private(dir)
                .with_context(|| format!("node.data_dir: {} cannot be created", dir.display()))?;
            let node = NodeId::new(Identity::load_or_create(config)?.node_id);
            let database = Database::of_single(config, postgres, node)?;
            Ok((Storage::postgres(database.engine(), None), Some(database)))
        });
        let (storage, database) = opened.map_err(|error| match error.downcast_ref::<StorageError>() {
            Some(StorageError::Locked { .. }) => error.context(
                "a running node has the store open, but is not responding on its admin socket; stop it first",
            ),
            _ => error,
        })?;

        if let Some(database) = &database {
            let connected = Box::pin(database.connect_single()).await;
            connected.with_context(|| {
                format!("the node is not running, and {} cannot be used", database.name())
            })?;
        }

        let (stored, isolated) = match althing_services::domains::read(&storage).await {
            // An interrupted restore can be retried. The store rejects all other requests.
            Err(StorageError::Restoring) => Default::default(),
            read => read?,
        };
        let settings = match althing_services::domains::read_settings(&storage).await {
            Err(StorageError::Restoring) => Default::default(),
            read => read?,
        };
        let config =
            config.with_added(&stored).0.with_stored_isolation(isolated).with_stored_settings(settings);

        Ok(Accounts {
            admin: OfflineAdmin::new(&config, storage.clone())?,
            config,
            storage,
            _database: database,
        })
    }

    /// Writes all changes to the disk and closes the store.
    pub(super) async fn close(self) -> anyhow::Result<()> {
        Ok(self.storage.close().await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_in_use_is_refused_in_words() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::default();
        config.node.data_dir = dir.path().to_owned();
        actix_rt::System::new().block_on(async {
            let accounts = Accounts::open(&config).await.unwrap();
            let error = Accounts::open(&config).await.err().unwrap();
            assert!(error.to_string().contains("a running node has the store open"), "{error}");
            accounts.close().await.unwrap();
            Accounts::open(&config).await.unwrap().close().await.unwrap();
        });
    }
}
