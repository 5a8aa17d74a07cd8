//! The time of day. It starts from the system clock and advances on the monotonic clock, so it jumps only when the node decides so
//! (`server/services/src/clock/`). Rate limits use a stopwatch, which never jumps.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::Instant;

use althing_cluster::lease::boot_time;
use althing_proto::time::Timestamp;

/// A clock's time minus the machine's uptime, in microseconds. NTP adjusts the rate of both, so only a jump changes it.
pub type Offset = i64;

/// Smaller changes of an offset are measurement noise, which must not make the time run backwards.
const NOISE_MICROS: u64 = 500;
/// Times are capped at about the year 11,000, so that arithmetic on offsets cannot overflow.
const MAX_MICROS: u128 = 1 << 58;

static TIME: LazyLock<SteadyClock> = LazyLock::new(SteadyClock::default);

/// The current time of this process.
pub fn now() -> Timestamp {
    TIME.read()
}

/// Sets the time of this process.
pub fn set(offset: Offset) {
    TIME.set(offset);
}

/// The offset of the system clock. A clock before 1970 counts as 1970.
pub fn system_offset() -> Offset {
    let measure = || {
        let system = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        micros(system) - micros(boot_time())
    };
    // Preemption between the two readings makes a result too low.
    measure().max(measure())
}

/// The offset of a clock that shows `time` now.
pub fn offset_of(time: Timestamp) -> Offset {
    micros(Duration::from_millis(time.as_millis())) - micros(boot_time())
}

/// The time that a clock with this offset shows now.
pub fn time_at(offset: Offset) -> Timestamp {
    Timestamp::from_millis(u64::try_from(offset.saturating_add(micros(boot_time())) / 1_000).unwrap_or(0))
}

fn micros(duration: Duration) -> i64 {
    duration.as_micros().min(MAX_MICROS) as i64
}

/// A clock that starts at the system time, and ignores its jumps.
#[derive(Debug)]
pub struct SteadyClock(AtomicI64);

impl Default for SteadyClock {
    fn default() -> Self {
        SteadyClock(AtomicI64::new(system_offset()))
    }
}

impl SteadyClock {
    /// Its current time.
    pub fn read(&self) -> Timestamp {
        time_at(self.0.load(Ordering::Relaxed))
    }

    /// Sets the clock.
    pub fn set(&self, offset: Offset) {
        if self.0.load(Ordering::Relaxed).abs_diff(offset) > NOISE_MICROS {
            self.0.store(offset, Ordering::Relaxed);
        }
    }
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
    pub fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }
}
