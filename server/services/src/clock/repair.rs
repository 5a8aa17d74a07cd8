//! Lowers the future times that a wrong clock has left in archives and the event log.
//!
//! The first node searches the archives once per process. Any node searches after its time has stepped back or was confirmed.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use althing_base::runtime::clock::time_at;
use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_storage::{
    ArchiveKind, FindFutureArchives, FindFutureEvents, FindFutureTail, LowerArchiveTail, LowerEventTimes,
    StorageError,
};

use super::timekeeper::Times;
use super::{keeper_of, update};

/// The interval at which the job checks whether a search is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A search that finds anything is repeated after this time. By then, all nodes have followed the correction.
const REPEAT_DELAY: Duration = Duration::from_mins(1);
/// The delay between two pages, and between two steps in one archive.
const STEP_DELAY: Duration = Duration::from_millis(20);

/// Runs until it is dropped.
pub async fn run(node: Arc<NodeContext>) {
    let mut searched = None::<u64>;
    let mut repeat_at = None::<Instant>;
    let mut last_times = None::<Times>;
    let round = async || {
        if !node.lease.holds() || node.storage.engine.is_restoring() {
            return Ok(Next::NotReady);
        }
        let keeper = keeper_of(&node);
        let Some(times) = keeper.settled() else { return Ok(Next::NotReady) };

        // After a jump forward, the times that were found may no longer be in the future.
        let has_jumped = last_times.replace(times).is_some_and(|last| times.has_jumped(last));
        let is_new =
            searched != Some(keeper.revision) && (keeper.revision > 0 || Scope::OneNode.includes(&node));
        if is_new || repeat_at.is_some_and(|at| has_jumped || Instant::now() >= at) {
            let is_found = Box::pin(search_archives(&node)).await? | Box::pin(lower_events(&node)).await?;
            update(&node, |state| state.has_future_times = is_found && !state.keeper.may_repair);
            searched = Some(keeper.revision);
            repeat_at = is_found.then(|| Instant::now() + REPEAT_DELAY);
        }
        Ok(Next::Interval)
    };
    Job::new("future_times", CHECK_INTERVAL, Scope::EveryNode).run(&node, round).await;
}

/// The time to lower to, if that is allowed. Each step asks again, because the clock may jump during a repair.
fn repair_time(node: &NodeContext) -> Option<Timestamp> {
    let keeper = keeper_of(node);
    keeper.may_repair.then(|| time_at(keeper.now()))
}

/// Returns whether any archive ended in the future, and lowers their times if that is allowed.
async fn search_archives(node: &NodeContext) -> Result<bool, StorageError> {
    let mut is_found = false;
    for kind in [ArchiveKind::Account, ArchiveKind::Room] {
        let mut after = None;
        loop {
            let page = node.storage.ask(FindFutureArchives { kind, after, now: node.now() }).await?;
            for owner in page.owners {
                if !lower_tail(node, kind, owner).await? {
                    return Ok(true);
                }
                is_found = true;
            }
            after = page.next;
            if after.is_none() {
                break;
            }
            sleep(STEP_DELAY).await;
        }
    }
    if is_found {
        tracing::info!("future times in archives were lowered to the corrected clock");
    }
    Ok(is_found)
}

/// Returns `false` if lowering is not allowed.
async fn lower_tail(node: &NodeContext, kind: ArchiveKind, owner: BareJid) -> Result<bool, StorageError> {
    while let Some(now) = repair_time(node) {
        let first = node.storage.ask(FindFutureTail { kind, owner: owner.clone(), now }).await?;
        if !node.storage.run(LowerArchiveTail { kind, owner: owner.clone(), first, now }).await? {
            return Ok(true);
        }
        sleep(STEP_DELAY).await;
    }
    Ok(false)
}

/// Returns whether it has lowered any. The search reads the whole log, so it runs only if lowering is allowed.
async fn lower_events(node: &NodeContext) -> Result<bool, StorageError> {
    let mut after = None;
    let mut is_found = false;
    while let Some(now) = repair_time(node) {
        let page = node.storage.ask(FindFutureEvents { after, now }).await?;
        if !page.chunks.is_empty() {
            node.storage.run(LowerEventTimes { chunks: page.chunks, now }).await?;
            is_found = true;
        }
        after = page.next;
        if after.is_none() {
            break;
        }
        sleep(STEP_DELAY).await;
    }
    Ok(is_found)
}
