//! The part of tokio's interface that `althing-cluster` uses, in simulated time and from a seed. The simulation imports this crate
//! under the name `tokio`. Channels, locks and the traits for I/O are the real ones, except for the order in [`watch`].
//!
//! A tokio runtime for each node, as in turmoil, would have to be advanced in fixed steps, and repeats a run only in a build with
//! unstable options. Here one queue of events serves all nodes, each node has its own clock, and the seed orders the tasks.

pub mod net;
pub mod raft;
pub mod task;
pub mod time;
pub mod watch;
pub mod world;

pub use task::spawn;
pub use tokio::select as real_select;
pub use tokio::{io, join};

/// Channels and locks.
pub mod sync {
    pub use tokio::sync::*;

    pub use crate::watch;
}

/// The handles of a process.
pub mod runtime {
    pub use crate::world::{Process as Handle, Process as Runtime};
}

/// Real files.
pub mod fs {
    /// Reads a file at once.
    ///
    /// # Errors
    /// An error of the file system.
    pub async fn read(path: impl AsRef<std::path::Path>) -> std::io::Result<Vec<u8>> {
        std::fs::read(path)
    }
}

/// Polls the branches in their order, because tokio's random order has no seed.
#[macro_export]
macro_rules! select {
    (biased; $($branches:tt)*) => { $crate::real_select! { biased; $($branches)* } };
    ($($branches:tt)*) => { $crate::real_select! { biased; $($branches)* } };
}
