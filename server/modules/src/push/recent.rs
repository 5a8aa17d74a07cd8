//! Remembers for a while that a query has found nobody to notify, so that further messages do not cost one each.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// With this many keys, all are forgotten.
const MAX_KEYS: usize = 100_000;

/// Keys that are forgotten after `SECONDS`.
pub(super) struct RecentKeys<K, const SECONDS: u64>(Mutex<HashMap<K, Instant>>);

impl<K, const SECONDS: u64> Default for RecentKeys<K, SECONDS> {
    fn default() -> Self {
        RecentKeys(Mutex::default())
    }
}

impl<K: Hash + Eq + Clone, const SECONDS: u64> RecentKeys<K, SECONDS> {
    /// Adds a key. Returns `true` if it is new: the caller then makes the query, and [forgets](Self::forget) the key before it
    /// notifies anybody. So a burst of messages causes one query, and its notification covers them all.
    pub(super) fn insert(&self, key: &K, now: Instant) -> bool {
        let mut keys = self.0.lock();
        if keys.get(key).is_some_and(|since| now.duration_since(*since) < Duration::from_secs(SECONDS)) {
            return false;
        }
        if keys.len() >= MAX_KEYS {
            keys.clear();
        }
        keys.insert(key.clone(), now);
        true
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
}
