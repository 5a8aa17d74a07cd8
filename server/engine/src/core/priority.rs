//! Gives the work for clients a lower priority than the threads of the cluster and the store.
//!
//! A node that loses its lease disconnects its clients, and their logins are the most expensive work of the other nodes. With
//! equal priorities, these logins could cost the next node its lease.

use althing_base::config::Config;

/// Added to the nice value. Such a thread has a third of the weight of the others. With much less, it would hold shared locks for
/// long, and other programs of the machine would starve it.
const NICE_INCREMENT: i32 = 5;

/// The priority of the threads that work for clients and other servers.
#[derive(Debug, Clone, Copy)]
pub struct WorkPriority {
    is_lowered: bool,
}

impl WorkPriority {
    /// A single server has no lease to protect, and only Linux has a nice value for each thread.
    #[must_use]
    pub fn of(config: &Config) -> Self {
        WorkPriority { is_lowered: config.cluster.enabled && cfg!(target_os = "linux") }
    }

    /// Gives this priority to the calling thread. Threads that it starts inherit it, such as those that hash passwords.
    pub fn apply(self) {
        use rustix::process::{getpid, getpriority_process, setpriority_process};
        if !self.is_lowered {
            return;
        }
        // Relative to the main thread, because this one may have inherited the lower priority.
        let lowered = getpriority_process(Some(getpid()))
            .and_then(|nice| setpriority_process(None, nice + NICE_INCREMENT));
        if let Err(error) = lowered {
            tracing::debug!(%error, "the priority of a thread cannot be lowered");
        }
    }
}
