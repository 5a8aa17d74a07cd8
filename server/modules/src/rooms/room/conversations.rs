//! PURE: which members have the room among their conversations, and the activity to report to them.
//!
//! Anyone can create a room and add members. So a member whom another user has added is *unlisted* until the first visit.

use std::collections::BTreeSet;
use std::time::Duration;

use althing_base::rules::delivery_rules::is_receipt;
use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;
use althing_proto::stanza_id::StanzaId;
use althing_proto::xml::Element;

use super::Room;
use crate::inbox::unread::marked_id;

/// After a takeover, a last message of up to this age is reported again, because the previous node may have failed first.
const REPEATED_ACTIVITY_AGE: Duration = Duration::from_secs(30);

/// The activity since the last report.
#[derive(Default)]
pub(super) struct Activity {
    /// The last archived message that concerns any member.
    last: Option<StanzaId>,
    /// Whether all members are notified.
    is_for_all: bool,
    /// Otherwise only these are: the room is a new conversation for them, or they have marked a message as read.
    users: BTreeSet<BareJid>,
    is_renamed: bool,
}

impl Activity {
    /// Records an archived message. A marker concerns only its author, whose other sessions update their unread counts.
    pub(super) fn record(&mut self, id: StanzaId, message: &Element, author: Option<&BareJid>) {
        if !is_receipt(message) {
            self.is_for_all = true;
        } else if marked_id(message).is_some() {
            self.users.extend(author.cloned());
        } else {
            return;
        }
        self.last = Some(id);
    }

    /// Records a new name of the room. Only occupants get the notice of a new configuration, but all members list the name.
    pub(super) fn record_renaming(&mut self) {
        self.is_renamed = true;
        self.is_for_all = true;
    }
}

/// Activity, and the members to notify of it.
pub(crate) struct Report {
    pub(crate) last: Option<StanzaId>,
    pub(crate) new_name: Option<String>,
    pub(crate) members: Vec<BareJid>,
}

impl Room {
    /// Whether [`set_unlisted`](Self::set_unlisted) has been called.
    pub(crate) fn knows_unlisted(&self) -> bool {
        self.unlisted.is_some()
    }

    /// Sets the unlisted members as the store has them.
    pub(crate) fn set_unlisted(&mut self, users: Vec<BareJid>) {
        self.unlisted = Some(users.into_iter().collect());
        let last = self.history.back().map(|message| &message.archived);
        self.activity.last =
            last.filter(|it| self.facts.now.since(it.stamp) < REPEATED_ACTIVITY_AGE).map(|it| it.id);
        self.activity.is_for_all = self.activity.last.is_some();
    }

    /// Hides the room from the conversations of a new member.
    pub(super) fn unlist_for(&mut self, user: &BareJid) {
        if let Some(unlisted) = &mut self.unlisted
            && self.facts.config.serves(user.domain().as_str())
        {
            unlisted.insert(user.clone());
            self.draft.unlisted.insert(user.clone(), true);
        }
    }

    /// Stops hiding the room from a user.
    pub(super) fn list_for(&mut self, user: &BareJid) {
        if self.unlisted.as_mut().is_some_and(|unlisted| unlisted.remove(user)) {
            self.draft.unlisted.insert(user.clone(), false);
            self.activity.users.insert(user.clone());
        }
    }

    /// Tells the other sessions of these members that they have read further, as an archived marker would.
    pub(crate) fn record_readers(&mut self, readers: Vec<BareJid>) {
        self.activity.users.extend(readers);
    }

    /// Whether there is activity to report.
    pub(crate) fn has_activity(&self) -> bool {
        self.activity.is_for_all || !self.activity.users.is_empty()
    }

    /// Takes the activity, for those members who list the room and pass `is_wanted`. If `candidates` returns a list, it is
    /// searched instead of all members.
    pub(crate) fn take_activity(
        &mut self,
        candidates: impl FnOnce() -> Option<Vec<BareJid>>,
        is_wanted: impl Fn(&Room, &BareJid) -> bool,
    ) -> Report {
        let Activity { last, is_for_all, users, is_renamed } = std::mem::take(&mut self.activity);
        let room = &*self;
        let is_readable = room.is_archived() && room.settings.is_readable_by_members();
        let is_recipient = |user: &&BareJid| {
            is_wanted(room, user)
                && room.unlisted.as_ref().is_some_and(|unlisted| !unlisted.contains(*user))
                && room.affiliation(user) >= Affiliation::Member
        };
        let members = match is_for_all {
            _ if !is_readable => Vec::new(),
            true => match candidates() {
                Some(users) => users.iter().filter(is_recipient).cloned().collect(),
                None => room.members.keys().filter(is_recipient).cloned().collect(),
            },
            false => users.iter().filter(is_recipient).cloned().collect(),
        };
        let new_name = is_renamed.then(|| room.settings.options.name.clone());
        Report { last, new_name, members }
    }
}
