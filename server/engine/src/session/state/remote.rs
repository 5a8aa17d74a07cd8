//! PURE: what a session knows of other servers: who sees it there, whom its client sees there, and its rooms there.

mod outages;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use althing_base::rules::delivery_rules::is_of_account;
use althing_cluster::routes::BindIndex;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, PresenceType, Stanza};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};
use althing_storage::{Announcement, MAX_RECEIVER_BYTES};

use super::SessionState;

/// Maximum size of the available addresses that a session remembers, in bytes. Further ones stay available for the client if
/// their server is lost.
const MAX_SEEN_BYTES: usize = 128 << 10;

/// An address without a subscription is remembered only below this size, so that strangers leave space for contacts.
const MAX_SEEN_BYTES_FOR_STRANGERS: usize = MAX_SEEN_BYTES / 2;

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
    #[must_use]
    pub fn receivers(&self) -> Vec<Jid> {
        self.receivers.jids.iter().cloned().collect()
    }

    /// Whether no address sees the session as available.
    #[must_use]
    pub fn has_no_receivers(&self) -> bool {
        self.receivers.jids.is_empty()
    }

    /// Whether the session has written its row at any time.
    #[must_use]
    pub fn has_row(&self) -> bool {
        self.first_bind.is_some()
    }

    /// The client's address in a room of another server.
    pub(super) fn occupant_in(&self, room: &BareJid) -> Option<&Jid> {
        self.rooms.get(room).map(|room| &room.occupant)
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

impl SessionState {
    /// The state with regard to other servers.
    #[must_use]
    pub fn remote(&self) -> &Remote {
        &self.remote
    }

    /// Restores the state of the previous actor.
    pub fn set_remote(&mut self, remote: Remote) {
        self.remote = remote;
    }

    /// The session as its row in the store names it. The first call determines the key of the row.
    pub fn claim_announcement(&mut self) -> Announcement {
        let first_bind = *self.remote.first_bind.get_or_insert(self.index);
        Announcement { jid: self.jid.clone(), first_bind, bind: self.index }
    }

    /// Records that `to` gets available presence. Returns whether the receivers have changed.
    pub fn add_remote_receiver(&mut self, to: &Jid) -> bool {
        if to.is_bare() {
            return self.remote.receivers.insert(to, MAX_RECEIVER_BYTES);
        }
        let account = Jid::from(to.to_bare());
        // The answer to a probe goes to a resource that the contact chooses. Its account covers all of them.
        let receiver = if self.directed.contains(to) { to } else { &account };
        let receivers = &mut self.remote.receivers;
        !receivers.jids.contains(&account) && receivers.insert(receiver, MAX_RECEIVER_BYTES)
    }

    /// Records that `to` has got unavailable presence. Returns whether the receivers have changed.
    pub fn remove_remote_receiver(&mut self, to: &Jid) -> bool {
        self.remote.receivers.remove(to)
    }

    /// Records a presence of another server that the client has got. Returns whether the receivers have changed.
    pub fn see_remote(&mut self, presence: &Stanza) -> bool {
        let (Kind::Presence(kind), Some(from)) = (presence.kind(), presence.from()) else { return false };
        let of_room = presence.element().get_child("x", ns::MUC_USER);
        match (kind, of_room) {
            (PresenceType::Error, _) => return self.see_refusal(from),
            (PresenceType::Available, Some(x)) if is_about_self(x) => return self.enter_remote_room(from),
            (PresenceType::Unavailable, Some(x)) if is_about_self(x) => return self.leave_remote_room(from),
            (PresenceType::Available, None) => {
                let is_contact = self.subscription(&from.to_bare()).is_to();
                let max_bytes = if is_contact { MAX_SEEN_BYTES } else { MAX_SEEN_BYTES_FOR_STRANGERS };
                self.remote.seen.insert(from, max_bytes);
            }
            // RFC 6121 §4.3.2: the bare JID answers for an account without available resources.
            (PresenceType::Unavailable, None) if from.is_bare() => {
                for jid in self.remote.seen_of(&from.to_bare()) {
                    self.remote.seen.remove(&jid);
                }
            }
            (PresenceType::Unavailable, None) => _ = self.remote.seen.remove(from),
            _ => {}
        }
        false
    }

    /// The room confirms `occupant`, whose nickname it may have chosen itself (XEP-0045 §7.2.2).
    fn enter_remote_room(&mut self, occupant: &Jid) -> bool {
        let room = occupant.to_bare();
        let asked: Vec<Jid> = self.directed.iter().filter(|to| is_of_account(to, &room)).cloned().collect();
        if asked.is_empty() {
            return false;
        }
        let mut is_changed = false;
        if !self.directed.contains(occupant) {
            for target in &asked {
                self.forget_target(target);
            }
            self.directed.insert(occupant.clone());
            self.add_remote_receiver(occupant);
            is_changed = true;
        }
        let directed = &self.directed;
        self.remote.rooms.retain(|_, room| directed.contains(&room.occupant));
        self.remote.rooms.insert(
            room,
            RemoteRoom { occupant: occupant.clone(), join_state: JoinState::Joined, is_active: true },
        );
        is_changed
    }

    /// The client has left, was removed, or has changed its nickname (XEP-0045 §7.14, §8.2, §7.6).
    fn leave_remote_room(&mut self, occupant: &Jid) -> bool {
        let room = occupant.to_bare();
        // Other cases are the answer to a departure after which the client has asked to enter again, or the server's own
        // notice of a loss.
        let is_in = |known: &RemoteRoom| known.join_state == JoinState::Joined && known.occupant == *occupant;
        if !self.remote.rooms.get(&room).is_some_and(is_in) {
            return false;
        }
        self.remote.rooms.remove(&room);
        self.forget_target(occupant)
    }

    /// The client has sent unavailable presence to `target`.
    pub(super) fn undirect(&mut self, target: &Jid) {
        self.directed.remove(target);
        self.remote.rooms.retain(|_, room| room.occupant != *target);
    }

    /// A room that refuses another nickname keeps the present one (XEP-0045 §7.6).
    fn see_refusal(&mut self, from: &Jid) -> bool {
        let Some(room) = self.remote.rooms.get_mut(&from.to_bare()) else { return false };
        if room.join_state == JoinState::Rejoining {
            room.join_state = JoinState::Lost;
        }
        room.occupant != *from && self.forget_target(from)
    }

    fn forget_target(&mut self, target: &Jid) -> bool {
        self.directed.remove(target);
        self.remote.receivers.remove(target)
    }

    /// Forgets whom the client sees, because it gets no more updates.
    pub(super) fn forget_remote_presence(&mut self) {
        self.remote.seen = Addresses::default();
    }
}

/// Whether `stanza` answers a ping that the server has sent to a room for the session.
#[must_use]
pub fn is_room_ping_answer(stanza: &Stanza) -> bool {
    matches!(stanza.kind(), Kind::Iq(IqType::Result | IqType::Error)) && stanza.id() == Some(ROOM_PING_ID)
}

fn is_about_self(x: &Element) -> bool {
    x.children().any(|child| child.is("status", ns::MUC_USER) && child.attr("code") == Some(STATUS_SELF))
}

/// A presence without content.
pub(crate) fn presence(kind: PresenceType, from: &Jid, to: &Jid) -> Stanza {
    let element = Element::builder("presence", ns::CLIENT).set(name!("type"), kind.name()).build();
    Stanza::from_parts(Kind::Presence(kind), Some(from.clone()), Some(to.clone()), element)
}

#[cfg(test)]
mod tests {
    use althing_cluster::wire;
    use althing_proto::jid::FullJid;
    use althing_proto::roster::{RosterItem, Subscription};

    use super::*;
    use crate::core::effect::SessionChange;

    fn jid(text: &str) -> Jid {
        Jid::new(text).unwrap()
    }

    fn session() -> SessionState {
        let item = RosterItem::new(BareJid::new("c@d").unwrap());
        let roster = vec![RosterItem { subscription: Subscription::Both, ..item }];
        SessionState::new(FullJid::new("a@b/r").unwrap(), BindIndex(7), 0, roster)
    }

    fn available(from: &str) -> Stanza {
        let element = Element::bare("presence", ns::CLIENT);
        Stanza::from_parts(Kind::Presence(PresenceType::Available), Some(jid(from)), None, element)
    }

    #[test]
    fn strangers_leave_space_for_contacts_and_probes_add_one_receiver() {
        let mut state = session();
        for number in 0..1_000 {
            state.see_remote(&available(&format!("stranger@e/{number:0>500}")));
            state.add_remote_receiver(&jid(&format!("c@d/{number}")));
        }
        assert!(state.remote.seen.bytes <= MAX_SEEN_BYTES_FOR_STRANGERS);
        assert_eq!(state.remote.receivers(), [jid("c@d")]);
        state.see_remote(&available(&format!("c@d/{:0>600}", 1)));
        assert_eq!(state.on_server_lost(jid("d").domain()).len(), 1);
    }

    /// Nodes of different releases must be able to exchange sessions.
    #[test]
    fn golden_bytes() {
        let mut state = session();
        state.claim_announcement();
        state.add_remote_receiver(&jid("c@d"));
        state.see_remote(&available("c@d/r"));
        state.apply(SessionChange::Directed(jid("m@d/n")));
        state.enter_remote_room(&jid("m@d/n"));
        let bytes = wire::encode(state.remote()).unwrap();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "010701036340640301056340642f720501036d4064056d40642f6e00");
    }
}
