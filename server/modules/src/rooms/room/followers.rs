//! PURE: the followers of a members-only room, and the texts that they are notified of. A follower is a member of this server who has
//! entered the room, or was added by an operator or application, and has not left it by a request of its own. Membership alone is not
//! enough, since anybody can grant it.

use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;
use althing_proto::stanza::Stanza;
use althing_storage::RoomChange;

use super::Room;
use crate::push::{self, Text};

impl Room {
    /// Whether the room notifies its followers of each text.
    pub(crate) fn notifies_followers(&self) -> bool {
        self.has_followers() && self.facts.config.push.enabled
    }

    fn has_followers(&self) -> bool {
        self.settings.options.is_members_only
    }

    fn is_local_member(&self, user: &BareJid) -> bool {
        self.affiliation(user) >= Affiliation::Member && self.facts.config.serves(user.domain().as_str())
    }

    /// Makes the occupant with this nickname a follower.
    pub(super) fn record_follower(&mut self, nick: &str) {
        let user = self.occupants.get(nick).map(|occupant| &occupant.user);
        if let Some(user) = user.filter(|user| self.has_followers() && self.is_local_member(user)).cloned() {
            self.draft.followers.insert(user, Some(nick.to_owned()));
        }
    }

    /// Makes a member whom an operator or application has just added a follower.
    pub(super) fn record_added_follower(&mut self, user: &BareJid) {
        if self.has_followers() && self.is_local_member(user) && !self.is_subscribed_to_messages(user) {
            let nick = self.members.get(user).and_then(|member| member.nick.clone());
            let nick = nick.or_else(|| user.node().map(|name| name.as_str().to_owned()));
            self.draft.followers.entry(user.clone()).or_insert(nick);
        }
    }

    /// A client of `user` has left by a request of its own. The user stays a follower while another client is in the room.
    pub(crate) fn end_follower(&mut self, user: &BareJid) {
        if self.is_local_member(user) && !self.occupants.values().any(|occupant| occupant.user == *user) {
            self.draft.followers.insert(user.clone(), None);
        }
    }

    /// A subscriber follows the room only while it is an occupant. Otherwise its events alert it.
    pub(super) fn end_subscribed_follower(&mut self, user: &BareJid) {
        if self.is_subscribed_to_messages(user) {
            self.end_follower(user);
        }
    }

    /// Adds a message to the texts of the step, if it alerts followers.
    pub(super) fn record_text(&mut self, message: &Stanza, author: &BareJid, number: Option<u64>) {
        if self.notifies_followers() && push::is_alert(message.element()) {
            self.draft.changes.extend(number.map(RoomChange::Unnotified));
            let is_shown = self.settings.options.password.is_none();
            self.draft.texts.push(Text {
                number,
                author: author.clone(),
                message: message.clone(),
                is_shown,
            });
        }
    }
}
