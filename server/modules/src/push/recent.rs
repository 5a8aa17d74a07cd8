//! Remembers for a while that a query has found nobody to notify, so that further messages do not cost one each.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// With this many keys, all are forgotten.
const MAX_KEYS: usize = 100_000;

/// Keys that are forgotten after `SECONDS`. One without a time is still being looked up.
pub(super) struct RecentKeys<K, const SECONDS: u64>(Mutex<HashMap<K, Option<Instant>>>);

impl<K, const SECONDS: u64> Default for RecentKeys<K, SECONDS> {
    fn default() -> Self {
        RecentKeys(Mutex::default())
    }
}

impl<K: Hash + Eq + Clone, const SECONDS: u64> RecentKeys<K, SECONDS> {
    /// Adds a key. Returns `true` if it is new: the caller then makes the query, and [forgets](Self::forget) the key before it
    /// notifies anybody. So a burst of messages causes one query, and its notification covers them all.
    pub(super) fn insert(&self, key: &K, now: Instant) -> bool {
        let is_new = !self.contains(key, now);
        if is_new {
            self.set(key, Some(now));
        }
        is_new
    }

    /// Begins a query during which further messages still count, because they may need notifications of their own.
    pub(super) fn begin(&self, key: &K) {
        self.set(key, None);
    }

    /// Adds the key of such a query, unless it was forgotten meanwhile.
    pub(super) fn confirm(&self, key: &K, now: Instant) {
        if let Some(since) = self.0.lock().get_mut(key) {
            since.get_or_insert(now);
        }
    }

    pub(super) fn contains(&self, key: &K, now: Instant) -> bool {
        let since = self.0.lock().get(key).copied().flatten();
        since.is_some_and(|since| now.duration_since(since) < Duration::from_secs(SECONDS))
    }

    fn set(&self, key: &K, since: Option<Instant>) {
        let mut keys = self.0.lock();
        if keys.len() >= MAX_KEYS {
            keys.clear();
        }
        keys.insert(key.clone(), since);
    }

    /// Has the next message read the store again.
    pub(super) fn forget(&self, key: &K) {
        self.0.lock().remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_new_again_when_it_is_forgotten_or_old() {
        let (keys, now) = (RecentKeys::<u8, 5>::default(), Instant::now());
        assert!(keys.insert(&1, now) && !keys.insert(&1, now));
        keys.forget(&1);
        assert!(keys.insert(&1, now) && !keys.insert(&1, now + Duration::from_secs(4)));
        assert!(keys.insert(&1, now + Duration::from_secs(5)));
    }

    #[test]
    fn a_query_that_a_registration_has_overtaken_is_not_remembered() {
        let (keys, now) = (RecentKeys::<u8, 5>::default(), Instant::now());
        [1, 2].iter().for_each(|key| keys.begin(key));
        assert!(!keys.contains(&1, now));
        keys.forget(&2);
        [1, 2].iter().for_each(|key| keys.confirm(key, now));
        assert!(keys.contains(&1, now) && !keys.contains(&2, now));
    }
}
