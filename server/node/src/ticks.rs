//! Periodic checks of a running node.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_services::health::Health;

use super::memory_limit;

/// How often the runtime reports that it is alive (`/livez`).
const LIVENESS_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between two checks of the free disk space. In this time, even a fast disk writes far less than the reserve.
const FREE_SPACE_INTERVAL: Duration = Duration::from_secs(1);

/// Reports that the runtime is alive, and updates the metrics that are too expensive to read at each scrape.
pub(super) async fn tick(health: Arc<Health>, context: Arc<NodeContext>) {
    let mut interval = tokio::time::interval(LIVENESS_INTERVAL);
    loop {
        interval.tick().await;
        health.tick();
        context.metrics.storage_queue(context.storage.engine.queued());
        // These files are in the memory of the kernel, so reading them does not block.
        let limit = memory_limit::read(Path::new("/")).unwrap_or(0);
        context.metrics.upkeep.memory_limit.set(i64::try_from(limit).unwrap_or(i64::MAX));
        if let Ok(bytes) = context.storage.engine.size_on_disk().await {
            context.metrics.storage_size(bytes);
        }
    }
}

/// Checks the free disk space, so that the store refuses new data if the disk is nearly full.
pub(super) async fn watch_free_space(context: Arc<NodeContext>) {
    let round = async || {
        if let Some(space) = context.storage.engine.free_space().await? {
            context.metrics.storage_free_space(space.free, space.is_low);
        }
        Ok(Next::Interval)
    };
    Job::new("disk_space", FREE_SPACE_INTERVAL, Scope::EveryNode).run(&context, round).await;
}
