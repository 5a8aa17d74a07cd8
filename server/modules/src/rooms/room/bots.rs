//! PURE: finds the bots in the room that a message mentions or replies to.

use althing_engine::core::message_entry::stanza_id;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, Stanza};
use althing_proto::stanza_id::StanzaId;
use althing_proto::xml::Element;

use super::{Incoming, Room};
use crate::push::is_mention;

/// XEP-0308.
const CORRECTION: &str = "urn:xmpp:message-correct:0";
/// XEP-0461.
const REPLY: &str = "urn:xmpp:reply:0";

/// A room message for the inbox of a bot.
pub(crate) struct BotCopy {
    /// It stays the same if the step is repeated, so the inbox stores the message once.
    pub(crate) id: StanzaId,
    pub(crate) bot: BareJid,
    /// The real address of the author.
    pub(crate) author: Jid,
    pub(crate) message: Stanza,
}

impl Room {
    /// The copies of a message that is about to be published from `address`.
    pub(super) fn copies_for_bots(
        &self,
        incoming: &Incoming<'_>,
        address: &Jid,
        element: &Element,
    ) -> Vec<BotCopy> {
        let (sender, bots) = (&incoming.sender, &self.facts.bots);
        let mut present = bots.clients().filter_map(|client| self.occupant_of(client)).peekable();
        // A delay marks a message that an owner copies from an earlier chat (§7.9).
        let is_old = |child: &Element| {
            child.is("replace", CORRECTION)
                || child.is("retract", ns::RETRACTION)
                || child.is("delay", ns::DELAY)
        };
        // The room's own messages come from applications, which may repeat what a bot has said.
        if present.peek().is_none()
            || bots.contains(&sender.jid)
            || sender.user == self.jid
            || !element.has_child("body", ns::CLIENT)
            || element.children().any(is_old)
        {
            return Vec::new();
        }
        let kind = Kind::Message(MessageType::Groupchat);
        let message = Stanza::from_parts(kind, Some(address.clone()), None, element.clone());
        // XEP-0461 §3: the author's address is optional.
        let replied =
            element.get_child("reply", REPLY).and_then(|reply| reply.attr("id")?.parse::<StanzaId>().ok());
        let replied = self.history.iter().find(|earlier| Some(earlier.archived.id) == replied);
        let addressed = present.filter(|bot| {
            is_mention(&message, &bot.user, bot.nick())
                || replied.is_some_and(|it| it.author.as_ref() == Some(&bot.user))
        });
        let copies = addressed.map(|bot| BotCopy {
            id: StanzaId::derived(self.private_id(incoming).as_bytes(), &[bot.user.as_str().as_bytes()]),
            bot: bot.user.clone(),
            author: sender.jid.clone(),
            message: message.with_to(bot.user.clone()),
        });
        copies.collect()
    }

    /// Adds the copies to the step, with the id under which the room has published their message.
    pub(super) fn record_bot_copies(&mut self, copies: Vec<BotCopy>, id: StanzaId) {
        for copy in copies {
            let message = copy.message.with_child(stanza_id(&self.jid, id));
            self.draft.bot_copies.push(BotCopy { message, ..copy });
        }
    }

    /// The copies of this step.
    pub(crate) fn take_bot_copies(&mut self) -> Vec<BotCopy> {
        std::mem::take(&mut self.draft.bot_copies)
    }
}
