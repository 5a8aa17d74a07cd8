//! Writes the events `account.presence`.
//!
//! Each node notes the accounts whose sessions have changed on it. Once an account is quiet, the node determines its status in the
//! whole cluster, and commits it if it is not the last reported one. Two nodes may do this at once, so a node checks again after
//! each commit: the last one to write has then seen the final status. The accounts of a lost node are found by a sweep.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use althing_cluster::node_id::NodeId;
use althing_cluster::routes::{BindIndex, Route};
use althing_cluster::task::DescribeSessions;
use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_engine::session::handle::SessionRegistry;
use althing_engine::session::overview::describe_here;
use althing_proto::jid::BareJid;
use althing_storage::{
    EventKind, GetEventSwitch, GetReportedPresence, ListReportedOnline, PresenceStatus, ReportPresence,
};

/// The pause between two rounds while the kind is on.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// The pause while it is off.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// An account is checked when its sessions have not changed for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
/// An account whose sessions keep changing is checked after this time.
const MAX_DELAY: Duration = Duration::from_secs(10);
/// How long another node has to describe its sessions.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const ACCOUNTS_PER_COMMIT: usize = 128;

/// Runs until it is dropped.
pub async fn run(node: Arc<NodeContext>) {
    let mut reporter = Reporter::default();
    let round = async || reporter.round(&node).await;
    Job::new("presence_events", ROUND_INTERVAL, Scope::EveryNode).run(&node, round).await;
}

/// When an account is to be checked.
struct Deadlines {
    quiet: Instant,
    latest: Instant,
}

/// The facts whose change needs a sweep.
#[derive(PartialEq)]
struct Membership {
    losses: u64,
    is_first: bool,
}

#[derive(Default)]
struct Reporter {
    pending: HashMap<BareJid, Deadlines>,
    /// The membership at the last complete sweep.
    swept: Option<Membership>,
}

impl Reporter {
    async fn round(&mut self, node: &NodeContext) -> anyhow::Result<Next> {
        if !node.lease.holds() {
            self.swept = None;
            return Ok(Next::NotReady);
        }

        let is_on = node.storage.ask(GetEventSwitch).await?.contains(EventKind::AccountPresence);
        let changed = node.sessions.take_changed(is_on);
        if !is_on {
            *self = Reporter::default();
            return Ok(Next::After(IDLE_INTERVAL));
        }

        let has_overflowed = changed.len() >= SessionRegistry::MAX_CHANGED;
        self.schedule(changed);
        let membership = Membership { losses: node.routes.losses(), is_first: Scope::OneNode.includes(node) };
        if has_overflowed || self.swept.as_ref() != Some(&membership) {
            // Without an earlier sweep, this node may have missed the end of its own sessions.
            let is_full = membership.is_first || has_overflowed || self.swept.is_none();
            self.swept = None;
            self.sweep(node, is_full).await?;
            self.swept = Some(membership);
        }

        let now = Instant::now();
        let due = self.pending.iter().filter(|(_, due)| due.quiet.min(due.latest) <= now);
        let due: Vec<BareJid> = due.map(|(user, _)| user.clone()).collect();
        for users in due.chunks(ACCOUNTS_PER_COMMIT) {
            if !self.report(node, users).await? {
                break;
            }
        }
        Ok(Next::Interval)
    }

    fn schedule(&mut self, users: impl IntoIterator<Item = BareJid>) {
        let now = Instant::now();
        let quiet = now + QUIET_PERIOD;
        let latest = now + MAX_DELAY;
        for user in users {
            self.pending.entry(user).or_insert(Deadlines { quiet, latest }).quiet = quiet;
        }
    }

    /// Schedules the accounts of this node's sessions and, if `is_full`, those that count as online but have no session.
    async fn sweep(&mut self, node: &NodeContext, is_full: bool) -> anyhow::Result<()> {
        self.schedule(node.sessions.filter_map(|session| Some(session.jid.to_bare())).await);
        if is_full {
            node.routes.barrier().await?;
        }
        let mut after = None;
        let mut has_more = is_full;
        while has_more {
            let page = node.storage.ask(ListReportedOnline { after }).await?;
            (after, has_more) = (page.rows.last().cloned(), page.more);
            self.schedule(page.rows.into_iter().filter(|user| node.routes.locate_account(user).is_empty()));
        }
        Ok(())
    }

    /// Commits the statuses that have changed. Returns `false` if a node has not responded, which would delay each further batch.
    async fn report(&mut self, node: &NodeContext, users: &[BareJid]) -> anyhow::Result<bool> {
        let reported = node.storage.ask(GetReportedPresence(users.to_vec())).await?;
        node.routes.barrier().await?;
        let routes: Vec<_> = users.iter().map(|user| node.routes.locate_account(user)).collect();
        let (sleeping, is_complete) = find_sleeping(node, &routes).await;

        // A change in the meantime may be the beginning of a resumption.
        let changed = node.sessions.take_changed(true);
        if changed.len() >= SessionRegistry::MAX_CHANGED {
            self.swept = None;
        }
        self.schedule(changed);

        let now = Instant::now();
        let mut changes = Vec::new();
        let mut again = Vec::new();
        for ((user, routes), reported) in users.iter().zip(&routes).zip(reported) {
            if self.pending.get(user).is_some_and(|due| due.quiet.min(due.latest) > now) {
                continue;
            }
            self.pending.remove(user);
            match status_of(routes, &sleeping) {
                Some(status) if status == reported => continue,
                Some(status) => changes.push((user.clone(), status)),
                None => {}
            }
            again.push(user.clone());
        }
        self.schedule(again);

        if !changes.is_empty() {
            node.storage.run(ReportPresence(changes)).await?;
        }
        Ok(is_complete)
    }
}

/// Whether each session that its node has described is sleeping, and whether all nodes have responded.
async fn find_sleeping(node: &NodeContext, routes: &[Vec<Route>]) -> (HashMap<BindIndex, bool>, bool) {
    let mut by_node: HashMap<NodeId, Vec<BindIndex>> = HashMap::new();
    for route in routes.iter().flatten() {
        by_node.entry(route.node).or_default().push(route.index);
    }
    let asked = by_node.into_iter().map(|(owner, sessions)| async move {
        if owner == node.node_id {
            return Some(describe_here(node, &sessions));
        }
        node.links.request(owner, DescribeSessions { sessions }, ANSWER_TIMEOUT).await.ok()
    });
    let answers = join_all(asked).await;
    let is_complete = answers.iter().all(Option::is_some);
    (answers.into_iter().flatten().flatten().map(|it| (it.owner, it.is_detached)).collect(), is_complete)
}

/// PURE: the status of an account. `None` if it depends on a session that is starting, moving, or on a silent node.
fn status_of(routes: &[Route], sleeping: &HashMap<BindIndex, bool>) -> Option<PresenceStatus> {
    if routes.is_empty() {
        Some(PresenceStatus::Offline)
    } else if routes.iter().any(|route| sleeping.get(&route.index) == Some(&false)) {
        Some(PresenceStatus::Connected)
    } else {
        routes.iter().all(|route| sleeping.contains_key(&route.index)).then_some(PresenceStatus::Sleeping)
    }
}
