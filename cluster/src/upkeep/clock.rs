//! Measures when a majority last confirmed the leader, by a clock that continues while the machine sleeps.
//!
//! openraft measures this with the clock of the runtime, which stops while the machine sleeps. Without a correction,
//! a leader would grant leases for a confirmation from before the sleep.

use std::time::Duration;

use tokio::time::Instant;

/// If the difference between the two clocks grows by more than this between two calls, the machine has slept.
const SLEEP_THRESHOLD: Duration = Duration::from_millis(50);

/// Tolerance for the time of an acknowledgement. openraft reports its age, so two reports of the same acknowledgement
/// differ slightly.
const TOLERANCE: Duration = Duration::from_millis(2);

/// PURE: converts the time of acknowledgements to the boot clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AckClock {
    /// The time of the last call, by both clocks.
    looked: (Duration, Instant),
    /// The latest acknowledgement, by both clocks.
    acked: Option<(Duration, Instant)>,
}

impl AckClock {
    /// Creates the clock. `boot` and `now` are the present time.
    pub(crate) fn new(boot: Duration, now: Instant) -> Self {
        AckClock { looked: (boot, now), acked: None }
    }

    /// Takes the time of the latest acknowledgement as openraft reports it, and returns it by the boot clock.
    pub(crate) fn look(&mut self, acked: Option<Instant>, boot: Duration, now: Instant) -> Option<Duration> {
        let (last_boot, last) = std::mem::replace(&mut self.looked, (boot, now));
        let acked = acked?;
        if self.acked.is_none_or(|(_, known)| known + TOLERANCE < acked) {
            let slept = boot.saturating_sub(last_boot) > now.duration_since(last) + SLEEP_THRESHOLD;
            let at = boot.saturating_sub(now.saturating_duration_since(acked));
            // The acknowledgement may have arrived before or after the sleep. The earlier time is safe.
            self.acked = Some((if slept { at.min(last_boot) } else { at }, acked));
        }
        self.acked.map(|(at, _)| at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_acknowledgement_keeps_its_time_and_a_sleep_makes_it_older() {
        let start = Instant::now();
        let at = |millis| (Duration::from_millis(10_000 + millis), start + Duration::from_millis(millis));
        let (boot, now) = at(0);
        let mut clock = AckClock::new(boot, now);
        assert_eq!(clock.look(None, boot, now), None);
        let (boot, now) = at(100);
        assert_eq!(clock.look(Some(at(90).1), boot, now), Some(at(90).0));
        let (boot, now) = at(200);
        assert_eq!(clock.look(Some(at(90).1), boot, now), Some(at(90).0));
        // The machine sleeps for a minute; the runtime's clock does not see it.
        let (boot, now) = at(300);
        let slept = boot + Duration::from_secs(60);
        assert_eq!(clock.look(Some(at(290).1), slept, now), Some(at(200).0));
        let (boot, now) = at(400);
        let boot = boot + Duration::from_secs(60);
        assert_eq!(clock.look(Some(at(390).1), boot, now), Some(boot - Duration::from_millis(10)));
    }
}
