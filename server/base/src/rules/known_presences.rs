//! PURE: the addresses whose available presence a client has received, and the sessions that were lost with a failed node.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use althing_proto::jid::{FullJid, Jid};
use althing_proto::stanza::{PresenceType, Stanza};

/// Maximum number of addresses that a session remembers.
pub const MAX_SEEN: usize = 10_000;

/// The full JIDs from which a client has received available presence and no unavailable presence since, as sorted hashes.
#[derive(Debug, Clone, Default)]
pub struct KnownPresences {
    hashes: Vec<u64>,
}

impl KnownPresences {
    /// Adds an address after its available presence was delivered. Returns `false` if the limit is reached.
    pub fn available(&mut self, hash: u64) -> bool {
        if let Err(at) = self.hashes.binary_search(&hash) {
            if self.hashes.len() >= MAX_SEEN {
                return false;
            }
            self.hashes.insert(at, hash);
        }
        true
    }

    /// Removes an address after its unavailable presence was delivered.
    pub fn unavailable(&mut self, hash: u64) {
        if let Ok(at) = self.hashes.binary_search(&hash) {
            self.hashes.remove(at);
            if self.hashes.is_empty() {
                self.clear();
            }
        }
    }

    /// Whether the client sees the address as available.
    pub fn contains(&self, hash: u64) -> bool {
        self.hashes.binary_search(&hash).is_ok()
    }

    /// The hashes, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u64> {
        self.hashes.iter().copied()
    }

    /// The number of addresses.
    pub fn len(&self) -> usize {
        self.hashes.len()
    }

    /// Whether there are no addresses.
    pub fn is_empty(&self) -> bool {
        self.hashes.is_empty()
    }

    /// Removes all addresses and frees the memory.
    pub fn clear(&mut self) {
        self.hashes = Vec::new();
    }
}

/// The sessions that were lost with a failed node, by the hash of their address.
#[derive(Debug)]
pub struct Lost {
    sessions: HashMap<u64, FullJid>,
    /// Whether the node may have stored messages without notifying their receivers.
    pub is_crash: bool,
}

impl Lost {
    /// Hashes the addresses with `keys`, the keys of this node.
    pub fn new(sessions: impl IntoIterator<Item = FullJid>, keys: &RandomState) -> Self {
        let hashed = sessions.into_iter().map(|jid| (keys.hash_one(jid.as_str()), jid));
        Lost { sessions: hashed.collect(), is_crash: false }
    }

    /// All sessions, each with its hash.
    pub fn sessions(&self) -> impl Iterator<Item = (u64, &FullJid)> {
        self.sessions.iter().map(|(hash, jid)| (*hash, jid))
    }

    /// The lost sessions that a client sees as available. Iterates over the smaller of the two sets.
    pub fn seen_by<'a>(&'a self, seen: &KnownPresences) -> Vec<&'a FullJid> {
        if seen.len() < self.sessions.len() {
            return seen.iter().filter_map(|hash| self.sessions.get(&hash)).collect();
        }
        let sessions = self.sessions.iter().filter(|(hash, _)| seen.contains(**hash));
        sessions.map(|(_, jid)| jid).collect()
    }
}

/// The unavailable presence of a session that can no longer send it itself (RFC 6121 §4.5.2).
pub fn unavailable(from: &FullJid, to: impl Into<Jid>) -> Stanza {
    Stanza::presence(PresenceType::Unavailable, from.clone(), Some(to.into()))
}

#[cfg(test)]
mod seen_tests {
    use super::*;

    #[test]
    fn what_is_seen_is_kept_once_until_it_is_gone() {
        let mut seen = KnownPresences::default();
        for hash in [5, 3, 5, 9] {
            assert!(seen.available(hash));
        }
        assert_eq!(seen.iter().collect::<Vec<_>>(), [3, 5, 9]);
        seen.unavailable(5);
        seen.unavailable(5);
        assert!(!seen.contains(5) && seen.contains(9));
        seen.unavailable(3);
        seen.unavailable(9);
        assert_eq!(seen.hashes.capacity(), 0, "nothing seen takes nothing");
    }

    #[test]
    fn memory_is_bounded() {
        let mut seen = KnownPresences::default();
        assert!((0..MAX_SEEN as u64).all(|hash| seen.available(hash)));
        assert!(!seen.available(u64::MAX));
        assert!(seen.available(7), "known already");
        assert_eq!(seen.len(), MAX_SEEN);
    }
}

#[cfg(test)]
mod lost_tests {
    use super::*;

    #[test]
    fn the_seen_ones_are_found_from_either_side() {
        let keys = RandomState::new();
        let jid = |n: u64| FullJid::new(&format!("u{n}@b/r")).unwrap();
        let seen = |range: std::ops::Range<u64>| {
            let mut seen = KnownPresences::default();
            range.for_each(|n| assert!(seen.available(keys.hash_one(jid(n).as_str()))));
            seen
        };
        let lost = Lost::new((0..10).map(jid), &keys);
        for range in [8..12, 8..40] {
            let mut found: Vec<_> = lost.seen_by(&seen(range)).into_iter().cloned().collect();
            found.sort();
            assert_eq!(found, [jid(8), jid(9)]);
        }
        assert!(lost.seen_by(&KnownPresences::default()).is_empty());
    }
}
