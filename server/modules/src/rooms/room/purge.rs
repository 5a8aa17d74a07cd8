//! PURE: the moderation of several messages by an operator, in the name of the room (XEP-0425).

use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, Stanza};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};
use althing_storage::{RoomMessage, RoomRequestId};

use super::{Found, Handled, Incoming, Retracted, Room, Sender, not_found, text_element};

impl Room {
    /// Moderates messages until the step is full. Corrections are not looked up: the caller names each of them.
    pub(crate) fn moderate_all(
        &mut self,
        sender: Sender,
        request: RoomRequestId,
        messages: Vec<RoomMessage>,
        reason: Option<&str>,
    ) -> Handled {
        if !self.settings.is_in_use() {
            return Err(not_found());
        }

        let stanza = Stanza::from_parts(Kind::Iq(IqType::Set), None, None, Element::bare("iq", ns::CLIENT));
        let sender = Sender { is_operator: true, ..sender };
        let found = Found::default();
        let mut incoming = Incoming {
            stanza: &stanza,
            sender,
            bytes: 0,
            request,
            fingerprint: None,
            is_repeated: false,
            found,
        };

        for message in messages {
            // Each announcement can push the oldest message out of the archive.
            if !self.head.messages.contains(&message.number()) {
                continue;
            }
            let moderation = Element::builder("moderate", ns::MODERATION)
                .set(name!("id"), message.archived.id.to_string())
                .append(Element::bare("retract", ns::RETRACTION))
                .append_all(reason.map(|reason| text_element("reason", ns::MODERATION, reason)));
            incoming.found.retracted =
                Some(Retracted { message, versions: Vec::new(), author_deleted_at: None });
            self.moderate(&incoming, &moderation.build())?;
            if self.is_step_full() {
                break;
            }
        }
        Ok(())
    }
}
