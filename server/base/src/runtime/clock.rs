//! The wall clock. It is read in one place only and passed on as a value. Rate limits use a monotonic stopwatch.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::Instant;

use althing_proto::time::Timestamp;

/// The current time. A clock before 1970 counts as 1970.
#[must_use]
pub fn now() -> Timestamp {
    let millis = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis());
    Timestamp::from_millis(u64::try_from(millis).unwrap_or(u64::MAX))
}

/// A monotonic clock that starts when it is created.
#[derive(Debug)]
pub struct Stopwatch(Instant);

impl Default for Stopwatch {
    fn default() -> Self {
        Stopwatch(Instant::now())
    }
}

impl Stopwatch {
    /// The time since the start.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }
}
