//! Whether a server with `restore.wait` is still waiting for its backup.

use tokio::sync::watch;

use althing_engine::core::context::NodeContext;
use althing_engine::core::housekeeping;

use crate::conditions::{self, Condition, Severity, Topic};

/// The progress of the restore, as this node sees it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Stage {
    /// It has not read the store yet.
    Unknown,
    /// No restore has finished.
    Waiting,
    /// The restore has finished, or none is expected.
    #[default]
    Serving,
}

/// The [`Stage`] in the node's context.
#[derive(Default)]
pub(crate) struct SharedStage(watch::Sender<Stage>);

/// The current stage.
pub fn stage(node: &NodeContext) -> Stage {
    *node.state::<SharedStage>().0.borrow()
}

/// Sets the stage and its health condition. Housekeeping deletes nothing before [`Stage::Serving`].
pub fn set_stage(node: &NodeContext, stage: Stage) {
    // A running restore has its own condition.
    let is_idle = stage == Stage::Waiting && !node.storage.engine.is_restoring();
    let summary = "The server is waiting for a backup to be restored, and accepts no connections.";
    let fix = "Run `althing restore`, or check the log of the restore Job. To serve without the backup, remove \
               restore.wait (restore.from or restore.at in the chart) and restart.";
    let found = is_idle.then(|| Condition::new(Topic::Restore, Severity::Critical, summary, fix));
    conditions::set(node, Topic::Restore, Vec::from_iter(found));

    housekeeping::set_restore_awaited(node, stage != Stage::Serving);
    node.state::<SharedStage>().0.send_replace(stage);
}

/// Returns once the node may serve.
pub async fn serving(node: &NodeContext) {
    // The sender lives as long as the node.
    let _ = node.state::<SharedStage>().0.subscribe().wait_for(|stage| *stage == Stage::Serving).await;
}
