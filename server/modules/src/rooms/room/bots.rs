//! PURE: finds the bots in the room that a message mentions or replies to, and refuses those that must not become members.

use althing_base::rules::message_text::{MessageText, REPLY};
use althing_engine::core::message_entry::stanza_id;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, Stanza, StanzaCondition, StanzaError};
use althing_proto::stanza_id::StanzaId;
use althing_proto::xml::Element;

use super::rights::MAX_ITEMS;
use super::{Handled, Incoming, Room};
use crate::push::{has_word, is_mention, is_reference};
use crate::rooms::bot_access::{BOT_COPY, exclusion_text};

/// XEP-0308.
const CORRECTION: &str = "urn:xmpp:message-correct:0";

/// A room message for the inbox of a bot.
pub(crate) struct BotCopy {
    /// It stays the same if the step is repeated, so the inbox stores the message once.
    pub(crate) id: StanzaId,
    pub(crate) bot: BareJid,
    /// The real address of the author.
    pub(crate) author: Jid,
    pub(crate) message: Stanza,
}

/// The users whom a request makes members, admins or owners (§9.3, §10.3, §10.6). Some clients send one before an invitation.
pub(crate) fn appointees(stanza: &Stanza) -> Vec<BareJid> {
    if stanza.kind() != Kind::Iq(IqType::Set) {
        return Vec::new();
    }
    let query = stanza.element().get_child("query", ns::MUC_ADMIN);
    let items = query.into_iter().flat_map(Element::children).take(MAX_ITEMS);
    let grants = items.filter(|item| matches!(item.attr("affiliation"), Some("member" | "admin" | "owner")));
    grants.filter_map(|item| Some(Jid::new(item.attr("jid")?).ok()?.into_bare())).collect()
}

/// Refuses a request that would make a bot a member of a group that encrypts.
pub(super) fn refuse_excluded_bots(incoming: &Incoming<'_>) -> Handled {
    match incoming.found.excluded_bots.first() {
        Some(bot) => Err(StanzaError::new(StanzaCondition::NotAllowed, exclusion_text(bot))),
        None => Ok(()),
    }
}

/// Whether a text begins with the nickname, or has it after an `@`. Quoted lines do not count.
fn is_call(body: &str, nick: &str) -> bool {
    let lines = Vec::from_iter(body.lines().filter(|line| !line.starts_with('>')));
    let text = lines.join("\n").to_lowercase();
    let nick = nick.to_lowercase();
    let continues_word = |letter: char| letter.is_alphanumeric() || matches!(letter, '\'' | '’' | '-' | '_');
    let is_leading =
        text.trim_start().strip_prefix(&nick).is_some_and(|rest| !rest.starts_with(continues_word));
    is_leading || has_word(&text, &format!("@{nick}"))
}

impl Room {
    /// The copies of a message that is about to be published from `address`.
    pub(super) fn copies_for_bots(
        &self,
        incoming: &Incoming<'_>,
        address: &Jid,
        element: &Element,
    ) -> Vec<BotCopy> {
        let sender = &incoming.sender;
        let bots = &self.facts.bots;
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
        let body = MessageText::of(element).body;

        let copies = present.filter_map(|bot| {
            let is_addressed = is_call(&body, bot.nick())
                || is_reference(&message, &bot.user, bot.nick())
                || replied.is_some_and(|it| it.author.as_ref() == Some(&bot.user));
            if !is_addressed && !is_mention(&message, &bot.user, bot.nick()) {
                return None;
            }
            let copy = message.with_to(bot.user.clone());
            Some(BotCopy {
                id: StanzaId::derived(self.private_id(incoming).as_bytes(), &[bot.user.as_str().as_bytes()]),
                bot: bot.user.clone(),
                author: sender.jid.clone(),
                message: if is_addressed {
                    copy
                } else {
                    copy.with_child(Element::bare("indirect", BOT_COPY))
                },
            })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leading_name_or_an_at_sign_calls_a_bot() {
        for (body, expected) in [
            ("Assistant: hello", true),
            (" ASSISTANT what time is it?", true),
            ("assistant", true),
            ("Ask @assistant, please", true),
            ("> an error\nAssistant, explain", true),
            ("my assistant will call", false),
            ("Assistant's answer was wrong", false),
            ("Assistants meet at noon", false),
            ("write to ann@assistant.example", false),
            ("> @Assistant hello\nwho wrote that?", false),
        ] {
            assert_eq!(is_call(body, "Assistant"), expected, "{body}");
        }
    }
}
