//! Restores a backup into a running node.

use anyhow::bail;

use althing_engine::core::context::NodeContext;
use althing_services::backup::file::Head;
use althing_storage::format::{CURRENT, EARLIER};
use althing_storage::{BeginRestore, Engine, FinishRestore};

use super::moving::run;

/// Begins a restore if the backup fits this server.
pub(crate) async fn begin(node: &NodeContext, id: u64, head: &Head) -> anyhow::Result<bool> {
    if ![EARLIER, CURRENT].contains(&head.format) {
        bail!(
            "the backup has rows of format {}, made by release {}; this node reads formats {EARLIER} and {CURRENT}: restore it \
             with the release that made it",
            head.format,
            head.release
        );
    }
    if head.format > node.storage.engine.backup_format() {
        bail!(
            "the backup was made by release {}, but a member of this cluster runs an earlier release or has never started: \
             upgrade and start all members first",
            head.release
        );
    }
    let config = node.config();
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
    if matches!(node.storage.engine, Engine::Memory(_)) {
        node.storage.engine.backup_source()?;
    }
    run(node, BeginRestore { id }).await
}

/// Ends a restore.
pub(crate) async fn finish(node: &NodeContext, id: u64) -> anyhow::Result<bool> {
    let done = run(node, FinishRestore { id }).await?;
    tracing::info!("a backup was restored");
    if althing_services::domains::is_supported(node) {
        althing_services::domains::reload_everywhere(node).await;
    }
    althing_services::webhooks::reload_everywhere(node).await;
    Ok(done)
}
