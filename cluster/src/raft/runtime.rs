//! The runtime of openraft, with longer timeouts.
//!
//! openraft waits one heartbeat interval for the reply to a heartbeat, and half of `election_ms` for a vote. It has no settings for
//! that. With slower replies, as from nodes that are short of CPU, a group would neither keep a leader nor elect one. A late reply
//! is safe, since it counts from when its request was sent.

use std::time::Duration;

use openraft::{AsyncRuntime, OptionalSend};

/// Minimum time that a node has for a reply, which may need a flush. A broken connection is reported earlier.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(4);

#[cfg(not(feature = "simulated"))]
pub(super) type Runtime = LongTimeouts<openraft::impls::TokioRuntime>;
#[cfg(feature = "simulated")]
pub(super) type Runtime = LongTimeouts<tokio::raft::RaftRuntime>;

/// Differs from `R` only in [`AsyncRuntime::timeout`], which openraft uses for these replies.
#[derive(Debug)]
pub struct LongTimeouts<R>(R);

impl<R: AsyncRuntime> AsyncRuntime for LongTimeouts<R> {
    type JoinError = R::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = R::JoinHandle<T>;
    type Sleep = R::Sleep;
    type Instant = R::Instant;
    type TimeoutError = R::TimeoutError;
    type Timeout<T, F: Future<Output = T> + OptionalSend> = R::Timeout<T, F>;
    type ThreadLocalRng = R::ThreadLocalRng;
    type Mpsc = R::Mpsc;
    type Watch = R::Watch;
    type Oneshot = R::Oneshot;
    type Mutex<T: OptionalSend + 'static> = R::Mutex<T>;

    fn timeout<T, F: Future<Output = T> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<T, F> {
        R::timeout(duration.max(REPLY_TIMEOUT), future)
    }

    fn timeout_at<T, F: Future<Output = T> + OptionalSend>(
        deadline: R::Instant,
        future: F,
    ) -> Self::Timeout<T, F> {
        R::timeout_at(deadline, future)
    }

    fn spawn<F: Future<Output: OptionalSend> + OptionalSend + 'static>(
        future: F,
    ) -> Self::JoinHandle<F::Output> {
        R::spawn(crate::boxed::future(future))
    }

    fn sleep(duration: Duration) -> R::Sleep {
        R::sleep(duration)
    }

    fn sleep_until(deadline: R::Instant) -> R::Sleep {
        R::sleep_until(deadline)
    }

    fn is_panic(error: &R::JoinError) -> bool {
        R::is_panic(error)
    }

    fn thread_rng() -> R::ThreadLocalRng {
        R::thread_rng()
    }

    fn new(threads: usize) -> Self {
        LongTimeouts(R::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}
