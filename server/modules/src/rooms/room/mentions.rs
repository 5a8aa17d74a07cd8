//! PURE: finds the absent members that a message mentions: by a reference (XEP-0372 §3.2), or by their reserved nickname as a word.

use percent_encoding::percent_decode_str;

use althing_base::rules::message_text::MessageText;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::muc::Affiliation;
use althing_proto::ns;
use althing_proto::stanza::{MessageType, Stanza};
use althing_proto::xml::Element;

use super::{Room, Sender, delay, filtered};

/// XEP-0372.
const REFERENCE: &str = "urn:xmpp:reference:0";
/// XEP-0452.
const MENTION_NOTIFICATIONS: &str = "urn:xmpp:mmn:0";
/// Only this many references and words of a message are examined.
const MAX_REFERENCES: usize = 100;
const MAX_WORDS: usize = 200;
/// A nickname is recognized if it has at most this many words.
const MAX_NICK_WORDS: usize = 3;

/// A message for a member who is not in the room.
pub(crate) struct Mention {
    pub(crate) member: BareJid,
    /// The real address of the author.
    pub(crate) author: Jid,
    /// For a member of this server, the message. For others, the notification that contains it.
    pub(crate) message: Stanza,
}

/// The parts of a text that can be a nickname: its words and short phrases, with and without the punctuation around them.
fn candidates(text: &str) -> Vec<String> {
    let words: Vec<_> = text.split_whitespace().take(MAX_WORDS).collect();
    let mut candidates = Vec::new();
    for phrase in (1..=MAX_NICK_WORDS).flat_map(|count| words.windows(count)).map(|words| words.join(" ")) {
        candidates.push(phrase.trim_matches(|letter: char| !letter.is_alphanumeric()).to_owned());
        candidates
            .push(phrase.trim_start_matches('@').trim_end_matches([':', ',', '.', '!', '?']).to_owned());
    }
    candidates
}

impl Room {
    /// The user that a reference names, by its own address or by its reserved nickname.
    fn referenced_user(&self, reference: &Element) -> Option<BareJid> {
        if reference.attr("type") != Some("mention") {
            return None;
        }
        let address = reference.attr("uri")?.strip_prefix("xmpp:")?.split('?').next()?;
        let jid = Jid::new(&percent_decode_str(address).decode_utf8().ok()?).ok()?;
        match jid.to_bare() {
            room if room == self.jid => self.reserved.get(jid.resource()?.as_str()).cloned(),
            user => Some(user),
        }
    }

    /// Adds the mentions in a message for all occupants to the step.
    pub(super) fn record_mentions(&mut self, message: &Stanza, author: &Sender) {
        let element = message.element();
        let limit = self.facts.config.rooms.mentions_per_message;
        if limit == 0 || !element.has_child("body", ns::CLIENT) || !crate::push::is_alert(element) {
            return;
        }

        let references = element.children().filter(|child| child.is("reference", REFERENCE));
        let mut users: Vec<_> =
            references.take(MAX_REFERENCES).filter_map(|it| self.referenced_user(it)).collect();
        if !self.reserved.is_empty() {
            let body = MessageText::of(element).body;
            users.extend(candidates(&body).iter().filter_map(|nick| self.reserved.get(nick)).cloned());
        }

        let mut members = Vec::new();
        for user in users {
            if members.len() < limit
                && self.affiliation(&user) >= Affiliation::Member
                && !members.contains(&user)
            {
                members.push(user);
            }
        }
        members.retain(|member| !self.occupants.values().any(|occupant| occupant.user == *member));
        members.retain(|member| !self.is_subscribed_to_messages(member));
        if self.notifies_followers() {
            members.retain(|member| self.is_remote(&member.clone().into()));
        }

        for member in members {
            let Some(message) = self.message_for(&member, message) else { continue };
            self.draft.mentions.push(Mention { member, author: author.jid.clone(), message });
        }
    }

    fn message_for(&self, member: &BareJid, message: &Stanza) -> Option<Stanza> {
        let can_read =
            self.settings.options.password.is_none() || self.affiliation(member) == Affiliation::Owner;
        if !self.is_remote(&member.clone().into()) {
            let element = filtered(message, |_| can_read);
            return Some(Stanza::from_parts(message.kind(), message.from().cloned(), None, element));
        }

        // XEP-0452 §2: only for users who have registered a nickname.
        if !can_read || self.members.get(member)?.nick.is_none() {
            return None;
        }
        let forwarded = Element::builder("forwarded", ns::FORWARD)
            .append(delay(&self.jid, self.facts.now))
            .append(message.with_to(self.jid.clone()).to_element());
        let mentions = Element::builder("mentions", MENTION_NOTIFICATIONS).append(forwarded.build()).build();
        let children = [mentions, Element::bare("store", ns::HINTS)];
        Some(self.own_message(MessageType::Normal, children).with_to(member.clone()))
    }
}
