//! Exponential backoff with optional jitter, for all retry loops.

use std::time::Duration;

use crate::machine;

/// The number of values that a jittered delay can take.
const JITTER_STEPS: u32 = 1_024;

/// The delays between attempts: each is twice the previous one, up to a maximum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    /// Delays from `first` to `max`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Backoff { first, max, failures: 0 }
    }

    /// The delay after this many consecutive failures, for callers that keep their own count. No failure counts as one.
    pub fn delay_after(&self, failures: u32) -> Duration {
        let factor = 2_u32.checked_pow(failures.saturating_sub(1));
        factor.map_or(self.max, |factor| self.first.saturating_mul(factor).min(self.max))
    }

    /// Counts a failure, and returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        self.failures = self.failures.saturating_add(1);
        self.delay_after(self.failures)
    }

    /// As [`next_delay`](Self::next_delay), with [`jitter`]. In the simulation, the run's seed determines it.
    pub fn next_jittered(&mut self) -> Duration {
        jitter(self.next_delay(), machine::random())
    }

    /// Starts again at the first delay.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

/// PURE: between half of `delay` and all of it, so that callers that failed together do not retry together.
pub fn jitter(delay: Duration, random: u64) -> Duration {
    delay / 2 + (delay / 2).saturating_mul(random as u32 % JITTER_STEPS) / JITTER_STEPS
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn delays_double_up_to_the_maximum_until_a_reset(first in 1..10_000_u64, more in 0..100_000_000_u64) {
            let (first, max) = (Duration::from_millis(first), Duration::from_millis(first + more));
            let mut backoff = Backoff::new(first, max);
            let mut expected = first;
            for _ in 0..70 {
                prop_assert_eq!(backoff.next_delay(), expected);
                expected = max.min(expected * 2);
            }
            prop_assert_eq!(backoff.delay_after(u32::MAX), max);
            backoff.reset();
            prop_assert_eq!(backoff.next_delay(), first);
        }

        #[test]
        fn jitter_stays_in_the_upper_half(millis in any::<u64>(), random in any::<u64>()) {
            let delay = Duration::from_millis(millis);
            prop_assert!((delay / 2..=delay).contains(&jitter(delay, random)));
        }
    }

    #[test]
    fn jittered_delays_differ() {
        let mut backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(2));
        assert!((0..100).map(|_| backoff.next_jittered()).collect::<HashSet<_>>().len() > 10);
    }
}
