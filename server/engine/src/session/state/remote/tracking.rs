//! PURE: updates a session's [`Remote`] state from the presence that it sends and receives.

use althing_base::rules::delivery_rules::is_of_account;
use althing_proto::jid::Jid;
use althing_proto::ns;
use althing_proto::stanza::{Kind, PresenceType, Stanza};
use althing_proto::xml::Element;
use althing_storage::{Announcement, MAX_RECEIVER_BYTES};

use super::{Addresses, JoinState, Remote, RemoteRoom, STATUS_SELF};
use crate::session::state::SessionState;

/// Maximum size of the available addresses that a session remembers, in bytes. Further ones stay available for the client if
/// their server is lost.
const MAX_SEEN_BYTES: usize = 128 << 10;

/// An address without a subscription is remembered only below this size, so that strangers leave space for contacts.
const MAX_SEEN_BYTES_FOR_STRANGERS: usize = MAX_SEEN_BYTES / 2;

impl SessionState {
    /// The state with regard to other servers.
    pub fn remote(&self) -> &Remote {
        &self.remote
    }

    /// Whether presence from `peer` could be due to a subscription of an earlier account with this name.
    pub fn may_inherit_subscription(&self, peer: &Jid) -> bool {
        if !self.has_reused_name {
            return false;
        }
        let peer = peer.to_bare();
        !self.subscription(&peer).is_to() && self.remote.occupant_in(&peer).is_none()
    }

    /// Restores the state of the previous actor.
    pub(crate) fn set_remote(&mut self, remote: Remote) {
        self.remote = remote;
    }

    /// The session as its row in the store names it. The first call determines the key of the row.
    pub(crate) fn claim_announcement(&mut self) -> Announcement {
        let first_bind = *self.remote.first_bind.get_or_insert(self.index);
        Announcement { jid: self.jid.clone(), first_bind, bind: self.index }
    }

    /// Records that `to` gets available presence. Returns whether the receivers have changed.
    pub(crate) fn add_remote_receiver(&mut self, to: &Jid) -> bool {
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
    pub(crate) fn remove_remote_receiver(&mut self, to: &Jid) -> bool {
        self.remote.receivers.remove(to)
    }

    /// Records a presence of another server that the client has got. Returns whether the receivers have changed.
    pub(crate) fn see_remote(&mut self, presence: &Stanza) -> bool {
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
    pub(in crate::session::state) fn undirect(&mut self, target: &Jid) {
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
    pub(in crate::session::state) fn forget_remote_presence(&mut self) {
        self.remote.seen = Addresses::default();
    }
}

fn is_about_self(x: &Element) -> bool {
    x.children().any(|child| child.is("status", ns::MUC_USER) && child.attr("code") == Some(STATUS_SELF))
}

#[cfg(test)]
mod tests {
    use althing_cluster::routes::BindIndex;
    use althing_cluster::wire;
    use althing_proto::jid::{BareJid, FullJid};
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
        let hex = data_encoding::HEXLOWER.encode(&bytes);
        assert_eq!(hex, "010701036340640301056340642f720501036d4064056d40642f6e00");
    }
}
