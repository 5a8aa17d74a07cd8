//! Runs openraft in the simulated world.

use std::time::Duration;

use openraft::AsyncRuntime;
use openraft::impls::TokioRuntime;
use rand::SeedableRng as _;
use rand::rngs::Xoshiro256PlusPlus;

use crate::{task, time, world};

/// The runtime of both groups.
#[derive(Debug)]
pub struct RaftRuntime;

impl openraft::Instant for time::Instant {
    fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.checked_add(u64::try_from(duration.as_nanos()).ok()?).map(time::Instant)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        time::Instant::checked_sub(self, duration)
    }

    #[inline]
    fn now() -> Self {
        time::Instant::now()
    }
}

impl AsyncRuntime for RaftRuntime {
    type JoinError = task::JoinError;
    type JoinHandle<T: openraft::OptionalSend + 'static> = task::JoinHandle<T>;
    type Sleep = time::Sleep;
    type Instant = time::Instant;
    type TimeoutError = time::Elapsed;
    type Timeout<R, T: Future<Output = R> + openraft::OptionalSend> = time::Timeout<T>;
    type ThreadLocalRng = Xoshiro256PlusPlus;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: openraft::OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T: Future<Output: Send> + 'static>(future: T) -> Self::JoinHandle<T::Output> {
        task::spawn(future)
    }

    fn sleep(duration: Duration) -> time::Sleep {
        time::sleep(duration)
    }

    fn sleep_until(deadline: time::Instant) -> time::Sleep {
        time::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R>>(duration: Duration, future: F) -> time::Timeout<F> {
        time::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R>>(deadline: time::Instant, future: F) -> time::Timeout<F> {
        time::timeout_at(deadline, future)
    }

    fn is_panic(_: &task::JoinError) -> bool {
        false
    }

    fn thread_rng() -> Xoshiro256PlusPlus {
        Xoshiro256PlusPlus::seed_from_u64(world::random())
    }

    fn new(_: usize) -> Self {
        RaftRuntime
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, _: F) -> T {
        unreachable!("only the tests of openraft block on its runtime")
    }
}
