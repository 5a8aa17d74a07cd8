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
    is_closed: bool,
    /// Whether the next wait ends at once.
    is_woken: bool,
}

impl<T> Queue<T> {
    pub(super) fn new(limit: usize) -> Self {
        let state = State { requests: VecDeque::new(), is_closed: false, is_woken: false };
        Queue { state: Mutex::new(state), changed: Condvar::new(), limit: limit.max(1) }
    }

    /// Adds all parts of a request, or none.
    pub(super) fn push(&self, parts: impl IntoIterator<Item = T>) -> Result<(), StorageError> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(StorageError::Closed);
        }
        if state.requests.len() >= self.limit {
            return Err(StorageError::Busy);
        }
        state.requests.extend(parts);
        self.changed.notify_one();
        Ok(())
    }

    /// Moves the oldest requests to `taken`, until it has `most`. If it stays empty, waits until `deadline` for a request.
    pub(super) fn take(&self, taken: &mut Vec<T>, most: usize, deadline: Instant) {
        let mut state = self.state.lock();
        if taken.is_empty() {
            let is_idle =
                |state: &mut State<T>| state.requests.is_empty() && !state.is_closed && !state.is_woken;
            self.changed.wait_while_until(&mut state, is_idle, deadline);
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
