//! PURE: which messages in a bot's inbox are questions, and what its handler learns of them.

use althing_base::rules::alerts;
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
    pub(super) body: Option<String>,
}

impl Question {
    /// The question in the inbox message `inbox_id`, whose real sender is `from`. `nick` is the bot's nickname in rooms.
    pub(super) fn parse(inbox_id: StanzaId, from: &Jid, stanza: &Stanza, nick: &str) -> Option<Self> {
        let (message, sender) = (stanza.element(), from.to_bare());
        let body = readable_body(message).filter(|_| alerts::is_alert(message));
        let question = |id, room: Option<BareJid>, reply_to, body| {
            let nick = room.as_ref().and(stanza.from()).and_then(|from| from.resource());
            let nick = nick.map(|nick| nick.as_str().to_owned());
            Some(Question { id, inbox_id, conversation: Conversation { sender, room }, reply_to, nick, body })
        };
        match stanza.kind() {
            // A notice of a server.
            _ if from.node().is_none() => None,
            Kind::Message(MessageType::Groupchat) => {
                let room = stanza.from()?.to_bare();
                let id = althing_engine::core::message_entry::id_of(stanza, &room).unwrap_or(inbox_id);
                question(id, Some(room.clone()), room.into(), Some(without_nick(&body?, nick).to_owned()))
            }
            // XEP-0045 §7.5: all occupants share the bare address of their room, so they would share one history.
            _ if message.has_child("x", ns::MUC_USER) => None,
            Kind::Message(MessageType::Chat | MessageType::Normal) => {
                let is_unreadable = alerts::is_encrypted(message) && alerts::is_alert(message);
                (body.is_some() || is_unreadable).then(|| question(inbox_id, None, from.clone(), body))?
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
