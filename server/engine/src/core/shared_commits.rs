//! Decides whether a write that a client can wait for shares the node's next commit, and ends that wait if it becomes urgent.
//!
//! Each commit costs every replica a flush and several wake-ups, however little it contains. So only a chat starts one immediately,
//! and the writes around it use [`Storage::run_unhurried`]: receipts, markers, the counts that `<r/>` asks for, acknowledgements of
//! pending messages, push results and login times.

use std::pin::pin;
use std::time::Duration;

use althing_base::runtime::rate_limit::{Limiter, Rate};
use althing_storage::Storage;

/// Writes up to this rate are committed immediately: a quiet node has no other commits to share, and CPU to spare.
const IMMEDIATE_RATE: Rate = Rate::per_second(1, Duration::from_secs(20));

/// The rate of a node's writes that may share a commit, although a client notices the delay.
#[derive(Debug, Default)]
pub(crate) struct DeferrableWrites(Limiter);

impl DeferrableWrites {
    /// Counts a write, and returns whether it gets a commit of its own.
    pub(crate) fn admit(&self) -> bool {
        self.0.admit("writes", IMMEDIATE_RATE)
    }
}

/// Waits for an unhurried `write`, and starts its commit if `urgent` completes first.
pub(crate) async fn hurry_when<T>(
    storage: &Storage,
    write: impl Future<Output = T>,
    urgent: impl Future,
) -> T {
    let mut write = pin!(write);
    let hurried = async {
        urgent.await;
        storage.hurry().await;
    };

    // The write is polled first, so that it is queued before the change that hurries it.
    tokio::select! {
        biased;
        written = &mut write => written,
        () = hurried => write.await,
    }
}
