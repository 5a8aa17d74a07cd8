//! Periodic checks of a running node.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use althing_base::config::Backend;
use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_services::conditions::{self, Condition, Severity, Topic};
use althing_services::health::Health;
use althing_storage::FreeSpace;

use super::memory_limit;

/// How often the runtime reports that it is alive (`/livez`).
const LIVENESS_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between two reads of the memory limit, which can change while a pod runs.
const MEMORY_LIMIT_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between two checks of the free disk space. In this time, even a fast disk writes far less than the reserve.
const FREE_SPACE_INTERVAL: Duration = Duration::from_secs(1);

/// Reports that the runtime is alive, and updates the metrics that are too expensive to read at each scrape.
pub(super) async fn tick(health: Arc<Health>, context: Arc<NodeContext>) {
    let mut interval = tokio::time::interval(LIVENESS_INTERVAL);
    loop {
        interval.tick().await;
        health.tick();
        context.metrics.count_scanned_rows(althing_storage::take_scanned_rows());
        context.metrics.storage_queue(context.storage.engine.queued());
        if let Ok(bytes) = context.storage.engine.size_on_disk().await {
            context.metrics.storage_size(bytes);
        }
    }
}

/// Updates the metric of the memory limit. In a container, a FUSE file system may provide its files, so reading them can block.
pub(super) async fn watch_memory_limit(context: Arc<NodeContext>) {
    loop {
        if let Ok(limit) = tokio::task::spawn_blocking(|| memory_limit::read(Path::new("/"))).await {
            context.metrics.upkeep.memory_limit.set(i64::try_from(limit.unwrap_or(0)).unwrap_or(i64::MAX));
        }
        tokio::time::sleep(MEMORY_LIMIT_INTERVAL).await;
    }
}

/// Checks the free disk space, so that the store refuses new data if the disk is nearly full.
pub(super) async fn watch_free_space(context: Arc<NodeContext>) {
    let round = async || {
        if let Some(space) = context.storage.engine.free_space().await? {
            context.metrics.storage_free_space(space.free, space.is_low);
            conditions::set(&context, Topic::Disk, Vec::from_iter(disk_condition(&context, space)));
        }
        Ok(Next::Interval)
    };
    Job::new("disk_space", FREE_SPACE_INTERVAL, Scope::EveryNode).run(&context, round).await;
}

/// The health condition of a disk with less than twice the reserve free.
fn disk_condition(context: &NodeContext, space: FreeSpace) -> Option<Condition> {
    let config = context.config();
    let reserve = config.storage.reserve_bytes();
    let (severity, state) = match space.is_low {
        false if space.free >= reserve.saturating_mul(2) => return None,
        false => (Severity::Warning, "is running out of space"),
        true if config.storage.backend == Backend::Embedded && context.storage.engine.is_full() => {
            (Severity::Critical, "is nearly full, so new messages are being rejected")
        }
        // Other replicas or the database still accept new data.
        true => (Severity::Warning, "is nearly full"),
    };
    let name = &config.node.name;
    let free_mib = space.free >> 20;
    let reserve_mib = reserve >> 20;
    let summary =
        format!("The disk of {name} {state}: {free_mib} MiB are free, and the reserve is {reserve_mib} MiB.");
    let fix =
        "Enlarge the disk or delete other files on it, such as old backups. Never delete the store's files.";
    Some(Condition::new(Topic::Disk, severity, summary, fix).on(name))
}
