//! `althing restore --rollback`: replaces the store of a stopped single server, and keeps the old one under a new name.
//!
//! The backup is restored beside the old store, which stays in use if that fails. Both are inside the data directory, because it may be a
//! mount point, and because the backups, uploaded files and certificates in it have to stay where they are.

use std::fs::File;
use std::path::PathBuf;

use anyhow::{Context, ensure};

use althing_admin::control::restore::supports_rollback;
use althing_base::config::Config;
use althing_base::runtime::clock;
use althing_cluster::durable::{create_private, remove_folder};
use althing_services::database::ensure_unused;
use althing_services::identity::ensure_alone;
use althing_services::rollback_copies;
use althing_storage::{StorageError, embedded};

use crate::cli::NodeOptions;
use crate::cli::node_user::as_node_user;

/// The folder of the new store until it is complete.
const STAGING_FOLDER: &str = "rollback.new";

/// A data directory that is being rolled back. No server can start in it.
pub(super) struct Rollback {
    pub(super) config: Config,
    _lock: File,
}

impl Rollback {
    /// Locks the data directory, if this server can be rolled back.
    pub(super) fn prepare(options: &NodeOptions) -> anyhow::Result<Self> {
        ensure!(
            options.is_local(),
            "--rollback runs on the server's own machine, without --server and --socket"
        );
        let config = Config::load(&options.config.path)?;
        ensure!(
            supports_rollback(&config),
            "--rollback needs a single server with the embedded store. Restore a cluster or a server with PostgreSQL into \
             an empty store instead (docs/operators/restore.md)"
        );

        let dir = &config.node.data_dir;
        ensure!(
            dir.is_dir(),
            "{} does not exist, so there is nothing to roll back: leave out --rollback",
            dir.display()
        );
        let lock = as_node_user(dir, || {
            let lock = embedded::lock_directory(dir).map_err(|error| match error {
                StorageError::Locked { .. } => anyhow::anyhow!(
                    "the server is running, or another command is using {}: stop it first",
                    dir.display()
                ),
                error => error.into(),
            })?;
            ensure_alone(dir)?;
            ensure_unused(dir)?;
            Ok(lock)
        })?;
        Ok(Rollback { config, _lock: lock })
    }

    /// Calls `restore` with the configuration of an empty store, and then puts that store in place. Returns the folder of the old one,
    /// unless there was none.
    pub(super) fn run(
        &self,
        restore: &mut (dyn FnMut(&Config) -> anyhow::Result<()> + Send),
    ) -> anyhow::Result<Option<PathBuf>> {
        let dir = &self.config.node.data_dir;
        let staging = dir.join(STAGING_FOLDER);
        let mut config = self.config.clone();
        config.upload.directory = Some(self.config.upload_directory());
        config.node.data_dir.clone_from(&staging);

        as_node_user(dir, || {
            let clear = || {
                remove_folder(&staging).with_context(|| format!("{} cannot be deleted", staging.display()))
            };
            clear()?;
            create_private(&staging).with_context(|| format!("{} cannot be created", staging.display()))?;
            if let Err(error) = restore(&config) {
                // If this fails too, the next rollback deletes the folder.
                let _ = clear();
                return Err(error.context("the server was not rolled back, and still has its data"));
            }

            let incomplete = "the rollback is incomplete: run the same command again";
            let old = self.set_store_aside().context(incomplete)?;
            embedded::move_store(&staging, dir).context(incomplete)?;
            clear()?;
            Ok(old)
        })
    }

    fn set_store_aside(&self) -> anyhow::Result<Option<PathBuf>> {
        let dir = &self.config.node.data_dir;
        if !embedded::exists(dir) {
            return Ok(None);
        }

        let name = format!("{}{}", rollback_copies::PREFIX, clock::now().to_basic());
        let mut folder = dir.join(&name);
        let mut number = 1;
        while folder.exists() {
            number += 1;
            folder = dir.join(format!("{name}-{number}"));
        }

        create_private(&folder).with_context(|| format!("{} cannot be created", folder.display()))?;
        rollback_copies::set_expiry(&folder, clock::now())?;
        embedded::move_store(dir, &folder)?;
        Ok(Some(folder))
    }
}
