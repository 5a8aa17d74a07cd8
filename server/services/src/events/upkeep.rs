//! Numbers new events and deletes old ones. The first node that is up does this for all. Two nodes at once would do no harm.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use althing_engine::core::context::NodeContext;
use althing_proto::time::Timestamp;
use althing_storage::{ExpireEvents, FindNewEvents, NewEvents, NumberEvents, StorageError};

use super::undelivered;
use crate::retention::is_responsible;

/// The pause between two rounds while a kind is on. All events of this time share one commit.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);
/// The pause while all kinds are off, on the other nodes, and after a failure.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a deletion that has left no old events.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two searches for undelivered messages.
const DELIVERY_CHECK_INTERVAL: Duration = Duration::from_millis(250);
const DAY_S: u64 = 24 * 3_600;

/// Runs until it is dropped.
pub async fn run(node: Arc<NodeContext>) {
    let has_watched = Cell::new(false);
    tokio::join!(maintain(&node, &has_watched), check_deliveries(&node, &has_watched));
}

async fn maintain(node: &NodeContext, has_watched: &Cell<bool>) {
    let (mut pause, mut next_expiry) = (IDLE_INTERVAL, Instant::now());
    loop {
        sleep(pause).await;
        pause = if is_responsible(node) && node.storage.has_events() {
            Box::pin(round(node, has_watched, &mut next_expiry)).await.unwrap_or_else(report)
        } else {
            has_watched.set(false);
            node.metrics.events.bytes.set(0);
            IDLE_INTERVAL
        };
    }
}

/// Returns the pause until the next round.
async fn round(
    node: &NodeContext,
    has_watched: &Cell<bool>,
    next_expiry: &mut Instant,
) -> Result<Duration, StorageError> {
    let NewEvents { keys, mut has_more, kinds, log } = node.storage.ask(FindNewEvents).await?;
    has_watched.set(!log.watched.is_empty());
    node.metrics.events.bytes.set(i64::try_from(log.main.bytes + log.audit.bytes).unwrap_or(i64::MAX));
    if !keys.is_empty() {
        let now = node.now();
        let random = node.random().map_or(now.as_millis(), u64::from_be_bytes);
        // A recovery changes the upper half of the cluster's ID.
        let origin = (node.links.cluster().0 >> u64::BITS) as u64;
        let count = node.storage.run(NumberEvents { keys, now, random, origin }).await?;
        node.metrics.events.numbered.inc_by(count.into());
    }
    let expiry = expiry(node);
    if expiry.is_due(&log) && Instant::now() >= *next_expiry {
        match node.storage.run(expiry).await? {
            true => has_more = true,
            false => *next_expiry = Instant::now() + EXPIRY_INTERVAL,
        }
    }
    let pause = if kinds.is_empty() { IDLE_INTERVAL } else { ROUND_INTERVAL };
    Ok(if has_more { Duration::ZERO } else { pause })
}

fn expiry(node: &NodeContext) -> ExpireEvents {
    let config = node.config();
    ExpireEvents {
        before: seconds_ago(node, u64::from(config.events.retention_days) * DAY_S),
        audit_before: seconds_ago(node, u64::from(config.events.audit_retention_days) * DAY_S),
        max_bytes: config.events.max_bytes,
    }
}

fn seconds_ago(node: &NodeContext, seconds: u64) -> Timestamp {
    Timestamp::from_millis(node.now().as_millis().saturating_sub(seconds * 1_000))
}

async fn check_deliveries(node: &NodeContext, has_watched: &Cell<bool>) {
    let mut pause = IDLE_INTERVAL;
    loop {
        sleep(pause).await;
        let before = seconds_ago(node, node.config().events.undelivered_after_s.into());
        pause = match has_watched.get() {
            true => match Box::pin(undelivered::check(node, before)).await {
                Ok(true) => Duration::ZERO,
                Ok(false) => DELIVERY_CHECK_INTERVAL,
                Err(error) => report(error),
            },
            false => IDLE_INTERVAL,
        };
    }
}

/// Logs a failure, and returns the pause after it.
fn report(error: StorageError) -> Duration {
    // The store reports its own absence.
    if error.is_transient() || error == StorageError::Closed {
        tracing::debug!(%error, "the event log waits for the store");
    } else {
        tracing::warn!(%error, "the event log does not advance: it will be tried again");
    }
    IDLE_INTERVAL
}
