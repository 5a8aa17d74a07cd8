//! How long this node's disk takes to flush a Raft log. The quorum hides a slow replica, so only that replica can tell.

use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;

use crate::machine::boot_time;

/// Gets the duration of each flush.
type Observer = Box<dyn Fn(Duration) + Send + Sync>;

/// The flushes of one log since it was opened.
#[derive(Default)]
pub struct FlushTimes {
    state: Mutex<State>,
    observer: OnceLock<Observer>,
}

#[derive(Default)]
struct State {
    count: u64,
    slow: u64,
    /// The boot time at which the present flush began.
    began: Option<Duration>,
}

/// The flushes of a log at one moment.
#[derive(Debug, Clone, Copy)]
pub struct FlushNumbers {
    /// The flushes that have ended.
    pub count: u64,
    /// Those among them that took [`FlushTimes::SLOW`] or longer.
    pub slow: u64,
    /// How long the present flush has been running; zero if there is none.
    pub running: Duration,
}

impl FlushTimes {
    /// A flush of this duration is slow. A commit often waits for two flushes.
    pub const SLOW: Duration = Duration::from_millis(250);

    /// Has the writer call `observer` with the duration of each later flush. Only the first call has an effect.
    pub fn observe_with(&self, observer: Observer) {
        self.observer.get_or_init(|| observer);
    }

    /// The present numbers.
    pub fn numbers(&self) -> FlushNumbers {
        let state = self.state.lock();
        let running = state.began.map_or(Duration::ZERO, |began| boot_time().saturating_sub(began));
        FlushNumbers { count: state.count, slow: state.slow, running }
    }

    /// Runs `flush`, and records its duration.
    pub(super) fn time<T>(&self, flush: impl FnOnce() -> T) -> T {
        let began = boot_time();
        self.state.lock().began = Some(began);
        let result = flush();
        let duration = boot_time().saturating_sub(began);

        let mut state = self.state.lock();
        state.began = None;
        state.count += 1;
        state.slow += u64::from(duration >= Self::SLOW);
        drop(state);

        if let Some(observer) = self.observer.get() {
            observer(duration);
        }
        result
    }
}
