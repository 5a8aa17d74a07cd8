//! Makes sure that other servers learn of the end of each session that they see as available.
//!
//! Before available presence leaves for a new receiver, the session records the receiver in its row in the store. An ordinary
//! end sends the unavailable presence and deletes the row. The first node that is up withdraws rows whose session is lost: one
//! commit turns the row into unavailable presence in the outboxes. A successor with the same address withdraws the row itself,
//! before its own presence, which therefore arrives last.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tracing::warn;

use althing_base::metrics::Dropped;
use althing_cluster::task::CheckAnnouncement;
use althing_proto::jid::Jid;
use althing_proto::stanza::{PresenceType, Stanza};
use althing_storage::{
    Announcement, LISTED_ANNOUNCEMENTS, ListAnnouncements, RecordAnnouncement, StorageError,
    WithdrawAnnouncement,
};

use crate::core::context::NodeContext;
use crate::core::jobs::{Job, Next, Scope};
use crate::routing::servers::{self, sending};
use crate::session::handle::ServerEvent;

/// The time between two sweeps, unless a node is lost.
const SWEEP_INTERVAL: Duration = Duration::from_mins(1);

/// A session that ends removes its route before its row. The sweep leaves it this time.
const ENDING_GRACE: Duration = Duration::from_secs(1);

/// How many rows a sweep withdraws at a time.
const CONCURRENT_WITHDRAWALS: usize = 32;

/// How long presence and the end of a session wait for the store. The write continues afterwards.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Writes the row of one session, one change at a time.
#[derive(Debug, Default)]
pub(crate) struct RowWriter {
    /// The latest content that is not written yet.
    pending: Mutex<Option<RecordAnnouncement>>,
    turn: tokio::sync::Mutex<()>,
}

impl RowWriter {
    /// Replaces the receivers. The future is complete when they are stored; the caller need not wait for it.
    pub(crate) fn record(
        self: &Arc<Self>,
        node: &Arc<NodeContext>,
        session: Announcement,
        receivers: Vec<Jid>,
    ) -> impl Future<Output = ()> + Send + use<> {
        *self.pending.lock() = Some(RecordAnnouncement { session, receivers });
        let writer = Arc::clone(self);
        let node = Arc::clone(node);
        let written = tokio::spawn(node.begin_write().during(async move {
            let _turn = writer.turn.lock().await;
            let Some(change) = writer.pending.lock().take() else { return };
            let jid = change.session.jid.clone();
            if let Err(error) = write(&node, change).await {
                warn!(%jid, %error, "cannot store remote presence recipients: they may miss the logout");
            }
        }));
        async move { drop(timeout(WRITE_TIMEOUT, written).await) }
    }

    /// Withdraws a row after all earlier writes. After a failure the row stays for the sweep.
    pub(crate) async fn withdraw(&self, node: &Arc<NodeContext>, session: Announcement) {
        let withdrawn = async {
            let _turn = self.turn.lock().await;
            withdraw(node, session).await
        };
        if !matches!(timeout(WRITE_TIMEOUT, withdrawn).await, Ok(Ok(()))) {
            warn!("the store is not responding: remote contacts will see a session go offline late");
        }
    }

    /// Waits for the writes that have begun.
    pub(crate) async fn flush(&self) {
        drop(timeout(WRITE_TIMEOUT, self.turn.lock()).await);
    }
}

/// Writes a row, and withdraws those of earlier sessions with the same address.
async fn write(node: &Arc<NodeContext>, change: RecordAnnouncement) -> Result<(), StorageError> {
    let own = change.session.clone();
    if node.storage.run(change).await? {
        let all = node.storage.ask(ListAnnouncements { of: Some(own.jid), after: None }).await?;
        for earlier in all.into_iter().filter(|other| other.first_bind < own.first_bind) {
            withdraw(node, earlier).await?;
        }
    }
    Ok(())
}

/// Turns the row of a session into its unavailable presence.
async fn withdraw(node: &Arc<NodeContext>, session: Announcement) -> Result<(), StorageError> {
    let presence = Stanza::presence(PresenceType::Unavailable, session.jid.clone(), None);
    let xml = presence.to_standalone().into();
    let limits = sending::outbox_limits(node);
    for row in node.storage.run(WithdrawAnnouncement { session, xml, now: node.now(), limits }).await? {
        match row.number {
            Some(number) => sending::announce_stored(node, &row.pair, number),
            None => node.metrics.dropped(Dropped::Undeliverable),
        }
    }
    Ok(())
}

/// Sweeps while this node is the first that is up: at once, after each loss of a node, and at intervals. Never returns.
pub async fn run(node: Arc<NodeContext>) {
    Job::new("lost_presence", SWEEP_INTERVAL, Scope::OneNode).run(&node, async || sweep(&node).await).await;
}

async fn sweep(node: &Arc<NodeContext>) -> anyhow::Result<Next> {
    if !servers::is_active(node) {
        return Ok(Next::NotReady);
    }

    let mut after = None;
    let mut suspects = Vec::new();
    loop {
        let page = node.storage.ask(ListAnnouncements { of: None, after }).await?;
        after = if page.len() == LISTED_ANNOUNCEMENTS { page.last().cloned() } else { None };
        let is_live =
            |row: &Announcement| node.routes.locate(&row.jid).is_some_and(|route| route.index == row.bind);
        suspects.extend(page.into_iter().filter(|row| !is_live(row)));
        if after.is_none() {
            break;
        }
    }

    if suspects.is_empty() {
        return Ok(Next::Interval);
    }

    sleep(ENDING_GRACE).await;
    // A bind is committed before its row, so after the barrier a missing route means that the session has ended.
    node.routes.barrier().await?;
    let rows = stream::iter(suspects).map(Ok);
    rows.try_for_each_concurrent(CONCURRENT_WITHDRAWALS, |row| settle(node, row)).await?;
    Ok(Next::Interval)
}

/// Withdraws a row without a route. If another bind has the address, only its session knows whether it has moved or is new.
async fn settle(node: &Arc<NodeContext>, row: Announcement) -> Result<(), StorageError> {
    let Some(route) = node.routes.locate(&row.jid) else { return withdraw(node, row).await };
    if route.index != row.bind {
        let task = CheckAnnouncement { owner: route.index, first_bind: row.first_bind };
        if route.node == node.node_id {
            check(node, &task);
        } else {
            node.routing().overflow.send(node, route.node, task.into());
        }
    }
    Ok(())
}

/// Asks a session of this node to check a row with its address. If the session cannot, the next sweep asks again.
pub fn check(node: &NodeContext, task: &CheckAnnouncement) {
    if let Some(session) = node.sessions.get(task.owner) {
        let _ = session.notify_server_event(ServerEvent::Row { first_bind: task.first_bind });
    }
}
