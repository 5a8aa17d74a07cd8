//! Lowers the priority of threads that must not delay Raft and leases.

use crate::platform;

/// Added to the nice value. Such a thread has a third of the weight of the others. With much less, it would hold shared locks for
/// long, and other programs of the machine would starve it.
const NICE_INCREMENT: i32 = 5;

/// Lowers the priority of the calling thread, and of the threads that it starts. Only Linux has a nice value for each thread.
pub fn lower() {
    // Relative to the main thread, because this one may have inherited the lower priority.
    if let Err(error) = platform::lower_thread_priority(NICE_INCREMENT) {
        tracing::debug!(%error, "cannot lower the thread priority");
    }
}
