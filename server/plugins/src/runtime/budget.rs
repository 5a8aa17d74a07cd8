//! Limits the CPU time of JavaScript. Wall time would make a busy node refuse honest messages.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

use super::{Failure, Status};

/// The engine polls every 10,000 steps. Code that has swallowed this many interrupts is not going to stop.
const MAX_IGNORED_INTERRUPTS: u32 = 200;

/// The CPU time of the thread, and when its JavaScript is interrupted.
pub(super) struct Budget {
    status: Arc<Status>,
    /// The clock at the end of the previous run. Waiting costs no CPU time, so one reading for each run is enough.
    start: Cell<Duration>,
    limit: Cell<Duration>,
    interrupts: Cell<u32>,
}

/// The cost of one run of JavaScript.
pub(super) struct Spent {
    pub(super) cpu: Duration,
    pub(super) is_interrupted: bool,
}

fn thread_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

impl Budget {
    pub(super) fn new(status: Arc<Status>) -> Self {
        Budget {
            status,
            start: Cell::new(thread_time()),
            limit: Cell::default(),
            interrupts: Cell::default(),
        }
    }

    /// Leaves the time since the last run out of the next one.
    pub(super) fn reset(&self) {
        self.start.set(thread_time());
    }

    /// Runs JavaScript for at most `limit`.
    pub(super) fn run<T>(&self, limit: Duration, work: impl FnOnce() -> T) -> (T, Spent) {
        self.limit.set(self.start.get() + limit);
        *self.status.busy_since.lock() = Some(Instant::now());
        let result = work();
        *self.status.busy_since.lock() = None;
        let now = thread_time();
        (
            result,
            Spent {
                cpu: now.saturating_sub(self.start.replace(now)),
                is_interrupted: self.interrupts.take() > 0,
            },
        )
    }

    /// The interrupt handler. A promise executor can catch an interrupt, so a loop around one never ends. Its thread is then parked
    /// permanently, which costs only its memory.
    pub(super) fn interrupt_if_spent(&self) -> bool {
        if thread_time() < self.limit.get() {
            return false;
        }
        self.interrupts.set(self.interrupts.get() + 1);
        if self.interrupts.get() > MAX_IGNORED_INTERRUPTS {
            self.status.loaded.send_replace(Some(Err(Failure::Stuck)));
            loop {
                std::thread::park();
            }
        }
        true
    }
}
