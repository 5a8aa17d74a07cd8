//! The token bucket behind all rate limits, and a bounded map of buckets.
//!
//! [`Bucket`] and [`Buckets`] are pure: `now` is the monotonic time since any fixed start. [`Limiter`] adds a lock and the clock.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;

use super::clock::Stopwatch;

/// Maximum number of buckets in a map.
const MAX_KEYS: usize = 100_000;
/// A cleanup keeps at most this many, so that the next one is far away.
const MAX_KEPT_KEYS: usize = MAX_KEYS / 4 * 3;
/// A map is cleaned up at this size, or when it has doubled since the last cleanup.
const MIN_CLEANUP_KEYS: usize = 1_024;

/// The size of a bucket and the speed at which it refills. A rate of 0 means no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rate {
    per_hour: u64,
    /// The time in which an empty bucket fills.
    fill_time: Duration,
}

impl Rate {
    const HOUR_NANOS: u128 = 3_600_000_000_000;

    /// `tokens` per hour, and `burst` at once.
    pub const fn per_hour(tokens: u32, burst: u32) -> Self {
        let rate = Rate { per_hour: tokens as u64, fill_time: Duration::ZERO };
        Rate { fill_time: rate.time_for(burst as u64), ..rate }
    }

    /// `tokens` per second, and those of the time `burst` at once.
    pub const fn per_second(tokens: u64, burst: Duration) -> Self {
        Rate { per_hour: tokens.saturating_mul(3_600), fill_time: burst }
    }

    /// The time in which a bucket gains `tokens`.
    pub const fn time_for(self, tokens: u64) -> Duration {
        match (Self::HOUR_NANOS * tokens as u128).checked_div(self.per_hour as u128) {
            Some(nanos) if nanos <= u64::MAX as u128 => Duration::from_nanos(nanos as u64),
            Some(_) => Duration::from_nanos(u64::MAX),
            None => Duration::ZERO,
        }
    }
}

/// A token bucket that can be overdrawn. It starts full, and only stores when it will be full again (GCRA).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Bucket {
    full_at: Duration,
}

impl Bucket {
    /// A bucket that has no tokens until `time`.
    pub fn empty_until(rate: Rate, time: Duration) -> Self {
        Bucket { full_at: time + rate.fill_time }
    }

    /// Whether a new bucket would behave the same.
    pub fn is_full(self, now: Duration) -> bool {
        self.full_at <= now
    }

    /// The number of tokens that can be taken without a delay.
    pub fn available(self, rate: Rate, now: Duration) -> u64 {
        if rate.per_hour == 0 {
            return u64::MAX;
        }
        let credit = rate.fill_time.saturating_sub(self.full_at.saturating_sub(now)).as_nanos();
        u64::try_from(credit.saturating_mul(rate.per_hour.into()) / Rate::HOUR_NANOS).unwrap_or(u64::MAX)
    }

    /// The delay that [`take`](Self::take) would return.
    pub fn delay(mut self, rate: Rate, tokens: u64, now: Duration) -> Duration {
        self.take(rate, tokens, now)
    }

    /// Takes tokens, even if there are too few. Returns the delay after which there would have been enough.
    pub fn take(&mut self, rate: Rate, tokens: u64, now: Duration) -> Duration {
        if rate.per_hour == 0 {
            return Duration::ZERO;
        }
        self.full_at = self.full_at.max(now).saturating_add(rate.time_for(tokens));
        self.full_at.saturating_sub(now + rate.fill_time)
    }

    /// As [`take`](Self::take), but takes nothing and returns `None` if the delay would exceed `max_delay`.
    pub fn try_take(
        &mut self,
        rate: Rate,
        tokens: u64,
        max_delay: Duration,
        now: Duration,
    ) -> Option<Duration> {
        (self.delay(rate, tokens, now) <= max_delay).then(|| self.take(rate, tokens, now))
    }
}

/// A bucket for each key, in bounded memory. All have one rate; when a reload changes it, they start full.
///
/// A full map forgets the buckets that are closest to full. So a flood of keys never locks out a new user, and a key that has
/// reached its limit is only forgotten if 75,000 others are at least as far in debt.
#[derive(Debug)]
pub struct Buckets<K = u64> {
    buckets: HashMap<K, Bucket>,
    rate: Rate,
    cleanup_at: usize,
}

impl<K> Default for Buckets<K> {
    fn default() -> Self {
        Buckets { buckets: HashMap::new(), rate: Rate::default(), cleanup_at: MIN_CLEANUP_KEYS }
    }
}

impl<K: Hash + Eq> Buckets<K> {
    /// A copy of the bucket of `key`.
    pub fn get(&self, key: &K, rate: Rate) -> Bucket {
        if self.rate != rate {
            return Bucket::default();
        }
        self.buckets.get(key).copied().unwrap_or_default()
    }

    /// The bucket of `key`, which is added if necessary.
    pub fn entry(&mut self, key: K, rate: Rate, now: Duration) -> &mut Bucket {
        if std::mem::replace(&mut self.rate, rate) != rate {
            self.buckets.clear();
        }
        if self.buckets.len() >= self.cleanup_at && !self.buckets.contains_key(&key) {
            let mut kept = Vec::from_iter(self.buckets.drain().filter(|(_, bucket)| !bucket.is_full(now)));
            if kept.len() > MAX_KEPT_KEYS {
                kept.select_nth_unstable_by_key(MAX_KEPT_KEYS, |(_, bucket)| Reverse(bucket.full_at));
                kept.truncate(MAX_KEPT_KEYS);
            }
            self.cleanup_at = (2 * kept.len()).clamp(MIN_CLEANUP_KEYS, MAX_KEYS);
            self.buckets.shrink_to(self.cleanup_at);
            self.buckets.extend(kept);
        }
        self.buckets.entry(key).or_default()
    }

    /// Takes one token of `key`. Returns `false` if it has none.
    pub fn admit(&mut self, key: K, rate: Rate, now: Duration) -> bool {
        self.entry(key, rate, now).try_take(rate, 1, Duration::ZERO, now).is_some()
    }

    /// [`Bucket::take`] for the bucket of `key`.
    pub fn take(&mut self, key: K, rate: Rate, tokens: u64, now: Duration) -> Duration {
        self.entry(key, rate, now).take(rate, tokens, now)
    }
}

/// [`Buckets`] that threads share. It stores randomly keyed hashes, so long keys take no extra memory.
#[derive(Debug, Default)]
pub struct Limiter {
    clock: Stopwatch,
    keys: RandomState,
    buckets: Mutex<Buckets>,
}

impl Limiter {
    /// Takes one token of `key`. Returns `false` if it has none.
    pub fn admit(&self, key: impl Hash, rate: Rate) -> bool {
        self.buckets.lock().admit(self.keys.hash_one(key), rate, self.clock.elapsed())
    }

    /// [`Bucket::take`] for the bucket of `key`.
    pub fn take(&self, key: impl Hash, rate: Rate, tokens: u64) -> Duration {
        self.buckets.lock().take(self.keys.hash_one(key), rate, tokens, self.clock.elapsed())
    }
}

/// The network of an address. An IPv6 /64 counts as one address, because a provider usually assigns this much to one customer.
pub fn network(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V6(v6) => match v6.to_ipv4_mapped() {
            Some(v4) => IpAddr::V4(v4),
            None => IpAddr::from((u128::from(v6) >> 64 << 64).to_be_bytes()),
        },
        v4 @ IpAddr::V4(_) => v4,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// Returns whether an address is admitted at a given second.
    fn limit(burst: u32, per_hour: u32) -> impl FnMut(&str, u64) -> bool {
        let rate = Rate::per_hour(per_hour, burst);
        let mut buckets = Buckets::default();
        move |address, second| {
            buckets.admit(network(address.parse().unwrap()), rate, Duration::from_secs(second))
        }
    }

    #[test]
    fn a_burst_then_a_trickle() {
        let mut admit = limit(2, 2);
        let address = "192.0.2.1";
        assert!(admit(address, 0));
        assert!(admit(address, 0));
        assert!(!admit(address, 1));
        assert!(!admit(address, 1_799));
        assert!(admit(address, 1_801));
        assert!(!admit(address, 1_802));
        assert!(admit("192.0.2.2", 1_802), "another address");
    }

    #[test]
    fn trying_often_costs_nothing() {
        let mut admit = limit(1, 3);
        let address = "192.0.2.1";
        assert!(admit(address, 0));
        assert!((1..1_200).all(|second| !admit(address, second)));
        assert!(admit(address, 1_200));
    }

    #[test]
    fn a_v6_network_counts_as_one() {
        let mut admit = limit(1, 1);
        assert!(admit("2001:db8::1", 0));
        assert!(!admit("2001:db8::2", 0));
        assert!(admit("2001:db8:0:1::1", 0));
        assert!(admit("::ffff:192.0.2.1", 0));
        assert!(!admit("192.0.2.1", 0));
    }

    #[test]
    fn a_flood_of_keys_neither_locks_out_new_users_nor_resets_an_abuser() {
        let mut map = Buckets::default();
        let rate = Rate::per_hour(3, 3);
        map.take(0, rate, 3, Duration::ZERO);
        for key in 1..=MAX_KEYS as u64 * 3 / 2 {
            let now = Duration::from_millis(key);
            assert!(map.admit(key, rate, now));
            assert!(map.buckets.len() <= MAX_KEYS);
        }
        let now = Duration::from_secs(200);
        assert!(!map.admit(0, rate, now));
        assert_eq!((0..9).filter(|_| map.admit(u64::MAX, rate, now)).count(), 3, "a new abuser");
        assert!(map.admit(0, Rate::per_hour(4, 4), now), "after a reload");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        /// The model counts thousandths of tokens.
        #[test]
        fn a_bucket_agrees_with_a_counter_of_tokens(
            per_second in prop::sample::select(vec![1_u64, 8, 50, 1_000]),
            burst_s in 1..5_u64,
            steps in prop::collection::vec((0..2_000_u64, 0..60_u64), 1..60),
        ) {
            let rate = Rate::per_second(per_second, Duration::from_secs(burst_s));
            let full = per_second * burst_s * 1_000;
            let mut bucket = Bucket::default();
            let mut level = full;
            let mut now = Duration::ZERO;
            for (millis, tokens) in steps {
                now += Duration::from_millis(millis);
                level = full.min(level + millis * per_second);
                prop_assert_eq!(bucket.available(rate, now), level / 1_000);
                let rest = level.checked_sub(tokens * 1_000);
                prop_assert_eq!(bucket.try_take(rate, tokens, Duration::ZERO, now).is_some(), rest.is_some());
                level = rest.unwrap_or(level);
            }
        }

        #[test]
        fn any_rate_has_an_exact_burst_and_an_exact_delay(per_hour in 1..=1_000_000_u32, burst in 1..100_u32) {
            let mut map = Buckets::default();
            let rate = Rate::per_hour(per_hour, burst);
            let now = Duration::from_secs(7);
            prop_assert_eq!((0..100).filter(|_| map.admit(1, rate, now)).count(), burst as usize);
            let due = now + map.get(&1, rate).delay(rate, 1, now);
            prop_assert!(!map.admit(1, rate, due - Duration::from_nanos(1)));
            prop_assert!(map.admit(1, rate, due));
        }
    }
}
