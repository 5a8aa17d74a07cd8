//! PURE: the messages that an application sends in the name of a user who need not be in the room, or of the room itself.

use althing_proto::jid::Jid;
use althing_proto::muc::{Affiliation, Role};
use althing_proto::stanza::{Kind, StanzaCondition};
use althing_proto::stanza_id::StanzaId;
use althing_storage::{RoomChange, SendKey, SendRecord};

use super::{Handled, Incoming, Room, Sender, require, retracted_id};

impl Room {
    /// Whether this step has the message of a request with the name of `key`.
    pub(crate) fn has_posted(&self, key: SendKey) -> bool {
        let is_same =
            |change: &RoomChange| matches!(change, RoomChange::Send(record) if record.key.name == key.name);
        self.draft.changes.iter().any(is_same)
    }

    /// Handles a message to all occupants, or a request to moderate one, and commits its record with it.
    pub(crate) fn post(&mut self, incoming: &Incoming<'_>, key: SendKey) -> Handled {
        if !self.exists_for(&incoming.sender) {
            return Err(self.absence());
        }
        let id = match (incoming.stanza.kind(), incoming.stanza.payload()) {
            (Kind::Iq(_), Some(request)) => self.moderate(incoming, request)?,
            _ => self.post_message(incoming)?,
        };
        let stamp = self.last_stamp.map_or(self.facts.now, |last| last.max(self.facts.now));
        self.draft.changes.push(RoomChange::Send(SendRecord { key, id, stamp }));
        Ok(())
    }

    fn post_message(&mut self, incoming: &Incoming<'_>) -> Handled<StanzaId> {
        let (address, role) = self.author(&incoming.sender)?;
        // Without an archive, clients still show messages that the room has forgotten.
        let needs_message = retracted_id(incoming.stanza).is_some() && self.is_archived();
        let is_missing = needs_message && incoming.found.retracted.is_none();
        require(!is_missing, StanzaCondition::ItemNotFound, "the room has no message with this id")?;
        self.send_to_all(incoming, address, role)
    }

    /// The address and the role that a sender has in the room, or would get.
    pub(super) fn author(&self, Sender { user, .. }: &Sender) -> Handled<(Jid, Role)> {
        if *user == self.jid {
            return Ok((self.jid.clone().into(), Role::Moderator));
        }

        let affiliation = self.affiliation(user);
        let role = self.default_role(user);
        require(
            affiliation != Affiliation::Outcast,
            StanzaCondition::Forbidden,
            "the sender is banned from this room",
        )?;
        let is_admitted = role != Role::None;
        require(is_admitted, StanzaCondition::RegistrationRequired, "only members can write to this room")?;

        if let Some(occupant) = self.occupants.values().find(|occupant| occupant.user == *user) {
            return Ok((occupant.address.clone().into(), occupant.role));
        }
        let is_open = self.settings.options.password.is_none() || affiliation >= Affiliation::Member;
        require(
            is_open,
            StanzaCondition::NotAuthorized,
            "the room has a password, and the sender is not a member",
        )?;

        let reserved = self.members.get(user).and_then(|member| member.nick.as_deref());
        let name = reserved.or(user.node().map(|name| name.as_str())).unwrap_or_default();
        // Another member must not silence the sender by taking the name. The loop ends, because each attempt that fails has met
        // a different occupant or reservation.
        let mut address = self.address_for(name)?;
        let mut number = 1_u32;
        while self.check_nick_owner(address.resource().as_str(), user).is_err() {
            number += 1;
            address = self
                .address_for(&format!("{name} ({number})"))
                .or_else(|_| self.address_for(&format!("({number})")))?;
        }
        Ok((address.into(), role))
    }
}
