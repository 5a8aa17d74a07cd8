//! PURE: the retraction of a message by its author (XEP-0424) or by a moderator (XEP-0425). The archive keeps a tombstone
//! of the message and of each of its corrections.

use bytes::Bytes;

use althing_base::rules::own_xml;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, Stanza, StanzaCondition};
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::{Element, name};
use althing_storage::{RoomChange, RoomMessage};

use super::rights::reason_in;
use super::{
    Handled, Incoming, MAX_ID_BYTES, Room, bad_request, filtered, limit_size, require, text_element,
};
use althing_upload::RemovedMessage;

/// XEP-0422, which XEP-0425 used before version 0.3.
pub(super) const FASTENING: &str = "urn:xmpp:fasten:0";
const RETRACTION_0: &str = "urn:xmpp:message-retract:0";

/// The stored message that a stanza retracts.
pub(crate) struct Retracted {
    pub(crate) message: RoomMessage,
    /// Its corrections, and the message that it corrects.
    pub(crate) versions: Vec<RoomMessage>,
    /// For an imported message: when an account with its author's name was last deleted.
    pub(crate) author_deleted_at: Option<Timestamp>,
}

/// The id of the message that a stanza to a room retracts.
pub(crate) fn retracted_id(stanza: &Stanza) -> Option<&str> {
    let request = match stanza.kind() {
        Kind::Message(MessageType::Groupchat) => {
            let older = || {
                let fastening = stanza.element().get_child("apply-to", FASTENING);
                fastening.filter(|fastening| fastening.has_child("retract", RETRACTION_0))
            };
            stanza.element().get_child("retract", ns::RETRACTION).or_else(older)
        }
        Kind::Iq(IqType::Set) => {
            stanza.payload().filter(|it| it.has_ns(ns::MODERATION) || it.has_ns(FASTENING))
        }
        _ => None,
    };
    request?.attr("id")
}

/// A message with `marks` in place of its content (XEP-0424 §5). Only the ids that `room` has added stay.
pub(crate) fn tombstone_of(original: &Stanza, room: &BareJid, marks: &[Element]) -> Bytes {
    let mut element = filtered(original, |child| {
        child.has_ns(ns::OCCUPANT_ID)
            || child.is("stanza-id", ns::STANZA_ID) && child.attr("by") == Some(room.as_str())
    });
    for mark in marks {
        element.append_child(mark.clone());
    }
    Stanza::from_parts(original.kind(), original.from().cloned(), original.to().cloned(), element)
        .to_standalone()
        .into()
}

/// Whether a message looks like the room's announcement of a moderation, or like its tombstone.
pub(super) fn claims_moderation(message: &Element) -> bool {
    let is_claim = |element: &Element| element.has_ns(ns::MODERATION) || element.has_ns(ns::MODERATION_0);
    message.children().any(|child| is_claim(child) || child.children().any(is_claim))
}

impl Room {
    /// Whether a stanza has to wait for the next step, because it needs a search for messages that the store does not have yet.
    pub(crate) fn needs_commit_before(&self, stanza: &Stanza) -> bool {
        retracted_id(stanza).is_some()
            && self.draft.changes.iter().any(|change| matches!(change, RoomChange::Message(_)))
    }

    /// Whether the sender can retract a message.
    pub(crate) fn may_retract(&self, incoming: &Incoming<'_>, retracted: &Retracted) -> bool {
        let Retracted { message, author_deleted_at, .. } = retracted;
        let user = &incoming.sender.user;
        match incoming.stanza.kind() {
            Kind::Iq(_) => self.is_moderator(&incoming.sender),
            _ => {
                self.is_author(user, message)
                    || self.settings.occupant_ids(user).has_imported(message, *author_deleted_at)
            }
        }
    }

    /// The message that a stanza retracts. The store does not know yet what this step has removed.
    fn retracted<'a>(&self, incoming: &'a Incoming<'_>) -> Option<&'a Retracted> {
        incoming.found.retracted.as_ref().filter(|it| self.head.messages.contains(&it.message.number()))
    }

    /// Replaces the message that a message retracts. If the room does not have it, the clients decide. Returns whether the room has
    /// lost its subject.
    pub(super) fn retract_own(&mut self, incoming: &Incoming<'_>) -> Handled<bool> {
        let Some(retracted) = self.retracted(incoming) else { return Ok(false) };
        let is_author = self.may_retract(incoming, retracted);
        require(is_author, StanzaCondition::Forbidden, "only its author can retract a message")?;
        // Each version gets a copy of the id.
        limit_size("the id of a retraction", incoming.stanza.id().map_or(0, str::len), MAX_ID_BYTES)?;
        let mark = Element::builder("retracted", ns::RETRACTION)
            .attr(name!("id").to_owned(), incoming.stanza.id())
            .set(name!("stamp"), self.facts.now.to_xep0082());
        Ok(self.replace_by_tombstones(retracted, &[mark.build()]))
    }

    /// XEP-0425 §3. The announcement and the tombstone have the elements of both versions, whichever the moderator has used.
    /// Returns the id of the announcement.
    pub(super) fn moderate(&mut self, incoming: &Incoming<'_>, payload: &Element) -> Handled<StanzaId> {
        let sender = &incoming.sender;
        let occupant = self.occupant_of(&incoming.sender.jid);
        require(
            self.is_moderator(sender),
            StanzaCondition::Forbidden,
            "only moderators can retract the messages of others",
        )?;
        let request = payload.get_child("moderate", ns::MODERATION_0).unwrap_or(payload);
        let retracts =
            request.has_child("retract", ns::RETRACTION) || request.has_child("retract", RETRACTION_0);
        let id = if retracts { payload.attr("id") } else { None };
        let id = id.ok_or_else(|| bad_request("an id and <retract/> are needed"))?;
        let reason = reason_in(request)?;
        let message = self.retracted(incoming);
        // Without an archive, clients still show messages that the room has forgotten.
        let is_known = message.is_some() || !self.is_archived() && id.parse::<StanzaId>().is_ok();
        require(is_known, StanzaCondition::ItemNotFound, "the room has no message with this id")?;
        self.check_disk()?;

        let by = occupant.map_or(self.jid.to_string(), |occupant| occupant.address.to_string());
        let moderator = self.occupant_id(&sender.user);
        let stamp = self.facts.now.to_xep0082();
        let moderated = |namespace| {
            Element::builder("moderated", namespace).set(name!("by"), &by).append(moderator.clone())
        };
        let reason = |namespace| reason.as_deref().map(|text| text_element("reason", namespace, text));
        let current = |name| {
            Element::builder(name, ns::RETRACTION)
                .append(moderated(ns::MODERATION))
                .append_all(reason(ns::RETRACTION))
        };
        let older = |action: Element| {
            moderated(ns::MODERATION_0).append(action).append_all(reason(ns::MODERATION_0)).build()
        };

        let announcement_id = self.unique_id().to_string();
        let has_lost_subject = message.is_some_and(|message| {
            let marks = [
                current("retracted").set(name!("id"), &announcement_id).set(name!("stamp"), &stamp).build(),
                older(Element::builder("retracted", RETRACTION_0).set(name!("stamp"), &stamp).build()),
            ];
            self.replace_by_tombstones(message, &marks)
        });
        let fastening =
            Element::builder("apply-to", FASTENING).append(older(Element::bare("retract", RETRACTION_0)));
        let children = [current("retract"), fastening].map(|child| child.set(name!("id"), id).build());
        let mut announcement = self.own_message(MessageType::Groupchat, children).element().clone();
        announcement.set(name!("id"), announcement_id);
        let id = self.publish_message(self.jid.clone().into(), None, announcement);
        if has_lost_subject {
            self.announce_removed_subject();
        }
        Ok(id)
    }

    /// Replaces all versions of a message in archive and history. Returns whether one of them had set the current subject.
    fn replace_by_tombstones(&mut self, retracted: &Retracted, marks: &[Element]) -> bool {
        let mut has_lost_subject = false;
        for message in [&retracted.message].into_iter().chain(&retracted.versions) {
            let Some(original) = own_xml::read_stanza(&message.archived.xml) else { continue };
            if message.archived.retracted {
                continue;
            }

            has_lost_subject |= self.retract_subject(original.element(), message.author.as_ref());
            if let Some(author) = message.author.clone() {
                let original = message.archived.clone();
                self.draft.removed.push(RemovedMessage { author, room: Some(self.jid.clone()), original });
            }

            let mut tombstone = RoomMessage { is_history: false, ..message.clone() };
            tombstone.archived.retracted = true;
            tombstone.archived.xml = tombstone_of(&original, &self.jid, marks);
            self.history.retain(|other| other.number() != message.number());
            // The first one is committed with the retraction, however full the step is.
            match message.number() == retracted.message.number() {
                true => self.store_retraction(tombstone),
                false => self.retracted.push_back(tombstone),
            }
        }
        has_lost_subject
    }

    /// Replaces a retracted message in the archive, and in the accounts of subscribers.
    pub(super) fn store_retraction(&mut self, tombstone: RoomMessage) {
        if self.head.messages.contains(&tombstone.number()) {
            self.record_retracted_events(&tombstone);
        }
        self.store_tombstone(tombstone);
    }

    pub(super) fn store_tombstone(&mut self, tombstone: RoomMessage) {
        // The row of a removed message would never be deleted again.
        if self.head.messages.contains(&tombstone.number()) {
            self.draft.stored_bytes += tombstone.archived.xml.len();
            self.draft.changes.push(RoomChange::Message(tombstone));
        }
    }
}
