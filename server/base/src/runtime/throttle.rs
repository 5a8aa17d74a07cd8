//! A throttle for bursts of work: new connections, logins, initial presence and ends of sessions.
//!
//! Each thread processes ready tasks in order. If thousands of clients connect or disconnect at once, all their tasks would be in
//! this queue, and a message would wait behind them at each step of its delivery. So these tasks wait in a separate queue and get
//! permits in small groups, with all other work in between. This does not make the burst take longer.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::metrics::ThrottleMetrics;

/// Number of permits in one pass through the tasks of a thread. A message waits for at most this many logins at each step of its
/// delivery, which takes about one millisecond.
const PERMITS_PER_PASS: usize = 8;

/// If a task has waited for longer than this, the thread is busy with other work and its passes take long. Then the number of
/// permits depends on the time, not on the passes.
const LONG_WAIT: Duration = Duration::from_millis(250);

/// Minimum number of permits per second in this case, as far as [`MAX_PERMITS_PER_PASS`] permits. This takes about an eighth of a thread's time.
const MIN_PERMITS_PER_SECOND: u128 = 1_000;

/// Maximum number of permits in one pass. It limits the delay of a message at each step to a few milliseconds.
const MAX_PERMITS_PER_PASS: usize = 64;

/// After this many permits, the thread first [catches up](yield_to_remote_wakeups) with the work that other threads have sent it.
const PERMITS_PER_CATCH_UP: usize = 16;

/// If no task has asked for a permit for this long, there is no burst. Catching up would wake another thread for nothing.
const QUIET_TIME: Duration = Duration::from_millis(1);

/// PURE: the number of permits in this pass. `passed` is the duration of the last pass, and `waits` is how long the first task
/// has been waiting.
fn due(passed: Duration, waits: Duration) -> usize {
    if waits <= LONG_WAIT {
        return PERMITS_PER_PASS;
    }
    let by_time = passed.as_millis() * MIN_PERMITS_PER_SECOND / 1_000;
    usize::try_from(by_time).unwrap_or(MAX_PERMITS_PER_PASS).clamp(PERMITS_PER_PASS, MAX_PERMITS_PER_PASS)
}

thread_local! {
    static HERE: RefCell<Arc<Queue>> = RefCell::default();
}

/// The throttle of one thread.
#[derive(Debug, Clone)]
pub struct BurstThrottle {
    queue: Arc<Queue>,
    metrics: ThrottleMetrics,
}

/// A waiting task. It is included in the metrics while it exists.
#[derive(Debug)]
struct Waiter {
    ticket: Arc<Mutex<PermitState>>,
    since: Instant,
    metrics: ThrottleMetrics,
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.metrics.waits_no_more();
    }
}

#[derive(Debug, Default)]
struct Queue {
    waiting: Mutex<VecDeque<Waiter>>,
    filled: Notify,
    /// Whether a task gives permits for this queue.
    served: Mutex<bool>,
}

/// The state of a task that needs a permit.
#[derive(Debug, Default)]
enum PermitState {
    #[default]
    None,
    Waiting(Waker),
    Granted,
}

impl BurstThrottle {
    /// The throttle of this thread.
    pub fn here(metrics: &ThrottleMetrics) -> BurstThrottle {
        let queue = HERE.with_borrow(Arc::clone);
        if !std::mem::replace(&mut *queue.served.lock(), true) {
            let served = PermitTask(Arc::clone(&queue));
            actix_rt::spawn(async move { served.give().await });
        }
        BurstThrottle { queue, metrics: metrics.clone() }
    }

    /// Runs `future`. Each poll needs a permit.
    pub async fn each<F: Future>(self, future: F) -> F::Output {
        let mut future = pin!(future);
        let ticket = Arc::default();
        poll_fn(|cx| {
            ready!(self.poll(&ticket, cx));
            let polled = future.as_mut().poll(cx);
            *ticket.lock() = PermitState::None;
            polled
        })
        .await
    }

    /// Waits for one permit.
    pub async fn next(self) {
        let ticket = Arc::default();
        poll_fn(|cx| self.poll(&ticket, cx)).await;
    }

    fn poll(&self, ticket: &Arc<Mutex<PermitState>>, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = ticket.lock();
        match &mut *state {
            PermitState::Granted => return Poll::Ready(()),
            PermitState::Waiting(waker) => waker.clone_from(cx.waker()),
            PermitState::None => {
                *state = PermitState::Waiting(cx.waker().clone());
                let ticket = Arc::clone(ticket);
                let metrics = self.metrics.clone();
                metrics.waits();
                self.queue.waiting.lock().push_back(Waiter { ticket, since: Instant::now(), metrics });
                self.queue.filled.notify_one();
            }
        }
        Poll::Pending
    }
}

/// Gives permits while its thread runs.
struct PermitTask(Arc<Queue>);

impl PermitTask {
    async fn give(self) {
        let mut last = Instant::now();
        let mut granted = 0;
        loop {
            let now = Instant::now();
            let first = self.0.waiting.lock().front().map(|waiter| waiter.since);
            let longest_wait = first.map_or(Duration::ZERO, |since| now.saturating_duration_since(since));
            for _ in 0..due(now.saturating_duration_since(last), longest_wait) {
                let Some(waiter) = self.0.waiting.lock().pop_front() else { break };
                let before = std::mem::replace(&mut *waiter.ticket.lock(), PermitState::Granted);
                if let PermitState::Waiting(waker) = before {
                    waiter.metrics.granted(now.saturating_duration_since(waiter.since));
                    waker.wake();
                    granted += 1;
                }
            }
            last = now;

            if granted >= PERMITS_PER_CATCH_UP {
                granted = 0;
                yield_to_remote_wakeups().await;
                // The burst itself causes most of that work, so this time earns it no further permits.
                last = Instant::now();
            } else if self.0.waiting.lock().is_empty() {
                self.0.filled.notified().await;
                if self.0.waiting.lock().front().is_some_and(|next| next.since >= now + QUIET_TIME) {
                    granted = 0;
                }
                last = Instant::now();
            } else {
                // Continue after the tasks that have just got a permit, and after all other ready tasks.
                tokio::task::yield_now().await;
            }
        }
    }
}

/// Continues after the tasks that other threads have woken so far, for example with a message or a result from the store.
///
/// Tokio's `LocalSet` has a separate queue for them, which gets one turn in 31 while sockets and permits keep the local queue
/// filled. `yield_now` passes only through the local queue, so a burst would starve them. A task can enter the other queue only by
/// being woken from another thread.
async fn yield_to_remote_wakeups() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        let waker = cx.waker().clone();
        tokio::task::spawn_blocking(move || waker.wake());
        Poll::Pending
    })
    .await;
}

impl Drop for PermitTask {
    fn drop(&mut self) {
        *self.0.served.lock() = false;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use tokio::task::yield_now;

    use super::*;

    /// P11: other tasks wait for a small part of a burst, not for all of it.
    #[actix_rt::test]
    async fn p11_a_storm_goes_on_a_few_at_a_time() {
        let metrics = ThrottleMetrics::for_tests();
        let done = Rc::new(Cell::new(0));
        for _ in 0..1_000 {
            let done = Rc::clone(&done);
            actix_rt::spawn(BurstThrottle::here(&metrics).each(async move {
                // A login is polled several times too.
                yield_now().await;
                done.set(done.get() + 1);
            }));
        }
        let mut most = 0;
        while done.get() < 1_000 {
            let before = done.get();
            yield_now().await;
            most = most.max(done.get() - before);
        }
        // On a slow machine, tasks wait for long and get more permits.
        assert!((1..=2 * MAX_PERMITS_PER_PASS).contains(&most), "{most} in one pass");
    }

    /// P11: messages and results from other threads do not queue up while a burst goes on.
    #[actix_rt::test]
    async fn p11_a_storm_waits_for_work_from_other_threads() {
        const DELIVERIES: usize = 5_000;
        let metrics = ThrottleMetrics::for_tests();
        let logins = Rc::new(Cell::new(0));
        let mut senders = Vec::new();
        let mut deliveries = Vec::new();
        for _ in 0..DELIVERIES {
            let (sender, message) = tokio::sync::oneshot::channel::<()>();
            let logins = Rc::clone(&logins);
            senders.push(sender);
            deliveries.push(actix_rt::spawn(async move { message.await.map(|()| logins.get()) }));
        }
        // Tasks start in order, so all deliveries are waiting after this one.
        actix_rt::spawn(async {}).await.unwrap();
        let send_all = move || senders.into_iter().try_for_each(|sender| sender.send(()));
        std::thread::spawn(send_all).join().unwrap().unwrap();
        for _ in 0..1_000 {
            let logins = Rc::clone(&logins);
            actix_rt::spawn(BurstThrottle::here(&metrics).each(async move { logins.set(logins.get() + 1) }));
        }
        let earlier_logins = deliveries.pop().unwrap().await.unwrap().unwrap();
        assert!(earlier_logins <= PERMITS_PER_CATCH_UP + MAX_PERMITS_PER_PASS, "{earlier_logins}");
    }

    #[test]
    fn p11_a_busy_arbiter_gives_turns_by_time() {
        let ms = Duration::from_millis;
        for (passed, waits, expected) in [
            // Normally, the number of permits does not depend on the duration of a pass.
            (1, 0, PERMITS_PER_PASS),
            (40, 250, PERMITS_PER_PASS),
            // After a long wait, there are 1,000 permits per second.
            (1, 251, PERMITS_PER_PASS),
            (20, 251, 20),
            (40, 5_000, 40),
            // The maximum keeps the delay of messages short.
            (65, 5_000, MAX_PERMITS_PER_PASS),
            (60_000, 60_000, MAX_PERMITS_PER_PASS),
        ] {
            assert_eq!(due(ms(passed), ms(waits)), expected, "{passed} ms, {waits} ms");
        }
    }

    /// P11: waiting tasks are counted, and no longer after they are cancelled.
    #[actix_rt::test]
    async fn p11_who_waits_for_a_turn_is_counted() {
        let registry = prometheus::Registry::new();
        let metrics = crate::metrics::NodeMetrics::register(&registry, "node-0").unwrap().turns;
        let read = |line: &str| {
            let text = prometheus::TextEncoder::new().encode_to_string(&registry.gather()).unwrap();
            let value = text.lines().find_map(|shown| shown.strip_prefix(line)).unwrap();
            value.trim().parse::<usize>().unwrap()
        };
        let mut tasks: Vec<_> = (0..16 * PERMITS_PER_PASS)
            .map(|_| actix_rt::spawn(BurstThrottle::here(&metrics).next()))
            .collect();
        yield_now().await;
        assert!(read("althing_turns_waiting") > 0);
        tasks.pop().unwrap().abort();
        for task in tasks {
            task.await.unwrap();
        }
        while read("althing_turns_waiting") > 0 {
            yield_now().await;
        }
        // The cancelled task may already have got a permit.
        let count = format!("{}_count", "althing_turn_wait_seconds");
        assert!(read(&count) >= 16 * PERMITS_PER_PASS - 1);
    }

    #[actix_rt::test]
    async fn turns_are_given_in_order_and_who_gave_up_holds_nobody_up() {
        let metrics = ThrottleMetrics::for_tests();
        let order = Rc::new(RefCell::new(Vec::new()));
        let mut tasks = Vec::new();
        for number in 0..3 * PERMITS_PER_PASS {
            let order = Rc::clone(&order);
            let metrics = metrics.clone();
            tasks.push(actix_rt::spawn(async move {
                BurstThrottle::here(&metrics).next().await;
                order.borrow_mut().push(number);
            }));
        }
        yield_now().await;
        tasks[PERMITS_PER_PASS].abort();
        for (number, task) in tasks.into_iter().enumerate() {
            assert_eq!(task.await.is_ok(), number != PERMITS_PER_PASS);
        }
        let expected: Vec<usize> =
            (0..3 * PERMITS_PER_PASS).filter(|number| *number != PERMITS_PER_PASS).collect();
        assert_eq!(*order.borrow(), expected);
    }
}
