//! PURE: the occupants of rooms that a client sees. With this knowledge, an occupant who comes and goes while the client reads
//! nothing needs no presence.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Maximum number of occupants that a session remembers, in all its rooms.
const MAX_KNOWN_OCCUPANTS: usize = 50_000;

/// The hashes of a room and of an occupant's nickname. They must be the same on all nodes.
#[derive(Debug, Clone, Copy)]
pub struct OccupantHash {
    /// The hash of the room's address.
    pub room: u64,
    /// The hash of the nickname.
    pub nickname: u64,
}

/// The occupants whose latest presence for the client was available. It moves with the session, so its fields never change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownOccupants {
    by_room: BTreeMap<u64, BTreeSet<u64>>,
    count: usize,
    /// Whether the client may see further occupants.
    is_incomplete: bool,
}

impl KnownOccupants {
    /// For a session from a node that does not remember occupants.
    pub fn incomplete() -> Self {
        KnownOccupants { is_incomplete: true, ..KnownOccupants::default() }
    }

    /// Adds an occupant. Returns `true` if the client certainly does not see it yet.
    pub fn insert(&mut self, occupant: OccupantHash) -> bool {
        if self.is_incomplete || self.count >= MAX_KNOWN_OCCUPANTS {
            *self = KnownOccupants::incomplete();
            return false;
        }
        let is_new = self.by_room.entry(occupant.room).or_default().insert(occupant.nickname);
        self.count += usize::from(is_new);
        is_new
    }

    /// Whether the client may see this occupant.
    pub(crate) fn may_contain(&self, occupant: OccupantHash) -> bool {
        self.is_incomplete
            || self.by_room.get(&occupant.room).is_some_and(|all| all.contains(&occupant.nickname))
    }

    /// Removes an occupant.
    pub fn remove(&mut self, occupant: OccupantHash) {
        let Some(nicknames) = self.by_room.get_mut(&occupant.room) else { return };
        self.count -= usize::from(nicknames.remove(&occupant.nickname));
        if nicknames.is_empty() {
            self.by_room.remove(&occupant.room);
        }
    }

    /// Removes all occupants of a room that the client has left.
    pub(crate) fn remove_room(&mut self, room: u64) {
        self.count -= self.by_room.remove(&room).map_or(0, |nicknames| nicknames.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beyond_the_limit_no_occupant_counts_as_new() {
        let mut known = KnownOccupants::default();
        let of = |room, nickname| OccupantHash { room, nickname };
        assert!(known.insert(of(1, 1)) && !known.insert(of(1, 1)));
        known.remove_room(1);
        assert!((0..MAX_KNOWN_OCCUPANTS as u64).all(|nickname| known.insert(of(1, nickname))));
        assert!(!known.insert(of(2, 0)));
        known.remove(of(1, 0));
        assert!(!known.insert(of(2, 0)), "the client has got it, although it is not remembered");
    }
}
