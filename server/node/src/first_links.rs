//! Keeps a starting node unready until it has a link to every node that is up.
//!
//! Two pods that restart in quick succession both have new addresses, and DNS caches give each the other's old one. Their clients
//! could not reach each other until a cache entry expires, and a rollout would meanwhile stop the next pod.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use althing_engine::core::context::NodeContext;
use althing_services::health::Health;

/// Longer than Kubernetes caches a name. A lasting network fault must not keep the node out of service.
const MAX_WAIT: Duration = Duration::from_secs(45);

/// The wait happens once, so that a peer's failure never makes a serving node unready.
#[derive(Default)]
struct Wait {
    began: Option<Instant>,
    is_over: bool,
}

impl Wait {
    /// PURE: `missing` names the nodes that are up, but have no link.
    fn check(&mut self, missing: &[String], now: Instant) -> Result<(), String> {
        self.is_over |= missing.is_empty() || now >= *self.began.get_or_insert(now) + MAX_WAIT;
        if self.is_over { Ok(()) } else { Err(format!("waiting for a link to {}", missing.join(", "))) }
    }
}

/// Adds the readiness check, if the node advertises a host name.
pub(crate) fn require(context: &Arc<NodeContext>, health: &Health) {
    if context.config().cluster.advertise.as_ref().is_none_or(|address| address.parse::<SocketAddr>().is_ok())
    {
        return;
    }
    let (node, wait) = (Arc::downgrade(context), Mutex::new(Wait::default()));
    health.add_condition("links", move || {
        // Without a lease, the route table may be outdated, and another check fails.
        let Some(node) = node.upgrade().filter(|node| node.lease.holds()) else { return Ok(()) };
        let mut peers = node.nodes_up();
        peers.retain(|peer| *peer != node.node_id && !node.links.is_connected(*peer));
        let missing: Vec<_> = peers.into_iter().map(|peer| node.links.name(peer)).collect();
        wait.lock().check(&missing, Instant::now())
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_ends_permanently_with_the_last_link_or_the_timeout() {
        let (missing, start) = (["pod-4".to_owned()], Instant::now());
        for (still_missing, later) in [(&[][..], start), (&missing[..], start + MAX_WAIT)] {
            let mut wait = Wait::default();
            assert!(wait.check(&missing, start).unwrap_err().contains("pod-4"));
            assert_eq!(wait.check(still_missing, later), Ok(()));
            assert_eq!(wait.check(&missing, later), Ok(()));
        }
    }
}
