//! Restores a backup into a running node.

use std::time::{Duration, Instant};

use anyhow::bail;

use althing_engine::core::context::NodeContext;
use althing_storage::format::{CURRENT, EARLIER};
use althing_storage::{BeginRestore, Change, Engine, FinishRestore, StorageError};

use super::protocol::Answer;
use crate::backup::file::Head;

/// How long a step is retried if the store does not accept it. This is shorter than the socket's timeout for a request.
const STEP_RETRY_TIMEOUT: Duration = Duration::from_secs(15);

/// Begins a restore if the backup fits this server.
pub(crate) async fn begin(node: &NodeContext, id: u64, head: &Head) -> anyhow::Result<Answer> {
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
            "the backup is of {}, which this node does not serve, and its accounts could not log in: set xmpp.domains on all \
             nodes",
            missing.join(", ")
        );
    }
    if matches!(node.storage.engine, Engine::Memory(_)) {
        node.storage.engine.backup_source()?;
    }
    step(node, BeginRestore { id }).await
}

/// Ends a restore.
pub(crate) async fn finish(node: &NodeContext, id: u64) -> anyhow::Result<Answer> {
    let done = step(node, FinishRestore { id }).await?;
    tracing::info!("a backup was restored");
    if crate::domains::is_supported(node) {
        crate::domains::reload_everywhere(node).await;
    }
    crate::webhooks::reload_everywhere(node).await;
    Ok(done)
}

/// Executes one step, and retries it if necessary. Each step can be repeated, even if its result is unknown.
pub(crate) async fn step(
    node: &NodeContext,
    step: impl Change<Outcome = bool> + Clone,
) -> anyhow::Result<Answer> {
    let began = Instant::now();
    loop {
        match node.storage.run(step.clone()).await {
            Ok(changed) => return Ok(Answer::Done { changed }),
            Err(StorageError::Busy | StorageError::Unavailable { .. } | StorageError::Unknown)
                if began.elapsed() < STEP_RETRY_TIMEOUT => {}
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
