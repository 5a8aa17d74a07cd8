//! Counts unfinished work, so that tests can wait for its end instead of sleeping.

use std::sync::Arc;

use futures_util::FutureExt as _;

/// The number of pieces of work that have begun and not ended.
#[derive(Debug, Default)]
pub struct Activity(Arc<()>);

/// Counts as unfinished work until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Busy {
    _count: Arc<()>,
}

impl Activity {
    /// Begins a piece of work. Call this before its cause ends, so that the count is never zero in between.
    pub fn begin(&self) -> Busy {
        Busy { _count: Arc::clone(&self.0) }
    }

    /// How many pieces of work are unfinished.
    pub fn count(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

impl Busy {
    /// Lasts until `work` is complete or dropped.
    pub fn during<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        work.inspect(move |_| drop(self))
    }
}
