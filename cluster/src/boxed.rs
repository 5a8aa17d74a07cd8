//! Boxes futures so that their code is compiled only once, at the price of one allocation.
//!
//! An optimized build compiles an `async fn` again in each crate that awaits it, and tokio's task machinery again for each type of
//! future. Crates do share the instances of a generic function that is `#[inline(never)]`, which `Box::pin` is not.

use futures_util::future::BoxFuture;
use tokio::task::JoinHandle;

/// Hides the type of a large future from the crates that await it.
#[inline(never)]
pub fn future<'a, F: Future + Send + 'a>(future: F) -> BoxFuture<'a, F::Output> {
    Box::pin(future)
}

/// As [`tokio::spawn`], for tasks that are not started for each stanza.
pub fn spawn<F: Future<Output: Send> + Send + 'static>(task: F) -> JoinHandle<F::Output> {
    tokio::spawn(future(task))
}
