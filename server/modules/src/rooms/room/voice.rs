//! PURE: who has no voice, however often they rejoin: muted users, and the participants of a read-only room (§5.1.2, §8.3, §8.4).

use althing_proto::jid::BareJid;
use althing_proto::muc::{Affiliation, Role};
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_proto::time::Timestamp;
use althing_proto::xml::{Element, name};

use super::mute::{Mute, VOICE};
use super::occupants::{Cause, Occupant, Review};
use super::{Handled, Room, require};
use crate::rooms::options::Options;

impl Room {
    /// Whether [`set_mutes`](Self::set_mutes) has been called. That waits until all nodes know mutes and read-only rooms.
    pub(crate) fn stores_mutes(&self) -> bool {
        self.stores_mutes
    }

    /// Sets the mutes as the store has them.
    pub(crate) fn set_mutes(&mut self, mutes: Vec<Mute>) {
        self.mutes = mutes.into_iter().map(|mute| (mute.user.clone(), mute)).collect();
        self.stores_mutes = true;
    }

    fn mute_of(&self, user: &BareJid) -> Option<&Mute> {
        self.mutes.get(user).filter(|mute| mute.is_in_effect(self.facts.now))
    }

    /// Earlier releases and imports have only the flag of a subscription.
    pub(super) fn is_muted(&self, user: &BareJid) -> bool {
        self.mute_of(user).is_some() || self.subscription_of(user).is_some_and(|it| it.is_muted)
    }

    /// Whether a user who would be a participant is a visitor.
    pub(super) fn is_silenced(&self, user: &BareJid) -> bool {
        self.settings.options.is_read_only || self.is_muted(user)
    }

    /// The error for the message of a visitor.
    pub(super) fn lack_of_voice(&self, user: &BareJid) -> StanzaError {
        let reason = match self.mute_of(user).and_then(|mute| mute.until) {
            Some(until) => format!(": you are muted until {}", until.to_xep0082()),
            None if self.is_muted(user) => ": you are muted".to_owned(),
            None if self.settings.options.is_read_only => ": it is read-only".to_owned(),
            None => String::new(),
        };
        StanzaError::new(StanzaCondition::Forbidden, format!("you have no voice in this room{reason}"))
    }

    /// The element for the own presence of a muted occupant.
    pub(super) fn mute_element(&self, occupant: &Occupant) -> Option<Element> {
        if occupant.role != Role::Visitor || !self.is_muted(&occupant.user) {
            return None;
        }
        let until = self.mute_of(&occupant.user).and_then(|mute| mute.until).map(|until| until.to_xep0082());
        Some(Element::builder("muted", VOICE).attr(name!("until").to_owned(), until).build())
    }

    /// Refuses to make the room read-only while an older node could take it over, and ignore that.
    pub(super) fn check_read_only(&self, options: &Options) -> Handled {
        let is_possible = !options.is_read_only || self.settings.options.is_read_only || self.stores_mutes;
        let text = "a room can be read-only once all nodes run this release";
        require(is_possible, StanzaCondition::NotAllowed, text)
    }

    /// Refuses a moderator's change of a role that could not take effect, or could not last.
    pub(super) fn check_voice_change(&self, user: &BareJid, current: Role, new: Role) -> Handled {
        match (current, new) {
            (_, Role::Visitor) => self.check_mute_capacity(user),
            (Role::Visitor, Role::Participant) => require(
                !self.settings.options.is_read_only || self.is_muted(user),
                StanzaCondition::NotAllowed,
                "only moderators have voice in a read-only room",
            ),
            _ => Ok(()),
        }
    }

    fn check_mute_capacity(&self, user: &BareJid) -> Handled {
        require(
            self.mutes.len() < self.facts.config.rooms.affiliations || self.mutes.contains_key(user),
            StanzaCondition::ResourceConstraint,
            "the room has too many mutes (rooms.affiliations): lift some, or ban the user",
        )
    }

    /// Makes a moderator's choice of a role last. Returns whether that has begun or ended a mute.
    pub(super) fn record_voice(&mut self, user: &BareJid, role: Role) -> bool {
        match role {
            // A guest of a moderated room needs no mute, which would outlast the moderation.
            Role::Visitor if self.stores_mutes && self.role_by_affiliation(user) == Role::Participant => {
                self.put_mute(Mute { user: user.clone(), until: None });
                true
            }
            Role::Participant | Role::Moderator => self.delete_mute(user),
            Role::Visitor | Role::None => false,
        }
    }

    /// Mutes a user for an operator, in place of an earlier mute.
    pub(super) fn mute(&mut self, mute: Mute, reason: Option<&str>) -> Handled {
        let user = mute.user.clone();
        let text = "owners and admins of a room cannot be muted: make the user a member first";
        require(self.affiliation(&user) < Affiliation::Admin, StanzaCondition::NotAllowed, text)?;
        self.check_mute_capacity(&user)?;

        self.put_mute(mute);
        self.set_subscription_muted(&user, false);
        for (nick, _) in self.roles_of(&user) {
            self.set_role(&nick, Role::Visitor, &Cause { reason, ..Cause::default() });
        }
        Ok(())
    }

    /// Lifts a mute for an operator.
    pub(super) fn unmute(&mut self, user: &BareJid) -> Handled {
        require(self.is_muted(user), StanzaCondition::UnexpectedRequest, "the user is not muted")?;
        self.end_mute(user);
        Ok(())
    }

    /// Ends a mute, and tells the user even if the role stays the same.
    pub(super) fn end_mute(&mut self, user: &BareJid) {
        self.delete_mute(user);
        self.set_subscription_muted(user, false);

        let role = self.default_role(user).max(Role::Visitor);
        for (nick, _) in self.roles_of(user).into_iter().filter(|(_, current)| *current == Role::Visitor) {
            self.set_role(&nick, role, &Cause::default());
        }
    }

    /// Ends the mutes that have expired by `expiry_time`, in the following steps.
    pub(crate) fn review_mutes(&mut self, expiry_time: Timestamp) {
        let expired = self.mutes.values().filter(|mute| !mute.is_in_effect(expiry_time));
        self.reviews.extend(expired.map(|mute| Review::Expired(mute.clone())));
    }

    /// The role that an occupant has to get instead of its own, because the room's voice has changed.
    pub(super) fn corrected_role(&self, Occupant { user, role, .. }: &Occupant) -> Option<Role> {
        match role {
            Role::Participant if self.is_silenced(user) => Some(Role::Visitor),
            Role::Visitor if self.settings.restores_voice && self.default_role(user) == Role::Participant => {
                Some(Role::Participant)
            }
            _ => None,
        }
    }

    fn put_mute(&mut self, mute: Mute) {
        self.draft.changed_mutes.insert(mute.user.clone());
        self.mutes.insert(mute.user.clone(), mute);
    }

    /// Returns whether the user had a mute.
    pub(super) fn delete_mute(&mut self, user: &BareJid) -> bool {
        let existed = self.mutes.remove(user).is_some();
        if existed {
            self.draft.changed_mutes.insert(user.clone());
        }
        existed
    }
}
