//! Runs work that blocks, such as disk access, on the blocking threads of the runtime.

use std::io;

/// Runs `work` on a blocking thread and returns its result.
///
/// A runtime that shuts down cancels blocking work at once, but polls its tasks a little longer. openraft's tasks outlive
/// `Raft::shutdown`, and would report the cancellation as a disk error. So this never returns then, and the runtime drops the caller.
///
/// # Errors
/// `work` has panicked.
pub(crate) async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => Ok(result),
        Err(error) if error.is_cancelled() => std::future::pending().await,
        Err(error) => Err(io::Error::other(error)),
    }
}
