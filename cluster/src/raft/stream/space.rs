//! PURE: whether a member has room for a streamed snapshot, and when a shortage is lasting.

use std::time::Duration;

/// A shortage is lasting after this time. Until then, a compaction or deletion may just be finishing.
const SHORTAGE_GRACE: Duration = Duration::from_secs(10);
/// A shortage is outdated if no offer has confirmed it for this time, which is longer than the leader's backoff.
const SHORTAGE_LIFETIME: Duration = Duration::from_secs(30);
/// After this many transfers have filled the disk, the source's size estimate is taken to be too low.
const MAX_OVERFLOWS: u32 = 2;

/// The disk cannot hold the offered rows beside the current ones.
#[derive(Debug, thiserror::Error)]
#[error("its disk has room for {} MiB, but the store needs about {} MiB", .spare >> 20, .needed.div_ceil(1 << 20))]
pub(crate) struct NoRoom {
    spare: u64,
    needed: u64,
}

#[derive(Clone, Copy)]
struct Shortage {
    since: Duration,
    confirmed: Duration,
    missing_bytes: u64,
}

/// What a member has learned about its disk since its last snapshot. Times are those of any monotonic clock.
#[derive(Default)]
pub(super) struct Space {
    shortage: Option<Shortage>,
    overflows: u32,
}

impl Space {
    /// Checks an offer of about `estimate` bytes against the `spare` bytes above the reserve, and records a shortage.
    pub(super) fn check_offer(&mut self, spare: u64, estimate: u64, now: Duration) -> Result<(), NoRoom> {
        let needed = if self.overflows < MAX_OVERFLOWS { estimate } else { upper_bound(estimate) };
        let since = self.current(now).map_or(now, |shortage| shortage.since);
        // Without any spare space, it is unknown how much is missing.
        let missing = if spare > 0 { needed.checked_sub(spare) } else { None };
        self.shortage = missing.map(|missing_bytes| Shortage { since, confirmed: now, missing_bytes });
        if spare > needed { Ok(()) } else { Err(NoRoom { spare, needed }) }
    }

    /// Records that an accepted offer has filled the disk. If there was ample space, other files are to blame.
    pub(super) fn record_overflow(&mut self, spare: u64, estimate: u64) {
        self.overflows += u32::from(spare <= upper_bound(estimate));
    }

    /// The space that has to be freed, if the shortage is lasting.
    pub(super) fn missing_bytes(&self, now: Duration) -> Option<u64> {
        let lasting =
            self.current(now).filter(|shortage| shortage.confirmed >= shortage.since + SHORTAGE_GRACE);
        lasting.map(|shortage| shortage.missing_bytes)
    }

    fn current(&self, now: Duration) -> Option<Shortage> {
        self.shortage.filter(|shortage| now <= shortage.confirmed + SHORTAGE_LIFETIME)
    }
}

/// The most that rows with this estimate can plausibly take.
fn upper_bound(estimate: u64) -> u64 {
    estimate.saturating_add(estimate / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The missing bytes after offers of 100 bytes, each with its second and the spare bytes.
    fn missing_after(offers: &[(u64, u64)]) -> Option<u64> {
        let mut space = Space::default();
        let mut now = Duration::ZERO;
        for &(second, spare) in offers {
            now = Duration::from_secs(second);
            assert_eq!(space.check_offer(spare, 100, now).is_ok(), spare > 100);
        }
        assert_eq!(space.missing_bytes(now + 2 * SHORTAGE_LIFETIME), None);
        space.missing_bytes(now)
    }

    #[test]
    fn only_an_uninterrupted_shortage_of_a_known_size_is_lasting() {
        assert_eq!(missing_after(&[(0, 40), (10, 30)]), Some(70));
        assert_eq!(missing_after(&[(0, 40), (9, 40)]), None);
        assert_eq!(missing_after(&[(0, 40), (5, 200), (10, 40)]), None);
        assert_eq!(missing_after(&[(0, 40), (100, 40)]), None);
        assert_eq!(missing_after(&[(0, 0), (10, 0)]), None);
    }

    #[test]
    fn an_estimate_that_was_too_low_twice_is_raised() {
        let mut space = Space::default();
        for spare in [900, 900, 110, 110] {
            assert!(space.check_offer(110, 100, Duration::ZERO).is_ok());
            space.record_overflow(spare, 100);
        }
        assert!(space.check_offer(110, 100, Duration::ZERO).is_err());
        assert!(space.check_offer(160, 100, Duration::ZERO).is_ok());
    }
}
