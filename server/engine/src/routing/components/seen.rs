//! PURE: whose available presence a component has received, and at which of its addresses.
//!
//! A session that is lost with its node sends no unavailable presence. Each node notifies its own sessions of the loss
//! (`server/engine/src/session/node_loss.rs`). A component is notified by its host. It gets one unavailable presence for each of its
//! addresses to which the lost session had sent presence, such as the occupant of a room or the contact of a gateway. If
//! [`MAX_SEEN`] is reached, further presences are not remembered. The component is then not notified if their sessions are lost
//! with their node.

use std::collections::HashMap;

use althing_base::rules::known_presences::Lost;
use althing_proto::jid::{FullJid, Jid};

/// The maximum number of pairs of a sender and an address that are remembered for a component.
pub(crate) const MAX_SEEN: usize = 100_000;

/// The remembered pairs, by the hash of the sender's full JID.
#[derive(Debug, Default)]
pub(crate) struct KnownSenders {
    senders: HashMap<u64, Vec<Jid>>,
    pairs: usize,
}

impl KnownSenders {
    /// Records that the address `at` has received available presence. Returns `false` if this cannot be remembered.
    pub(crate) fn available(&mut self, sender: u64, at: &Jid) -> bool {
        if self.senders.get(&sender).is_some_and(|known| known.contains(at)) {
            return true;
        }
        if self.pairs >= MAX_SEEN {
            return false;
        }
        self.pairs += 1;
        self.senders.entry(sender).or_default().push(at.clone());
        true
    }

    /// Records that the address `at` has received unavailable presence.
    pub(crate) fn unavailable(&mut self, sender: u64, at: &Jid) {
        let Some(known) = self.senders.get_mut(&sender) else { return };
        let before = known.len();
        known.retain(|address| address != at);
        self.pairs -= before - known.len();
        if known.is_empty() {
            self.senders.remove(&sender);
        }
    }

    /// Forgets the lost sessions that were seen and are not back. Returns each with the addresses that must be notified.
    pub(crate) fn lost(
        &mut self,
        lost: &Lost,
        is_back: impl Fn(&FullJid) -> bool,
    ) -> Vec<(FullJid, Vec<Jid>)> {
        let mut told = Vec::new();
        for (hash, jid) in lost.sessions() {
            if self.senders.contains_key(&hash)
                && !is_back(jid)
                && let Some(known) = self.senders.remove(&hash)
            {
                self.pairs -= known.len();
                told.push((jid.clone(), known));
            }
        }
        told
    }
}

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher, RandomState};

    use super::*;

    #[test]
    fn p5_what_was_lost_is_told_once_at_each_address_unless_it_is_back() {
        let keys = RandomState::new();
        let [a, b, c]: [FullJid; 3] = ["a@l/1", "b@l/1", "c@l/1"].map(|jid| FullJid::new(jid).unwrap());
        let hash = |jid: &FullJid| keys.hash_one(jid.as_str());
        let [one, two] = ["one@gw", "two@gw"].map(|jid| Jid::new(jid).unwrap());
        let mut seen = KnownSenders::default();
        for (sender, at) in [(&a, &one), (&a, &two), (&a, &one), (&b, &one), (&c, &one)] {
            assert!(seen.available(hash(sender), at));
        }
        seen.unavailable(hash(&b), &one);
        seen.unavailable(hash(&b), &two);
        let lost = Lost::new([a.clone(), b, c.clone()], &keys);
        assert_eq!(seen.lost(&lost, |jid| *jid == c), [(a, vec![one, two])]);
        assert_eq!(seen.pairs, 1);
        assert_eq!(seen.lost(&lost, |_| true), []);
        assert_eq!(seen.lost(&lost, |_| false).len(), 1, "c is gone now");
        assert_eq!((seen.pairs, seen.senders.len()), (0, 0));
    }
}
