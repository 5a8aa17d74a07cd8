//! A node whose disk lacks entries that it has acknowledged exits, if their leader still leads.

use std::time::Duration;

use simulated_cluster::node_id::NodeId;
use simulated_cluster::raft::GroupNumbers;
use tokio::time::sleep;

use crate::host::Host;

/// Without faults, a follower acknowledges an entry within this time.
const ACKNOWLEDGEMENT_TIME: Duration = Duration::from_millis(50);

/// The state of both groups on a node at the time of a copy of its disk.
pub(crate) struct Copied {
    node: NodeId,
    groups: Vec<GroupNumbers>,
}

/// The groups in which a copy lacks acknowledged entries, each with the term of their leader.
pub(crate) struct Forgotten {
    node: NodeId,
    terms: Vec<(usize, u64)>,
}

fn groups(host: &Host) -> Vec<GroupNumbers> {
    host.server().map(|server| server.cluster.groups()).unwrap_or_default()
}

impl Copied {
    pub(crate) fn of(host: &Host) -> Self {
        Copied { node: host.id.get(), groups: groups(host) }
    }

    /// Waits until the node has acknowledged its present entries.
    pub(crate) async fn forgotten(self, host: &Host) -> Forgotten {
        let pairs = self.groups.iter().zip(groups(host)).enumerate();
        let grown = pairs.filter(|(_, (copied, now))| {
            now.last_log > copied.last_log && !now.is_leader && now.voters.contains(&self.node)
        });
        let terms = grown.map(|(group, (_, now))| (group, now.term)).collect();
        sleep(ACKNOWLEDGEMENT_TIME).await;
        Forgotten { node: self.node, terms }
    }
}

impl Forgotten {
    /// For the time when the cluster is in order again.
    pub(crate) fn check(self, host: &Host) {
        let groups = groups(host);
        for (group, term) in self.terms.into_iter().filter(|_| host.id.get() == self.node) {
            let GroupNumbers { name, term: present, .. } = groups[group];
            require!(present > term, "{} has lost entries of {name}, and goes on", host.name);
        }
    }
}
