//! The steps in which a node stops, each with a timeout.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use althing_cluster::cluster::Cluster;
use althing_cluster::node_id::NodeId;
use althing_engine::core::context::NodeContext;
use althing_engine::routing::components::Ending;
use althing_engine::routing::failover;
use althing_engine::routing::rooms::backlog;
use althing_engine::routing::servers::incoming::IncomingStreams;
use althing_engine::session::handle::{EndReason, SessionHandle};
use althing_engine::session::transfer::handoff::Handoff;
use althing_net::relay::Relays;
use althing_proto::stream::error::StreamCondition;

/// A stopping node transfers its sessions in groups of this size, so the time for them grows with their number.
const SESSIONS_PER_GROUP: usize = 500;

/// The size of the groups if no other node can take sessions. Ending all at once would overflow the queues of logouts and of
/// records of streams, and take longer than one timeout.
pub(super) const SESSIONS_PER_ENDING_GROUP: usize = 2_000;

/// Timeout for ending a group of sessions.
const END_SESSIONS_TIMEOUT: Duration = Duration::from_secs(10);

/// The transfers of a group start within this time. The rest of [`END_SESSIONS_TIMEOUT`] is for ending the other sessions.
const HANDOFF_START_TIMEOUT: Duration = Duration::from_secs(5);

/// A drained node passes this number of connected sessions to each other node per [`DRAIN_STEP_INTERVAL`]. Each of their clients needs a TLS handshake and a
/// login there.
const SESSIONS_PER_DRAIN_STEP: usize = 25;
const DRAIN_STEP_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum number of such groups of sessions that are on their way. Slow nodes lower the pace this way.
const GROUPS_AT_ONCE: usize = 10;

/// The same for sessions without a connection. No login follows their transfer, so only this number limits their pace. Messages
/// share their commits, and wait longer if there are more.
const SLEEPING_GROUPS_AT_ONCE: usize = 3;

/// Timeout for closing the connections if the cluster has lost its majority.
const CLOSE_CONNECTIONS_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for the other nodes to accept the last tasks of this node.
const LAST_TASKS_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval between two checks whether the store has failed.
const STORE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for bouncing the messages that are held during a database failover. A sender that keeps writing uses all of it.
const BOUNCE_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits until the held messages are bounced, so that their senders get the errors before their streams close.
pub(super) async fn wait_for_bounces(context: &NodeContext) {
    if timeout(BOUNCE_TIMEOUT, failover::bounced(context)).await.is_err() {
        warn!("timed out bouncing held messages: senders without stream management may lose some");
    }
}

/// Returns the reason when the store has stopped writing. Only a new process can open it again.
pub(super) async fn store_failure(context: &NodeContext) -> String {
    loop {
        if let Some(failure) = context.storage.engine.failure() {
            return failure.to_string();
        }
        tokio::time::sleep(STORE_CHECK_INTERVAL).await;
    }
}

/// Transfers sessions with resumable streams to other nodes. Ends the other sessions and the components of this node with
/// `system-shutdown`.
pub(super) async fn end_sessions(context: &Arc<NodeContext>) {
    wait_for_bounces(context).await;
    context.state::<Relays>().close_clients(usize::MAX);
    // Those with a connection come first, because their users wait.
    let (mut sessions, sleeping) = context.sessions.connected_and_sleeping();
    sessions.extend(sleeping);
    let (in_time, components) = tokio::join!(
        hand_over_in_groups(context, &sessions),
        timeout(END_SESSIONS_TIMEOUT, end_components(context))
    );
    if !in_time || components.is_err() {
        warn!("timed out ending sessions at shutdown: some clients may be disconnected abruptly");
    }
}

/// Returns whether all sessions have moved or ended in time. If a group takes long and none of its sessions moves, all others
/// are one last group.
async fn hand_over_in_groups(context: &Arc<NodeContext>, mut sessions: &[Arc<SessionHandle>]) -> bool {
    let mut all_given = 0;
    let mut in_time = true;
    let mut is_stuck = false;
    let most = if count_receivers(context) == 0 { SESSIONS_PER_ENDING_GROUP } else { SESSIONS_PER_GROUP };
    while !sessions.is_empty() {
        let size = if is_stuck { sessions.len() } else { sessions.len().min(most) };
        let group = sessions.split_off(..size).unwrap_or_default();
        let began = Instant::now();
        let given = timeout(END_SESSIONS_TIMEOUT, hand_over(context, group)).await;
        in_time &= given.is_ok();
        let given = given.unwrap_or(0);
        is_stuck = given == 0 && began.elapsed() >= HANDOFF_START_TIMEOUT;
        all_given += given;
    }
    if all_given > 0 {
        info!(sessions = all_given, "sessions moved to other nodes, where their clients can resume them");
    }
    in_time
}

/// The number of nodes that can take sessions.
fn count_receivers(context: &NodeContext) -> usize {
    let stopping = context.routes.stopping_nodes();
    context.nodes_up().iter().filter(|node| **node != context.node_id && !stopping.contains(node)).count()
}

/// As [`end_sessions`] without the components, at a pace that the other nodes can take. The remaining sessions are served meanwhile.
pub(super) async fn hand_over_paced(context: &Arc<NodeContext>) {
    wait_for_bounces(context).await;
    let (connected, sleeping) = context.sessions.connected_and_sleeping();
    let size = SESSIONS_PER_DRAIN_STEP * count_receivers(context).max(1);
    let leave = |group| async move {
        // A session that takes longer is among those that `end_sessions` finds.
        let _ = timeout(END_SESSIONS_TIMEOUT, hand_over(context, group)).await;
    };
    let groups = stream::iter(connected.chunks(size)).then(async |group| {
        tokio::time::sleep(DRAIN_STEP_INTERVAL).await;
        group
    });
    groups.for_each_concurrent(GROUPS_AT_ONCE, leave).await;
    while context.state::<Relays>().close_clients(size) > 0 {
        tokio::time::sleep(DRAIN_STEP_INTERVAL).await;
    }
    stream::iter(sleeping.chunks(size)).for_each_concurrent(SLEEPING_GROUPS_AT_ONCE, leave).await;
}

/// Waits until the other stopping nodes have handed their sessions over, [`END_SESSIONS_TIMEOUT`] at most. They may have chosen this
/// node as the target before it had the permission to stop. It refuses such a session, which then moves on to another node; but if
/// this node is down while the route points to it, the session ends. Later transfers do not choose this node.
pub(super) async fn wait_for_other_transfers(context: &NodeContext) {
    let is_busy = || {
        let table = context.routes.table();
        let has_sessions = |node: &NodeId| *node != context.node_id && table.sessions_on(*node) > 0;
        table.stopping_nodes().iter().any(has_sessions)
            || table.sessions_on(context.node_id) > context.sessions.len()
    };
    let done = async {
        // Without a majority no session moves, and the timeout applies.
        let _ = context.routes.barrier().await;
        while is_busy() {
            tokio::time::sleep(DRAIN_STEP_INTERVAL).await;
        }
    };
    // A node with many sessions needs longer, but its transfers to this node are over by then.
    let _ = timeout(END_SESSIONS_TIMEOUT, done).await;
}

/// Transfers or ends these sessions. Returns the number of those that were transferred.
async fn hand_over(context: &Arc<NodeContext>, sessions: &[Arc<SessionHandle>]) -> usize {
    let giver = Handoff::new(context, HANDOFF_START_TIMEOUT);
    join_all(sessions.iter().map(|session| giver.give_or_end(session)))
        .await
        .into_iter()
        .map(usize::from)
        .sum()
}

/// Returns when the cluster has lost its majority, for example because all nodes stop. Never returns for a single server.
pub(super) async fn lost_majority(cluster: Option<&Cluster>) {
    match cluster {
        Some(cluster) => cluster.lost_majority().await,
        None => std::future::pending().await,
    }
}

/// Closes the connections of all sessions and does nothing else: without a majority, no other node can accept a session, and
/// nothing can be stored.
pub(super) async fn close_connections(context: &NodeContext) {
    context.lease.lose();
    let sessions = context.sessions.all();
    let ended = join_all(sessions.iter().map(|session| session.end(EndReason::LeaseLost)));
    // After the timeout, the node stops anyway.
    let _ = timeout(CLOSE_CONNECTIONS_TIMEOUT, ended).await;
}

/// Ends the streams of all components, and waits until the stanzas that they have not received are routed again.
async fn end_components(context: &Arc<NodeContext>) {
    // First, because the users of a detached component leave their rooms.
    if timeout(END_SESSIONS_TIMEOUT / 2, backlog::flush_all(context)).await.is_err() {
        warn!("timed out sending buffered stanzas to their rooms: some may be lost");
    }
    let components = context.components().all();
    for component in &components {
        component.end(Ending::Error(StreamCondition::SystemShutdown.into()));
    }
    futures_util::future::join_all(components.iter().map(|component| component.detached())).await;
}

/// Waits until all connections are closed, 2 s at most, so that clients receive the last stanzas and the stream error.
pub(super) async fn wait_for_sockets(context: &NodeContext) {
    let deadline = Instant::now() + Duration::from_secs(2);
    let servers = &context.state::<IncomingStreams>().connections;
    let open = || context.connections.open() + context.components().connections.open() + servers.open();
    while open() + context.state::<Relays>().open() > 0 && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Waits until the last messages are delivered and the background jobs of the modules are done, 2 s at most. They run on the
/// threads of the sessions, and may have stanzas for other users.
pub(super) async fn wait_for_background_jobs(context: &NodeContext) {
    let deadline = Instant::now() + Duration::from_secs(2);
    let busy = || {
        !context.routing().in_flight.is_empty()
            || context.modules.members().iter().any(|member| !member.queue.is_empty())
    };
    while busy() && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Waits until the other nodes have accepted the last tasks of this node. They refuse its tasks as soon as they know that it is
/// down.
pub(super) async fn wait_for_tasks(context: &NodeContext) {
    let taken = async {
        while !context.routing().overflow.is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        context.links.settled().await;
    };
    if tokio::time::timeout(LAST_TASKS_TIMEOUT, taken).await.is_err() {
        warn!("timed out notifying other nodes: their users may not see that sessions have ended");
    }
}
