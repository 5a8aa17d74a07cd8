//! PURE: the retraction of a message by its author (XEP-0424) or by a moderator (XEP-0425). The archive keeps a tombstone.

use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, Stanza, StanzaCondition};
use althing_proto::stanza_id::StanzaId;
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::{Element, name};

use super::rights::reason_in;
use super::{Handled, Incoming, Room, bad_request, filtered, require, text_element};
use crate::core::own_xml;
use crate::storage::{RoomChange, RoomMessage};

/// XEP-0422, which XEP-0425 used before version 0.3.
pub(super) const FASTENING: &str = "urn:xmpp:fasten:0";
const RETRACTION_0: &str = "urn:xmpp:message-retract:0";

/// The id of the message that a stanza to a room retracts.
pub(crate) fn retracted_id(stanza: &Stanza) -> Option<StanzaId> {
    let request = match stanza.kind() {
        Kind::Message(MessageType::Groupchat) => stanza.element().get_child("retract", ns::RETRACTION),
        Kind::Iq(IqType::Set) => {
            stanza.payload().filter(|it| it.has_ns(ns::MODERATION) || it.has_ns(FASTENING))
        }
        _ => None,
    };
    request?.attr("id")?.parse().ok()
}

/// Whether a message looks like the room's announcement of a moderation, or like its tombstone.
pub(super) fn claims_moderation(message: &Element) -> bool {
    let is_claim = |element: &Element| element.has_ns(ns::MODERATION) || element.has_ns(ns::MODERATION_0);
    message.children().any(|child| is_claim(child) || child.children().any(is_claim))
}

impl Room {
    /// The message that a stanza retracts. The store does not know yet what this step has removed.
    fn retracted<'a>(&self, incoming: &'a Incoming<'_>) -> Option<&'a RoomMessage> {
        incoming.retracted.as_ref().filter(|message| self.head.messages.contains(&message.number()))
    }

    /// Replaces the message that a message retracts. If the room does not have it, the clients decide.
    pub(super) fn retract_own(&mut self, incoming: &Incoming<'_>) -> Handled {
        let Some(message) = self.retracted(incoming) else { return Ok(()) };
        let is_author = message.author.as_ref() == Some(&incoming.sender.user);
        require(is_author, StanzaCondition::Forbidden, "only its author can retract a message")?;
        let retracted = Element::builder("retracted", ns::RETRACTION)
            .attr(name!("id").to_owned(), incoming.stanza.id())
            .set(name!("stamp"), self.facts.now.to_xep0082());
        self.replace_by_tombstone(message, [retracted.build()]);
        Ok(())
    }

    /// XEP-0425 §3. The announcement and the tombstone have the elements of both versions, whichever the moderator has used.
    pub(super) fn moderate(&mut self, incoming: &Incoming<'_>, payload: &Element) -> Handled {
        let (sender, occupant) = (&incoming.sender, self.occupant_of(&incoming.sender.jid));
        require(
            self.is_moderator(sender),
            StanzaCondition::Forbidden,
            "only moderators can retract the messages of others",
        )?;
        let request = payload.get_child("moderate", ns::MODERATION_0).unwrap_or(payload);
        let retracts =
            request.has_child("retract", ns::RETRACTION) || request.has_child("retract", RETRACTION_0);
        let id = payload
            .attr("id")
            .filter(|_| retracts)
            .ok_or_else(|| bad_request("an id and <retract/> are needed"))?;
        let (reason, message) = (reason_in(request)?, self.retracted(incoming));
        // Without an archive, clients still show messages that the room has forgotten.
        let is_known = message.is_some() || !self.is_archived() && retracted_id(incoming.stanza).is_some();
        require(is_known, StanzaCondition::ItemNotFound, "the room has no message with this id")?;
        self.check_disk()?;

        let by = occupant.map_or(self.jid.to_string(), |occupant| occupant.address.to_string());
        let (moderator, stamp) = (self.occupant_id(&sender.user), self.facts.now.to_xep0082());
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
        if let Some(message) = message {
            let tombstone = [
                current("retracted").set(name!("id"), &announcement_id).set(name!("stamp"), &stamp).build(),
                older(Element::builder("retracted", RETRACTION_0).set(name!("stamp"), &stamp).build()),
            ];
            self.replace_by_tombstone(message, tombstone);
        }
        let fastening =
            Element::builder("apply-to", FASTENING).append(older(Element::bare("retract", RETRACTION_0)));
        let children = [current("retract"), fastening].map(|child| child.set(name!("id"), id).build());
        let mut announcement = self.own_message(MessageType::Groupchat, children).element().clone();
        announcement.set(name!("id"), announcement_id);
        self.publish_message(self.jid.clone().into(), None, announcement);
        Ok(())
    }

    fn replace_by_tombstone(&mut self, message: &RoomMessage, marks: impl IntoIterator<Item = Element>) {
        let original = own_xml::read_stanza(&message.archived.xml).filter(|_| !message.archived.retracted);
        let Some(original) = original else { return };
        let mut element = filtered(&original, |child| {
            child.has_ns(ns::OCCUPANT_ID)
                || child.is("stanza-id", ns::STANZA_ID) && child.attr("by") == Some(self.jid.as_str())
        });
        for mark in marks {
            element.append_child(mark);
        }
        let mut tombstone = RoomMessage { is_history: false, ..message.clone() };
        tombstone.archived.retracted = true;
        tombstone.archived.xml = Stanza::from_parts(original.kind(), original.from().cloned(), None, element)
            .to_standalone()
            .into();
        self.history.retain(|other| other.number() != message.number());
        self.draft.changes.push(RoomChange::Message(tombstone));
    }
}
