//! PURE: which messages in a bot's inbox are questions, and what its handler learns of them.

use althing_base::rules::alerts;
use althing_base::rules::message_text::MessageText;
use althing_modules::rooms::bot_access::BOT_COPY;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, Stanza};
use althing_proto::stanza_id::StanzaId;
use althing_proto::xml::Element;

/// A user in a direct chat with the bot, or in one room. Its questions are answered in order.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Conversation {
    pub(super) sender: BareJid,
    pub(super) room: Option<BareJid>,
}

/// A message that gets a reply.
#[derive(Debug, Clone)]
pub(super) struct Question {
    /// Its id in the archive of the sender or the room.
    pub(super) id: StanzaId,
    /// Its id in the bot's inbox.
    pub(super) inbox_id: StanzaId,
    pub(super) conversation: Conversation,
    /// The room, or the client that has asked (RFC 6121 §5.1).
    pub(super) reply_to: Jid,
    /// The sender's nickname in the room.
    pub(super) nick: Option<String>,
    /// `None` if it is encrypted.
    pub(super) text: Option<Text>,
    /// Whether a room message only contains the bot's name, without addressing it.
    pub(super) is_indirect: bool,
}

/// The readable content of a question.
#[derive(Debug, Clone)]
pub(super) struct Text {
    /// The sender's own words.
    pub(super) body: String,
    /// The text that it replies to.
    pub(super) quote: Option<String>,
    /// Both, as the history shows them.
    pub(super) whole: String,
}

impl Text {
    /// `None` if the message has no words of its sender. `nick` is the bot's nickname, if the message is from a room.
    fn parse(message: &Element, nick: Option<&str>) -> Option<Self> {
        if !alerts::is_alert(message) {
            return None;
        }
        let whole = readable_body(message)?;
        let parts = MessageText::of(message);
        if parts.body.trim().is_empty() {
            return None;
        }

        let unaddressed = |text: &str| nick.map_or(text, |nick| without_nick(text, nick)).to_owned();
        Some(Text { body: unaddressed(&parts.body), quote: parts.quote(), whole: unaddressed(&whole) })
    }
}

impl Question {
    /// The question in the inbox message `inbox_id`, whose real sender is `from`. `nick` is the bot's nickname in rooms.
    pub(super) fn parse(inbox_id: StanzaId, from: &Jid, stanza: &Stanza, nick: &str) -> Option<Self> {
        let message = stanza.element();
        let sender = from.to_bare();
        let question = |id, room: Option<BareJid>, reply_to, text| {
            let nick = room.as_ref().and(stanza.from()).and_then(|from| from.resource());
            let nick = nick.map(|nick| nick.as_str().to_owned());
            let is_indirect = room.is_some() && message.has_child("indirect", BOT_COPY);
            let conversation = Conversation { sender, room };
            Some(Question { id, inbox_id, conversation, reply_to, nick, text, is_indirect })
        };

        match stanza.kind() {
            // A notice of a server.
            _ if from.node().is_none() => None,
            Kind::Message(MessageType::Groupchat) => {
                let room = stanza.from()?.to_bare();
                let id = althing_engine::core::message_entry::id_of(stanza, &room).unwrap_or(inbox_id);
                question(id, Some(room.clone()), room.into(), Some(Text::parse(message, Some(nick))?))
            }
            // XEP-0045 §7.5: all occupants share the bare address of their room, so they would share one history.
            _ if message.has_child("x", ns::MUC_USER) => None,
            Kind::Message(MessageType::Chat | MessageType::Normal) => {
                let is_unreadable = alerts::is_encrypted(message) && alerts::is_alert(message);
                let text = Text::parse(message, None);
                (text.is_some() || is_unreadable).then(|| question(inbox_id, None, from.clone(), text))?
            }
            _ => None,
        }
    }

    /// The `id` attribute of the bot's reply with this number. Every run of the handler uses the same.
    pub(super) fn reply_id(&self, bot: &BareJid, number: u32) -> String {
        // Two bots can answer one message in a room.
        let tag = StanzaId::derived(b"bot", &[bot.as_str().as_bytes()]).tag() as u32;
        format!("{}.{number}.{tag:08x}", self.id)
    }
}

/// The question that a [`reply_id`](Question::reply_id) belongs to.
pub(super) fn question_of(reply_id: &str) -> Option<StanzaId> {
    reply_id.split_once('.')?.0.parse().ok()
}

/// The text of a message, unless it is blank, or only the fallback of encrypted content.
pub(super) fn readable_body(message: &Element) -> Option<String> {
    let body = message.get_child("body", ns::CLIENT)?.text();
    (!body.trim().is_empty() && !alerts::is_encrypted(message)).then_some(body)
}

/// `body` without a leading "Nick:", "Nick," or "@Nick".
fn without_nick<'a>(body: &'a str, nick: &str) -> &'a str {
    let unmarked = body.strip_prefix('@');
    let rest = unmarked.unwrap_or(body).split_at_checked(nick.len());
    let rest = rest.filter(|(start, _)| start.to_lowercase() == nick.to_lowercase()).map(|(_, rest)| rest);
    let rest = rest.and_then(|rest| rest.strip_prefix([':', ',']).or(unmarked.and(rest.strip_prefix(' '))));
    rest.map(str::trim_start).filter(|rest| !rest.is_empty()).unwrap_or(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUOTED: &str =
        "<fallback xmlns='urn:xmpp:fallback:0' for='urn:xmpp:reply:0'><body start='0' end='6'/></fallback>";
    const ENCRYPTED: &str = "<body>OMEMO</body><encryption xmlns='urn:xmpp:eme:0'/>";

    fn parse(kind: &str, content: &str) -> Option<Question> {
        let from = if kind == "groupchat" { "r@c/Ann" } else { "ann@d/x" };
        let xml = format!("<message xmlns='jabber:client' from='{from}' type='{kind}'>{content}</message>");
        let stanza = Stanza::parse(xml.parse().unwrap()).unwrap();
        Question::parse(StanzaId::named("inbox"), &Jid::new("ann@d/x").unwrap(), &stanza, "Bot")
    }

    #[test]
    fn a_reply_loses_its_quotation_and_a_room_message_the_leading_name() {
        let content = format!("<body>&gt; Go?\nBot: yes</body>{QUOTED}");
        for (kind, body, nick) in [("chat", "Bot: yes", None), ("groupchat", "yes", Some("Ann"))] {
            let question = parse(kind, &content).unwrap();
            assert_eq!(question.nick.as_deref(), nick);
            assert_eq!(question.conversation.sender.as_str(), "ann@d");
            let text = question.text.unwrap();
            assert_eq!(text.body, body);
            assert_eq!(text.quote.as_deref(), Some("Go?"));
            assert_eq!(text.whole, "> Go?\nBot: yes");
        }
    }

    #[test]
    fn only_new_words_are_questions() {
        for (kind, content) in [
            ("chat", "<body> </body>".to_owned()),
            ("chat", format!("<body>&gt; Go?\n</body>{QUOTED}")),
            ("chat", "<body>yes</body><replace xmlns='urn:xmpp:message-correct:0' id='1'/>".to_owned()),
            ("chat", format!("<body>yes</body><x xmlns='{}'/>", ns::MUC_USER)),
            ("headline", "<body>yes</body>".to_owned()),
            ("groupchat", ENCRYPTED.to_owned()),
        ] {
            assert!(parse(kind, &content).is_none(), "{content}");
        }
        assert!(parse("chat", ENCRYPTED).unwrap().text.is_none());
    }

    #[test]
    fn only_a_room_message_can_be_indirect() {
        let content = format!("<body>my bot</body><indirect xmlns='{BOT_COPY}'/>");
        assert!(parse("groupchat", &content).unwrap().is_indirect);
        assert!(!parse("chat", &content).unwrap().is_indirect);
        assert!(!parse("groupchat", "<body>Bot: hello</body>").unwrap().is_indirect);
    }

    #[test]
    fn a_leading_name_is_removed_only_before_other_words() {
        for (body, expected) in [
            ("bot, hello", "hello"),
            ("@Bot hello", "hello"),
            ("Bot hello", "Bot hello"),
            ("Bots: hello", "Bots: hello"),
            ("Bot:", "Bot:"),
            ("🙂", "🙂"),
        ] {
            assert_eq!(without_nick(body, "Bot"), expected);
        }
    }

    #[test]
    fn a_reply_id_names_its_question_and_differs_between_bots() {
        let question = parse("chat", "<body>yes</body>").unwrap();
        let id = |bot: &str| question.reply_id(&BareJid::new(bot).unwrap(), 0);
        assert_eq!(question_of(&id("a@d")), Some(question.id));
        assert_ne!(id("a@d"), id("b@d"));
    }
}
