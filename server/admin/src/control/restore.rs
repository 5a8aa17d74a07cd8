//! Restores a backup into a node.

use std::sync::Arc;

use anyhow::bail;

use althing_base::config::{Backend, Config};
use althing_cluster::boxed;
use althing_engine::core::context::NodeContext;
use althing_proto::time::Timestamp;
use althing_services::backup::file::Head;
use althing_services::backup::settings::missing_hosts;
use althing_services::backup::unused::find_use;
use althing_services::erasure;
use althing_storage::format::{LADDER, Step};
use althing_storage::{
    BeginRestore, DiscardUnusedAccounts, Engine, FinishRestore, PastRestore, RestoreRows, StorageError,
};

use super::moving::run;
use crate::cached_tables::TABLES;
use crate::operations::Operations;

/// The operation that returns how many bytes of rows a request should have. Like all steps of a restore, it is not in the API.
pub const GET_PART_BYTES: &str = "get_restore_part_bytes";

/// The operation that returns the node's settings as a backup records them, for a new backup or for a comparison with one.
pub const GET_SETTINGS: &str = "get_backup_settings";

/// The operation that returns whether the node permanently refuses the backup with this head. Errors on the admin socket have no type.
pub const IS_REFUSED: &str = "is_restore_refused";

/// The format of a backup that fits this release and this configuration.
///
/// # Errors
/// It does not fit. The error says what to change.
pub fn check_fit(head: &Head, config: &Config) -> anyhow::Result<Step> {
    let Some(step) = LADDER.find(head.format) else {
        bail!(
            "the backup has rows of format {}, made by release {}; this node reads formats {LADDER}: restore it \
             with the release that made it",
            head.format,
            head.release
        );
    };

    let missing: Vec<_> = head
        .domains
        .iter()
        .filter(|domain| !config.configured_domains().contains(domain))
        .map(String::as_str)
        .collect();
    if !missing.is_empty() {
        bail!(
            "the backup is for {}, which this node does not serve, so its accounts could not log in: set \
             xmpp.domains on all nodes",
            missing.join(", ")
        );
    }

    let entries = missing_hosts(&head.hosts, config);
    if !entries.is_empty() {
        bail!(
            "the backup has domain settings that this node lacks, so a restore could end an isolation, make rooms \
             unreachable or delete archived messages: add {} to xmpp.hosts on all nodes, and run `althing reload`",
            entries.join(", ")
        );
    }
    Ok(step)
}

/// Whether [`begin`] fails for a reason that a retry cannot fix.
pub(super) async fn is_refused(node: &NodeContext, head: &Head) -> bool {
    let is_unfit =
        check_fit(head, &node.config()).is_err() || matches!(node.storage.engine, Engine::Memory(_));
    is_unfit || matches!(find_use(node).await, Ok(Some(_)))
}

/// Begins a restore if the backup fits this server.
pub(crate) async fn begin(node: &NodeContext, id: u64, head: &Head) -> anyhow::Result<bool> {
    let config = node.config();
    let step = check_fit(head, &config)?;
    if head.format > node.storage.engine.backup_format() {
        bail!(
            "the backup was made by release {}, but a member of this cluster runs an earlier release or has never started: \
             upgrade and start all members first",
            head.release
        );
    }
    if matches!(node.storage.engine, Engine::Memory(_)) {
        node.storage.engine.backup_source()?;
    }

    let begun = run(node, BeginRestore { id }).await;
    if matches!(begun, Ok(true)) && is_running(node) {
        // The refused load makes each node notice the restore. Any table would do.
        althing_plugins::reload_everywhere(node).await;
    }
    match begun {
        Err(error) if matches!(error.downcast_ref::<StorageError>(), Some(StorageError::Backup { .. })) => {
            if let Some(reason) = find_use(node).await? {
                let reason = if supports_rollback(&config) {
                    format!("{reason} (to roll this server back, stop it and add --rollback)")
                } else {
                    reason
                };
                // The refusal suggests replacing the data directory, where `althing init` puts the backups.
                let folder = config.backup.destination.as_ref();
                if let Some(folder) = folder.filter(|path| path.starts_with(&config.node.data_dir)) {
                    bail!(
                        "{reason}: {error:#}. Move the backups in {} to a safe place first",
                        folder.display()
                    );
                }
                return Err(error.context(reason));
            }
            run(node, DiscardUnusedAccounts { id }).await?;
            tracing::info!("a restore is replacing the unused accounts of this server");
            Ok(false)
        }
        Ok(true) => {
            // A stopped server has not raised its format yet.
            node.storage.engine.raise_format(step).await?;
            record_restore(node, id, head).await?;
            Ok(true)
        }
        begun => begun,
    }
}

/// Whether `althing restore --rollback` can replace the store of this server.
pub fn supports_rollback(config: &Config) -> bool {
    !config.cluster.enabled && config.storage.backend == Backend::Embedded
}

/// Adds the time of this restore to its rows.
async fn record_restore(node: &NodeContext, id: u64, head: &Head) -> anyhow::Result<()> {
    if let Some(backup_time) = Timestamp::from_xep0082(&head.made) {
        let rows = PastRestore { time: node.now(), backup_time }.to_row().map_err(anyhow::Error::msg)?;
        run(node, RestoreRows { id, rows }).await?;
    }
    Ok(())
}

/// Ends a restore.
pub(crate) async fn finish(node: &Arc<NodeContext>, id: u64) -> anyhow::Result<bool> {
    let done = run(node, FinishRestore { id }).await?;
    tracing::info!("a backup was restored");
    if is_running(node) {
        TABLES.reload_everywhere(node).await;
        repeat_erasures(Arc::clone(node));
    }
    Ok(done)
}

/// An erasure can take longer than a request may. After a failure, the job `account_deletions` continues.
fn repeat_erasures(node: Arc<NodeContext>) {
    boxed::spawn(async move {
        if let Err(error) = erasure::repeat_pending(&node).await {
            tracing::warn!(%error, "cannot repeat the erasures after the restore; they will be retried");
        }
    });
}

/// A stopped server has no clients, and must not start plug-ins.
fn is_running(node: &NodeContext) -> bool {
    Operations::of(node).is_ok()
}
