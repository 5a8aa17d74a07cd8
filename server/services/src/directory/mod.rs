//! The synchronization with LDAP directories (`[sources.ldap.sync]`).
//!
//! The first node that is up makes the rounds. Requests for a round, its report and the administrators are in the store, where
//! each node reads them. Each step of a round can be repeated, so a round that is cut off needs no repair.
//!
//! | file          | content                                          |
//! |---------------|--------------------------------------------------|
//! | `round`       | the order of the steps, and their errors         |
//! | `accounts`    | joiners and leavers                              |
//! | `groups`      | the members of the directory's groups            |
//! | `memberships` | administrators, roster groups, members of rooms  |
//! | `profiles`    | names and photos                                 |
//! | `dn`          | the comparison of distinguished names            |
//!
//! [`unsynchronized`] checks the sessions of the sources that have no synchronization.

pub(crate) mod accounts;
mod dn;
mod groups;
pub(crate) mod memberships;
pub(crate) mod profiles;
mod round;
pub mod unsynchronized;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{sleep, timeout_at};
use tracing::{info, warn};

use althing_base::config::{LdapSource, LdapSync};
use althing_cluster::tick;
use althing_engine::core::cached_tables::CachedTable;
use althing_engine::core::context::NodeContext;
use althing_engine::core::directory_admins::DirectoryAdmins;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_engine::routing::bots;
use althing_proto::time::Timestamp;
use althing_storage::{
    ChangeDirectory, DirectoryChange, DirectoryState, GetDirectoryState, StorageError, SyncCounts,
};

use crate::conditions::{self, Condition, Severity, Topic};
pub use profiles::copy_name;
use round::Round;

/// Interval at which a node reads the state of the directories.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum delay after a round that has failed.
const RETRY_DELAY: Duration = Duration::from_mins(1);
/// Delay after a failure of the store, which may have lost the report of a round.
const STORE_RETRY_DELAY: Duration = Duration::from_secs(10);
/// How often a starting node checks whether it has read its plug-ins.
const BOTS_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The administrators that the directories name, and the results of their last rounds.
pub static ADMINS_TABLE: CachedTable =
    CachedTable::new("directory_admins", READ_INTERVAL, |node| Box::pin(load_states(node)));

/// Tells this node of a request that it has stored itself, before it would read it.
#[derive(Default)]
pub struct NewRequests(pub Notify);

/// Runs the rounds until it is dropped. It does not use the store unless a directory is synchronized.
pub async fn run(node: Arc<NodeContext>) {
    let synchronize = async || make_rounds(&node).await;
    Job::new("directory_sync", Duration::ZERO, Scope::OneNode).run(&node, synchronize).await;
}

/// Updates this node's copy of the administrators, the metric and the health conditions. They stay as they are if the store fails.
pub(crate) async fn read_states(node: &NodeContext) -> Result<(), StorageError> {
    ADMINS_TABLE.load_with(node, load_states(node)).await
}

async fn load_states(node: &NodeContext) -> Result<(), StorageError> {
    let config = Arc::clone(&node.config());
    let synchronized = Vec::from_iter(config.sources.synchronized());
    let mut admins = Vec::new();
    let mut failing = Vec::new();
    for (source, settings) in synchronized {
        let state = *node.storage.ask(GetDirectoryState { domain: source.domain.clone() }).await?;
        if let Some(error) = state.report.as_ref().and_then(|report| report.failure.as_ref()) {
            let summary = format!("The directory synchronization for {} is failing: {error}", source.domain);
            let fix = "See `althing directory status`, fix the cause, then run `althing directory sync`.";
            failing.push(
                Condition::new(Topic::Directory, Severity::Warning, summary, fix).about(&source.domain),
            );
        }
        if settings.admin_group.is_some() {
            admins.extend(state.admins);
        }
    }
    node.state::<DirectoryAdmins>().set(admins);
    node.metrics.sources.failed_syncs.set(i64::try_from(failing.len()).unwrap_or(i64::MAX));
    conditions::set(node, Topic::Directory, failing);
    Ok(())
}

/// Waits for the interval itself, because a request cuts it short.
async fn make_rounds(node: &Arc<NodeContext>) -> anyhow::Result<Next> {
    let _requested = timeout_at(tick::next(READ_INTERVAL), node.state::<NewRequests>().0.notified()).await;
    // A bot has no entry, and would be taken for a leaver.
    while !bots::are_known(node) {
        sleep(BOTS_CHECK_INTERVAL).await;
    }
    let config = Arc::clone(&node.config());
    let mut result = Ok(Next::Interval);
    for (source, settings) in config.sources.synchronized() {
        if let Err(error) = Box::pin(make_due_round(node, source, settings)).await {
            result = Err(anyhow::Error::new(error).context(source.domain.clone()));
            sleep(STORE_RETRY_DELAY).await;
        }
    }
    result
}

async fn make_due_round(
    node: &Arc<NodeContext>,
    source: &LdapSource,
    settings: &LdapSync,
) -> Result<(), StorageError> {
    let domain = source.domain.as_str();
    let state = node.storage.ask(GetDirectoryState { domain: domain.to_owned() }).await?;
    if !is_due(&state, Duration::from_secs(settings.interval_s), node.now()) {
        return Ok(());
    }
    let report = Round::new(node, source, settings, &state).run().await;
    let SyncCounts { joined, left, profiles, memberships, problems, .. } = report.counts;
    if let Some(error) = &report.failure {
        warn!(domain, error, "directory synchronization failed: accounts and groups may be outdated");
    } else if problems > 0 && state.report.as_ref().is_none_or(|last| last.problems != report.problems) {
        warn!(domain, "directory synchronization skipped some changes: run `althing directory status`");
    } else if joined + left + profiles + memberships > 0 {
        info!(domain, "directory synchronized");
    }
    let change = DirectoryChange::Report(Box::new(report));
    node.storage.run(ChangeDirectory { domain: domain.to_owned(), change }).await?;
    read_states(node).await
}

fn is_due(state: &DirectoryState, interval: Duration, now: Timestamp) -> bool {
    let Some(last) = &state.report else { return true };
    let delay = if last.failure.is_some() { interval.min(RETRY_DELAY) } else { interval };
    // A report from the future was written by a node with a wrong clock.
    state.requested > last.request || now.since(last.ended).max(last.ended.since(now)) >= delay
}
