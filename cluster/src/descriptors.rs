//! Limits connections, so that the process always has free file descriptors.
//!
//! A process without a free file descriptor cannot open files, and its store fails for good. So connections leave
//! some file descriptors free.

use std::os::fd::AsRawFd;

use rustix::process::{Resource, getrlimit, setrlimit};

use crate::platform;

/// A kind of connection. Each kind leaves a different number of file descriptors free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Connection {
    /// From a client or a component.
    Client,
    /// From another node. Other hosts may reach this port too.
    Link,
}

impl Connection {
    /// Whether enough file descriptors are free to serve `socket`, which was just accepted. The kernel assigns the
    /// lowest free number, so all lower numbers are in use.
    pub fn admits(self, socket: &impl AsRawFd) -> bool {
        usize::try_from(socket.as_raw_fd()).is_ok_and(|number| number < self.end(limit()))
    }

    /// PURE: the lowest number that such a connection may not have.
    fn end(self, limit: usize) -> usize {
        limit.saturating_sub(match self {
            Connection::Client => reserve(limit),
            Connection::Link => reserve(limit) / 4,
        })
    }
}

/// The number of file descriptors that this process may have: its soft limit (`ulimit -n`).
pub fn limit() -> usize {
    getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

/// Raises the soft limit of this process, and of the processes that it starts, to the hard limit. Soft limits are low
/// for programs that use `select`.
///
/// # Errors
/// An error of the operating system.
pub fn raise_limit() -> std::io::Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = platform::highest_file_limit(limit);
    Ok(setrlimit(Resource::Nofile, limit)?)
}

/// Maximum number of client connections: the limit minus [`reserve`].
pub fn most_clients() -> usize {
    Connection::Client.end(limit())
}

/// PURE: the number of file descriptors that client connections leave free for the store, the logs, links between
/// nodes, metrics and administration.
pub fn reserve(limit: usize) -> usize {
    (limit / 4).clamp(64, 1_024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_more_than_links_and_both_leave_some() {
        for (limit, clients, links) in
            [(32, 0, 16), (256, 192, 240), (1_024, 768, 960), (1 << 20, 1_047_552, 1_048_320)]
        {
            assert_eq!(
                (Connection::Client.end(limit), Connection::Link.end(limit)),
                (clients, links),
                "{limit}"
            );
        }
    }
}
