//! Logs what a member waits for between its start and its first lease.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::info;

use althing_cluster::cluster::{Cluster, MemberView};

/// Interval between two checks. A start that takes less logs nothing.
const PERIOD: Duration = Duration::from_secs(3);
/// Interval between two messages with the same reason.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_mins(1);

/// Returns when the node serves for the first time.
pub(crate) async fn log_waiting(cluster: Arc<Cluster>) {
    let mut logged: Option<(Instant, String)> = None;
    loop {
        tokio::time::sleep(PERIOD).await;
        let Some(awaited) = cluster.waiting_for() else { return };
        let members = cluster.members();
        // A node that is no member yet logs whom it asks.
        if members.is_empty() {
            continue;
        }
        let reason =
            [awaited].into_iter().chain(members.iter().filter_map(unreached)).collect::<Vec<_>>().join("; ");
        if logged
            .as_ref()
            .is_none_or(|(at, last_reason)| *last_reason != reason || at.elapsed() >= LOG_REPEAT_INTERVAL)
        {
            info!(reason, "this node is not serving clients yet: waiting for the cluster");
            logged = Some((Instant::now(), reason));
        }
    }
}

/// PURE: why there is no connection to a member. `None` if there is one, and for this node itself.
fn unreached(member: &MemberView) -> Option<String> {
    if member.lanes.iter().any(|lane| lane.version.is_some()) {
        return None;
    }
    let error = member.lanes.iter().find_map(|lane| lane.error.as_ref())?;
    Some(format!("{} is unreachable at {}: {error}", member.name, member.address))
}
