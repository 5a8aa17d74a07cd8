//! PURE: the ids of the last messages that a session has received, because a message can arrive in more than one way.

use std::collections::VecDeque;
use std::time::Duration;

use foldhash::HashSet;
use tokio::time::Instant;

use althing_proto::stanza_id::StanzaId;

/// The number of ids that are remembered regardless of their age.
const MIN_RECENT_IDS: usize = 256;

/// The largest number of ids that are remembered.
const MAX_RECENT_IDS: usize = 4_096;

/// How long more than [`MIN_RECENT_IDS`] ids are remembered: a stanza can wait for so long if a lost node has not answered for it.
const RECENT_TIME: Duration = Duration::from_secs(90);

/// The ids of the last messages that a session has received.
#[derive(Debug, Default)]
pub(crate) struct RecentIds {
    known: HashSet<StanzaId>,
    /// In the order of arrival.
    order: VecDeque<(StanzaId, Instant)>,
}

impl RecentIds {
    /// Starts with the ids of messages that another session has received, at `now` at the latest.
    pub(crate) fn new(ids: Vec<StanzaId>, now: Instant) -> Self {
        let mut recent = RecentIds::default();
        for id in ids {
            recent.insert(id, now);
        }
        recent
    }

    /// Adds an id. Returns `false` if it is already known.
    pub(crate) fn insert(&mut self, id: StanzaId, now: Instant) -> bool {
        if !self.known.insert(id) {
            return false;
        }
        self.order.push_back((id, now));
        while self.order.len() > MIN_RECENT_IDS
            && let Some((first, at)) = self.order.front().copied()
            && (self.order.len() > MAX_RECENT_IDS || now >= at + RECENT_TIME)
        {
            self.order.pop_front();
            self.known.remove(&first);
        }
        // The memory of a burst is freed with its ids.
        if self.order.capacity() > 4 * self.order.len() {
            self.order.shrink_to_fit();
            self.known.shrink_to_fit();
        }
        true
    }

    pub(crate) fn contains(&self, id: StanzaId) -> bool {
        self.known.contains(&id)
    }

    /// All ids, the oldest first.
    pub(crate) fn ids(&self) -> impl Iterator<Item = StanzaId> {
        self.order.iter().map(|(id, _)| *id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: usize) -> StanzaId {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&number.to_be_bytes());
        StanzaId::from_bytes(bytes)
    }

    #[test]
    fn r18_what_has_come_lately_is_known_and_what_is_remembered_is_bounded() {
        let now = Instant::now();
        let mut recent = RecentIds::new(vec![id(0), id(1)], now);
        assert!(!recent.insert(id(0), now));
        assert!((2..MAX_RECENT_IDS).all(|number| recent.insert(id(number), now)));
        assert!(!recent.insert(id(0), now), "none of them is old");
        assert!(recent.insert(id(MAX_RECENT_IDS), now));
        assert!(!recent.insert(id(1), now));
        assert!(recent.insert(id(0), now), "too many: the oldest is forgotten");
        assert!(recent.insert(id(MAX_RECENT_IDS + 1), now + RECENT_TIME));
        assert_eq!(
            recent.ids().count(),
            MIN_RECENT_IDS,
            "and so are those that came long ago, but for the last ones"
        );
        assert!(!recent.insert(id(MAX_RECENT_IDS), now + RECENT_TIME));
    }
}
