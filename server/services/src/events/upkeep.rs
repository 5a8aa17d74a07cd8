//! Numbers new events and deletes old ones. The first node that is up does this for all. Two nodes at once would do no harm.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_proto::time::Timestamp;
use althing_storage::{ExpireEvents, FindNewEvents, NewEvents, NumberEvents, StorageError};

use super::undelivered;

/// The pause between two rounds while a kind is on. All events of this time share one commit.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);
/// The pause while all kinds are off.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a deletion that has left no old events.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two searches for undelivered messages.
const DELIVERY_CHECK_INTERVAL: Duration = Duration::from_millis(250);
const DAY_S: u64 = 24 * 3_600;

/// Runs until it is dropped.
pub async fn run(node: Arc<NodeContext>) {
    let has_watched = Cell::new(false);
    let mut next_expiry = Instant::now();
    let maintain = async || round(&node, &has_watched, &mut next_expiry).await;
    let check = async || check_deliveries(&node, has_watched.get()).await;
    // Only the node that maintains the log reports its size.
    let clear_size = async || {
        if !Scope::OneNode.includes(&node) {
            node.metrics.events.bytes.set(0);
        }
        Ok(Next::Interval)
    };
    tokio::join!(
        Job::new("event_log", ROUND_INTERVAL, Scope::OneNode).run(&node, maintain),
        Job::new("undelivered_events", DELIVERY_CHECK_INTERVAL, Scope::OneNode).run(&node, check),
        Job::new("event_log_size", IDLE_INTERVAL, Scope::EveryNode).run(&node, clear_size),
    );
}

async fn round(
    node: &NodeContext,
    has_watched: &Cell<bool>,
    next_expiry: &mut Instant,
) -> anyhow::Result<Next> {
    let NewEvents { keys, mut has_more, kinds, log } = node.storage.ask(FindNewEvents).await?;
    has_watched.set(!log.watched.is_empty());
    node.metrics.events.bytes.set(i64::try_from(log.main.bytes + log.audit.bytes).unwrap_or(i64::MAX));
    number(node, keys).await?;
    let expiry = expiry(node);
    if expiry.is_due(&log) && Instant::now() >= *next_expiry {
        match node.storage.run(expiry).await? {
            true => has_more = true,
            false => *next_expiry = Instant::now() + EXPIRY_INTERVAL,
        }
    }
    let pause = if kinds.is_empty() { IDLE_INTERVAL } else { ROUND_INTERVAL };
    Ok(Next::After(if has_more { Duration::ZERO } else { pause }))
}

async fn number(node: &NodeContext, keys: Vec<Bytes>) -> Result<(), StorageError> {
    if !keys.is_empty() {
        let now = node.now();
        let random = node.random().map_or(now.as_millis(), u64::from_be_bytes);
        // A recovery changes the upper half of the cluster's ID.
        let origin = (node.links.cluster().0 >> u64::BITS) as u64;
        let count = node.storage.run(NumberEvents { keys, now, random, origin }).await?;
        node.metrics.events.numbered.inc_by(count.into());
    }
    Ok(())
}

/// Numbers all events that were committed before the call.
///
/// # Errors
/// The store does not respond.
pub async fn flush(node: &NodeContext) -> Result<(), StorageError> {
    loop {
        let NewEvents { keys, has_more, .. } = node.storage.ask(FindNewEvents).await?;
        number(node, keys).await?;
        if !has_more {
            return Ok(());
        }
    }
}

fn expiry(node: &NodeContext) -> ExpireEvents {
    let config = node.config();
    ExpireEvents {
        before: seconds_before(node.expiry_time(), u64::from(config.events.retention_days) * DAY_S),
        audit_before: seconds_before(
            node.expiry_time(),
            u64::from(config.events.audit_retention_days) * DAY_S,
        ),
        max_bytes: config.events.max_bytes,
    }
}

fn seconds_before(time: Timestamp, seconds: u64) -> Timestamp {
    Timestamp::from_millis(time.as_millis().saturating_sub(seconds * 1_000))
}

async fn check_deliveries(node: &NodeContext, has_watched: bool) -> anyhow::Result<Next> {
    if !has_watched {
        return Ok(Next::After(IDLE_INTERVAL));
    }
    let before = seconds_before(node.now(), node.config().events.undelivered_after_s.into());
    let has_more = Box::pin(undelivered::check(node, before)).await?;
    Ok(if has_more { Next::After(Duration::ZERO) } else { Next::Interval })
}
