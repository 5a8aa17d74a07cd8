//! PURE: what a session knows of other servers: who sees it there, whom its client sees there, and its rooms there.

mod outages;
mod tracking;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use althing_base::rules::delivery_rules::is_of_account;
use althing_cluster::routes::BindIndex;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::stanza::{IqType, Kind, PresenceType, Stanza};

/// The id of the pings that the server sends to a room for the session. The client does not get their answers.
const ROOM_PING_ID: &str = "althing-room-ping";

/// XEP-0045 §15.6.2: the presence is about its receiver.
const STATUS_SELF: &str = "110";

/// A set of addresses that knows their size.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Addresses {
    jids: BTreeSet<Jid>,
    bytes: usize,
}

impl Addresses {
    /// Adds an address, unless the set would exceed `max_bytes`. Returns whether the set has changed.
    fn insert(&mut self, jid: &Jid, max_bytes: usize) -> bool {
        let bytes = self.bytes + jid.as_str().len();
        let is_added = bytes <= max_bytes && !self.jids.contains(jid) && self.jids.insert(jid.clone());
        if is_added {
            self.bytes = bytes;
        }
        is_added
    }

    /// Removes an address. Returns whether the set has changed.
    fn remove(&mut self, jid: &Jid) -> bool {
        let is_removed = self.jids.remove(jid);
        if is_removed {
            self.bytes = self.bytes.saturating_sub(jid.as_str().len());
        }
        is_removed
    }

    /// The account and its resources, as far as they are in the set.
    fn of_account(&self, account: &BareJid) -> Vec<Jid> {
        self.jids.iter().filter(|jid| is_of_account(jid, account)).cloned().collect()
    }
}

/// Whether the client is in a room of another server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum JoinState {
    /// The room has confirmed the occupant.
    Joined,
    /// The client was told that it has left, because the server is lost. The room may still have the occupant.
    Lost,
    /// The client has asked to enter again after the loss.
    Rejoining,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct RemoteRoom {
    occupant: Jid,
    join_state: JoinState,
    /// Whether the room has sent a message since the last check.
    #[serde(skip)]
    is_active: bool,
}

/// The state of a session with regard to other servers. It moves with the session, so its fields never change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remote {
    /// Identifies the session's row in the store, once it has written one.
    first_bind: Option<BindIndex>,
    /// The addresses that have got available presence of the session, and no unavailable presence since.
    receivers: Addresses,
    /// The addresses that the client sees as available, without the occupants of rooms.
    seen: Addresses,
    /// Only rooms that have got directed presence are added, which limits their number.
    rooms: BTreeMap<BareJid, RemoteRoom>,
}

impl Remote {
    /// The addresses whose servers concern the session.
    pub fn addresses(&self) -> impl Iterator<Item = &Jid> {
        self.receivers.jids.iter().chain(&self.seen.jids)
    }

    /// The addresses that see the session as available.
    pub fn receivers(&self) -> Vec<Jid> {
        self.receivers.jids.iter().cloned().collect()
    }

    /// Whether no address sees the session as available.
    pub(crate) fn has_no_receivers(&self) -> bool {
        self.receivers.jids.is_empty()
    }

    /// Whether the session has written its row at any time.
    pub(crate) fn has_row(&self) -> bool {
        self.first_bind.is_some()
    }

    /// The client's address in a room of another server.
    pub(super) fn occupant_in(&self, room: &BareJid) -> Option<&Jid> {
        self.rooms.get(room).map(|room| &room.occupant)
    }

    /// Whether the client sees any address of `account` as available.
    pub fn has_seen(&self, account: &BareJid) -> bool {
        !self.seen_of(account).is_empty()
    }

    /// The addresses of `account` that the client sees as available.
    pub(super) fn seen_of(&self, account: &BareJid) -> Vec<Jid> {
        self.seen.of_account(account)
    }

    /// The client has sent available presence to `target`.
    pub(super) fn note_directed(&mut self, target: &Jid) {
        if let Some(room) = self.rooms.get_mut(&target.to_bare())
            && room.join_state == JoinState::Lost
        {
            room.join_state = JoinState::Rejoining;
        }
    }
}

/// Whether `stanza` answers a ping that the server has sent to a room for the session.
pub(crate) fn is_room_ping_answer(stanza: &Stanza) -> bool {
    matches!(stanza.kind(), Kind::Iq(IqType::Result | IqType::Error)) && stanza.id() == Some(ROOM_PING_ID)
}

/// A presence without content.
pub(crate) fn presence(kind: PresenceType, from: &Jid, to: &Jid) -> Stanza {
    Stanza::presence(kind, from.clone(), Some(to.clone()))
}
