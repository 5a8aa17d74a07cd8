//! The threads that run connections and sessions. A new connection goes to the thread with the fewest connections.

use std::cell::RefCell;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use actix_rt::ArbiterHandle;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::task::AtomicWaker;
use futures_util::{FutureExt as _, StreamExt as _};

/// Number of connections that a thread may have accepted but not started to serve. At this limit, other threads are preferred, so
/// a blocked thread does not get all new connections.
pub const MAX_UNSERVED_CONNECTIONS: usize = 8;

/// The threads that run connections.
#[derive(Debug, Clone)]
pub struct Workers(Vec<Worker>);

#[derive(Debug, Clone)]
/// One of the threads.
pub struct Worker {
    /// Runs tasks on it.
    pub arbiter: ArbiterHandle,
    /// The number of its connections.
    pub carried: Arc<AtomicUsize>,
    /// The number of connections that it has not started to serve.
    pub on_their_way: Arc<AtomicUsize>,
}

/// Increments a counter until it is dropped.
#[derive(Debug)]
pub struct CountGuard(Arc<AtomicUsize>);

impl CountGuard {
    /// Adds one to `count` until the guard is dropped.
    pub fn of(count: &Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        CountGuard(Arc::clone(count))
    }
}

impl Drop for CountGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Workers {
    /// Distributes connections over these threads.
    pub fn new(arbiters: impl IntoIterator<Item = ArbiterHandle>) -> Self {
        let worker = |arbiter| Worker { arbiter, carried: Arc::default(), on_their_way: Arc::default() };
        Workers(arbiters.into_iter().map(worker).collect())
    }

    /// Runs a function on the thread with the fewest connections. Returns `false` if this is not possible.
    pub fn spawn(&self, run: impl FnOnce() + Send + 'static) -> bool {
        self.least_loaded().is_some_and(|worker| worker.arbiter.spawn_fn(run))
    }

    /// As [`spawn`](Self::spawn), on the thread that `key` selects. For lasting work that does not count as a connection.
    pub fn spawn_by_key(&self, key: usize, run: impl FnOnce() + Send + 'static) -> bool {
        self.0.get(key % self.0.len().max(1)).is_some_and(|worker| worker.arbiter.spawn_fn(run))
    }

    /// The thread for the next connection.
    pub fn least_loaded(&self) -> Option<&Worker> {
        let counts = |worker: &Worker| {
            let of = |count: &AtomicUsize| count.load(Ordering::Relaxed);
            (of(&worker.carried), of(&worker.on_their_way))
        };
        self.0.iter().min_by_key(|worker| preference(counts(worker)))
    }
}

/// Runs a future on the current arbiter, in one task with all other futures of this function.
///
/// One commit completes many messages. In one task, all of them reach their sessions before a session writes to its socket. With
/// a task for each, nearly every message would cost a system call.
pub fn spawn_batched(future: impl Future<Output = ()> + 'static) {
    let batch = BATCH.with_borrow(Weak::upgrade).unwrap_or_else(Batch::start);
    batch.queued.borrow_mut().push(Box::pin(future));
    batch.task.wake();
}

thread_local! {
    static BATCH: RefCell<Weak<Batch>> = const { RefCell::new(Weak::new()) };
}

/// The new futures for the task of [`spawn_batched`].
#[derive(Default)]
struct Batch {
    queued: RefCell<Vec<LocalBoxFuture<'static, ()>>>,
    task: AtomicWaker,
}

impl Batch {
    /// Starts the task of this thread. It ends with the arbiter.
    fn start() -> Rc<Batch> {
        let batch = Rc::new(Batch::default());
        BATCH.set(Rc::downgrade(&batch));
        let own = Rc::clone(&batch);
        let mut running = FuturesUnordered::new();
        actix_rt::spawn(poll_fn(move |cx| {
            own.task.register(cx.waker());
            // A panic ends only its own future.
            running.extend(
                own.queued.borrow_mut().drain(..).map(|future| AssertUnwindSafe(future).catch_unwind()),
            );
            while let Poll::Ready(Some(_)) = running.poll_next_unpin(cx) {}
            Poll::<()>::Pending
        }));
        batch
    }
}

/// PURE: the sort key of a thread. The one with the lowest key gets the next connection. Threads that do not start to serve their
/// connections come last.
fn preference((carried, on_their_way): (usize, usize)) -> (bool, usize) {
    let stands_still = on_their_way >= MAX_UNSERVED_CONNECTIONS;
    (stands_still, if stands_still { on_their_way } else { carried })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_arbiter_that_begins_nothing_comes_last() {
        let preferred = |arbiters: &[(usize, usize)]| {
            (0..arbiters.len()).min_by_key(|index| preference(arbiters[*index])).unwrap()
        };
        assert_eq!(preferred(&[(5, 0), (4, 7), (9, 0)]), 1, "the fewest connections");
        assert_eq!(preferred(&[(500, 0), (8, 8)]), 0, "but for one that stands still");
        assert_eq!(preferred(&[(8, 12), (900, 9)]), 1, "of several that do, the one with fewer");
    }

    #[actix_rt::test]
    async fn a_batched_future_that_panics_or_waits_does_not_stop_the_others() {
        let (report, done) = tokio::sync::oneshot::channel();
        spawn_batched(std::future::pending());
        spawn_batched(async { panic!("on purpose") });
        spawn_batched(async { spawn_batched(async { report.send(()).unwrap() }) });
        assert_eq!(done.await, Ok(()));
    }
}
