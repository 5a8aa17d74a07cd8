//! Gives the work for clients a lower priority than the threads of the cluster and the store.
//!
//! A node that loses its lease disconnects its clients, and their logins are the most expensive work of the other nodes. With
//! equal priorities, these logins could cost the next node its lease.

use althing_base::config::Config;

/// The priority of the threads that work for clients and other servers.
#[derive(Debug, Clone, Copy)]
pub struct WorkPriority {
    is_lowered: bool,
}

impl WorkPriority {
    /// A single server has no lease to protect.
    pub fn of(config: &Config) -> Self {
        WorkPriority { is_lowered: config.cluster.enabled }
    }

    /// Gives this priority to the calling thread. Threads that it starts inherit it, such as those that hash passwords.
    pub fn apply(self) {
        if self.is_lowered {
            althing_cluster::priority::lower();
        }
    }
}
