//! Common moments for periodic checks, so that they wake an idle thread once instead of once each.
//!
//! A timer of its own costs two wake-ups in each interval, because tokio also wakes to move it to a finer level of its timer wheel. So
//! a check that runs on an idle node waits here, and leaves `sleep` to retries and to delays that must not be shorter.

use std::time::Duration;

use tokio::time::{Instant, Sleep};

use crate::lease::boot_time;

/// The next multiple of `interval` on the boot clock. Intervals should be multiples of 250 ms, so that their ticks coincide.
pub fn next(interval: Duration) -> Instant {
    let passed = boot_time().as_nanos() % interval.as_nanos().max(1);
    Instant::now() + interval - Duration::from_nanos_u128(passed)
}

/// Sleeps until the [`next`] tick, which is at most `interval` away.
pub fn wait(interval: Duration) -> Sleep {
    tokio::time::sleep_until(next(interval))
}
