//! Holds back a starting node until it has a link to every node that is up.
//!
//! Two pods that restart in quick succession both have new addresses, and DNS caches give each the other's old one. A node that
//! is up gets rooms and jobs, which the other pod could not reach until a cache entry expires. So the node waits before it comes
//! up. Two nodes can come up at the same moment, so its readiness checks the links once more.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::lease::Lease;
use crate::link::Links;
use crate::raft::AppliedRoutes;
use crate::routes::NodeState;

/// Longer than Kubernetes caches a name. A lasting network fault must not keep the node out of service.
const MAX_WAIT: Duration = Duration::from_secs(45);
/// Interval between two checks of the links.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The wait of this process for its first links.
pub(crate) struct FirstLinks {
    links: Arc<Links>,
    table: AppliedRoutes,
    lease: Lease,
    wait: Mutex<Wait>,
}

impl FirstLinks {
    /// Begins the wait of a node that advertises `address`.
    pub(crate) fn new(address: &str, links: Arc<Links>, table: AppliedRoutes, lease: Lease) -> Self {
        FirstLinks { links, table, lease, wait: Mutex::new(Wait::new(address, Instant::now())) }
    }

    /// The missing links, as text for the operator; `None` if the node is not waiting for any.
    pub(crate) fn missing(&self) -> Option<String> {
        let is_serving = self.lease.holds();
        let nodes = self.table.nodes();
        let up = nodes.iter().filter(|(_, state)| matches!(state, NodeState::Up(_))).map(|(node, _)| *node);
        let unlinked = up.filter(|node| *node != self.links.node() && !self.links.is_connected(*node));
        let names: Vec<_> = unlinked.map(|node| self.links.name(node)).collect();
        self.wait.lock().check(&names, is_serving, Instant::now())
    }

    /// Returns when the node may come up. The route table must be current.
    pub(crate) async fn wait(&self) {
        // After a crash, the node may still count as up. It has its rooms then, and a wait would only delay them.
        let is_up = || matches!(self.table.node(self.links.node()), Some(NodeState::Up(_)));
        while !is_up() && self.missing().is_some() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

/// PURE: the wait happens once, so that a peer's failure never makes a serving node unready.
struct Wait {
    deadline: Instant,
    is_over: bool,
}

impl Wait {
    /// A node that advertises an IP address does not depend on DNS.
    fn new(address: &str, now: Instant) -> Self {
        Wait { deadline: now + MAX_WAIT, is_over: address.parse::<SocketAddr>().is_ok() }
    }

    /// `unlinked` names the nodes that are up, but have no link. Until this node is serving, the list may be outdated.
    fn check(&mut self, unlinked: &[String], is_serving: bool, now: Instant) -> Option<String> {
        self.is_over |= (is_serving && unlinked.is_empty()) || now >= self.deadline;
        (!self.is_over && !unlinked.is_empty()).then(|| format!("a link to {}", unlinked.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_ends_permanently_with_the_last_link_or_the_timeout() {
        let unlinked = ["pod-4".to_owned()];
        let start = Instant::now();
        for (still_unlinked, later) in [(&[][..], start), (&unlinked[..], start + MAX_WAIT)] {
            let mut wait = Wait::new("pod-3:5275", start);
            // The other node comes up at the same moment as this one.
            assert_eq!(wait.check(&[], false, start), None);
            assert_eq!(wait.check(&unlinked, true, start).unwrap(), "a link to pod-4");
            assert_eq!(wait.check(still_unlinked, true, later), None);
            assert_eq!(wait.check(&unlinked, true, later), None);
        }
    }

    #[test]
    fn a_node_with_an_ip_address_does_not_wait() {
        let now = Instant::now();
        assert_eq!(Wait::new("192.0.2.1:5275", now).check(&["b".to_owned()], false, now), None);
    }
}
