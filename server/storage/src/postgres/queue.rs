//! The requests that wait for a thread of the store.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use althing_cluster::backoff::Backoff;

use crate::StorageError;

/// The pause after the second failure in a row. It doubles up to [`MAX_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// A bounded queue. Unlike a channel, it serves several threads, and expired requests can be taken from its middle.
pub(super) struct Queue<T> {
    state: Mutex<State<T>>,
    changed: Condvar,
    limit: usize,
}

struct State<T> {
    requests: VecDeque<T>,
    /// The time until which all these requests may wait for further ones.
    due: Instant,
    is_closed: bool,
    /// Whether the next wait ends at once.
    is_woken: bool,
}

impl<T> Queue<T> {
    pub(super) fn new(limit: usize) -> Self {
        let state =
            State { requests: VecDeque::new(), due: Instant::now(), is_closed: false, is_woken: false };
        Queue { state: Mutex::new(state), changed: Condvar::new(), limit: limit.max(1) }
    }

    /// Adds all parts of a request, or none.
    pub(super) fn push(&self, parts: impl IntoIterator<Item = T>) -> Result<(), StorageError> {
        self.push_within(Duration::ZERO, parts)
    }

    /// As [`push`](Self::push), for a request that may wait this long to be taken together with later ones.
    pub(super) fn push_within(
        &self,
        delay: Duration,
        parts: impl IntoIterator<Item = T>,
    ) -> Result<(), StorageError> {
        let due = Instant::now() + delay;
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(StorageError::Closed);
        }
        if state.requests.len() >= self.limit {
            return Err(StorageError::Busy);
        }
        state.due = if state.requests.is_empty() { due } else { state.due.min(due) };
        state.requests.extend(parts);
        self.changed.notify_one();
        Ok(())
    }

    /// Moves the oldest requests to `taken`, until it has `most`. If it stays empty, waits until `deadline` for a request that is due.
    pub(super) fn take(&self, taken: &mut Vec<T>, most: usize, deadline: Instant) {
        let mut state = self.state.lock();
        // Requests that can wait must not fill the queue.
        let enough = most.min(self.limit / 2).max(1);
        while taken.is_empty() && state.requests.len() < enough && !state.is_closed && !state.is_woken {
            let until = if state.requests.is_empty() { deadline } else { state.due.min(deadline) };
            if Instant::now() >= until {
                break;
            }
            self.changed.wait_until(&mut state, until);
        }
        state.is_woken = false;
        let count = most.saturating_sub(taken.len()).min(state.requests.len());
        taken.extend(state.requests.drain(..count));
    }

    /// Takes the requests for which `is_wanted` holds.
    pub(super) fn take_if(&self, is_wanted: impl Fn(&T) -> bool) -> VecDeque<T> {
        let requests = &mut self.state.lock().requests;
        if !requests.iter().any(&is_wanted) {
            return VecDeque::new();
        }
        let (taken, kept) = std::mem::take(requests).into_iter().partition(is_wanted);
        *requests = kept;
        taken
    }

    /// Waits after this many failures in a row, unless the queue is closed or woken. The first failure is repeated at once.
    pub(super) fn pause(&self, failures: u32) {
        let Some(retries @ 1..) = failures.checked_sub(1) else { return };
        let pause = Backoff::new(FIRST_PAUSE, MAX_PAUSE).delay_after(retries);
        let is_quiet = |state: &mut State<T>| !state.is_closed && !state.is_woken;
        self.changed.wait_while_for(&mut self.state.lock(), is_quiet, pause);
    }

    /// Ends the wait of the thread.
    pub(super) fn wake(&self) {
        self.state.lock().is_woken = true;
        self.changed.notify_all();
    }

    /// Refuses further requests.
    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_all();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    pub(super) fn len(&self) -> usize {
        self.state.lock().requests.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_waits_until_it_or_a_later_one_is_due() {
        let queue = Queue::new(100);
        let mut taken = Vec::new();
        let began = Instant::now();
        let short = Duration::from_millis(20);
        let long = Duration::from_secs(60);
        queue.push_within(short, [1]).unwrap();
        queue.take(&mut taken, 10, began + long);
        assert!(began.elapsed() >= short);
        assert_eq!(std::mem::take(&mut taken), [1]);
        queue.push_within(long, [2]).unwrap();
        queue.push([3]).unwrap();
        queue.push_within(long, [4]).unwrap();
        queue.take(&mut taken, 10, began + long);
        assert!(began.elapsed() < long);
        assert_eq!(taken, [2, 3, 4]);
    }
}
