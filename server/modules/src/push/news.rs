//! PURE: message summaries for notifications. A notification can be queued for an hour, so it keeps a summary instead of the stanza.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use althing_base::rules::alerts::{CallEnd, call_end_for, is_alert_for, is_call, is_encrypted};
use althing_base::rules::message_text::MessageText;
use althing_base::rules::push::{Notice, Urgency};
use althing_base::rules::subscription_events::alerting_stanza_in;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, Stanza};
use althing_proto::xml::Element;

use crate::truncate_to_bytes;

/// Maximum length of the message text in a notification, in bytes.
const MAX_TEXT: usize = 500;

/// Takes the place of the text of an alert. Services send a notification without a text at a low priority, or without an
/// alert, so that a sleeping phone shows nothing.
pub(super) const PLACEHOLDER: &str = "New message";

/// The reason for a notification.
pub(super) type News = Notice<Arc<Summary>>;

/// The parts of a message that a notification needs.
#[derive(Debug)]
pub(super) struct Summary {
    pub(super) from: Jid,
    pub(super) is_groupchat: bool,
    /// The message body, truncated to [`MAX_TEXT`].
    pub(super) body: String,
    /// The text that the device displays.
    pub(super) preview: String,
    /// The stanza id assigned by the room (XEP-0359).
    pub(super) room_id: Option<String>,
    pub(super) room: RoomFacts,
    pub(super) call_end: Option<CallEnd>,
    fingerprint: u64,
}

/// Additional details of a room message.
#[derive(Debug, Default)]
pub(super) struct RoomFacts {
    /// The message's author, if a local room sends the notification.
    pub(super) author: Option<BareJid>,
    /// Whether the message's sender and content must be withheld from push services.
    pub(super) is_hidden: bool,
    /// Whether the message mentions the user. Set only if the notification setting for each client type has yet to be checked.
    pub(super) is_mention: Option<bool>,
    /// Whether the message has come in an event for a subscriber, so that nobody has checked the user's setting yet.
    pub(super) is_event: bool,
}

impl Summary {
    /// Whether `message` is the summarized message or its tombstone.
    pub(super) fn is_of(&self, message: &Stanza) -> bool {
        self.fingerprint == fingerprint(alerting_stanza_in(message).as_ref().unwrap_or(message))
    }
}

/// Builds the notice for a message to `account`, or for its own response to a call.
pub(super) fn news_of(account: &BareJid, message: &Stanza, room: RoomFacts) -> News {
    let in_event = alerting_stanza_in(message);
    let room = RoomFacts { is_event: in_event.is_some(), ..room };
    let message = in_event.as_ref().unwrap_or(message);
    let element = message.element();
    let call_end = call_end_for(account, message);
    let urgency = match room.author.is_some() || is_alert_for(account, message) || is_call_iq(message) {
        true if is_call(element) && message.kind() != Kind::Message(MessageType::Groupchat) => Urgency::Call,
        true => Urgency::Alert,
        false if call_end.is_some() => Urgency::CallEnd,
        false => Urgency::Silent,
    };

    let Some(from) = message.from() else { return Notice::generic(urgency) };
    let conversation = from.to_bare();
    let text = body_of(element);
    let is_by_room =
        |id: &&Element| id.is("stanza-id", ns::STANZA_ID) && id.attr("by") == Some(conversation.as_str());
    let room_id =
        element.children().find(is_by_room).and_then(|id| id.attr("id")).filter(|id| id.len() <= MAX_TEXT);
    let summary = Summary {
        from: from.clone(),
        is_groupchat: message.kind() == Kind::Message(MessageType::Groupchat),
        body: truncate_to_bytes(&text, MAX_TEXT).to_owned(),
        preview: describe(element),
        room_id: room_id.map(str::to_owned),
        room,
        call_end,
        fingerprint: fingerprint(message),
    };

    // The user's own response is addressed to the caller. Older clients address it to their account, which names no caller.
    let conversation = match call_end {
        Some(CallEnd::Answered | CallEnd::Declined) => {
            message.to().map(Jid::to_bare).filter(|to| to != account)
        }
        Some(CallEnd::Missed) | None => Some(conversation),
    };
    Notice {
        conversation,
        message: Some(Arc::new(summary)),
        is_retraction: element.has_child("retract", ns::RETRACTION),
        ..Notice::generic(urgency)
    }
}

/// The message's summary, unless it must be withheld from the push service.
pub(super) fn shown(news: &News) -> Option<&Summary> {
    news.message.as_deref().filter(|summary| !summary.room.is_hidden)
}

/// Whether this IQ starts a call. The sender is not checked, because users can call their own devices.
fn is_call_iq(stanza: &Stanza) -> bool {
    matches!(stanza.kind(), Kind::Iq(_)) && is_call(stanza.element())
}

fn body_of(message: &Element) -> String {
    message.get_child("body", ns::CLIENT).map(Element::text).unwrap_or_default()
}

/// A tombstone keeps the sender and the id. A message without an id cannot be retracted by its sender.
fn fingerprint(message: &Stanza) -> u64 {
    let mut hasher = DefaultHasher::new();
    message.from().map(|from| from.as_str()).hash(&mut hasher);
    match message.id() {
        Some(id) => id.hash(&mut hasher),
        None => body_of(message.element()).hash(&mut hasher),
    }
    hasher.finish()
}

/// The text of an alerting message, or a description of its content.
fn describe(message: &Element) -> String {
    let file = message.get_child("x", "jabber:x:oob").and_then(|oob| oob.get_child("url", "jabber:x:oob"));
    let is_invitation = message.has_child("x", ns::DIRECT_INVITATION)
        || message.get_child("x", ns::MUC_USER).is_some_and(|x| x.has_child("invite", ns::MUC_USER));
    // The quoted message may have been deleted.
    let own_text = MessageText::of(message).body;
    let description = match own_text.trim() {
        _ if is_call(message) => "Incoming call",
        _ if is_encrypted(message) => "Encrypted message",
        _ if is_invitation => "Invitation to a group",
        text if file.is_some_and(|url| url.text() == text) => "File",
        "" => PLACEHOLDER,
        text => text,
    };
    let shown = truncate_to_bytes(description, MAX_TEXT);
    [shown, if shown.len() < description.len() { "…" } else { "" }].concat()
}

#[cfg(test)]
mod tests {
    use althing_base::rules::message_text::REPLY;

    use super::*;

    const FALLBACK: &str = "urn:xmpp:fallback:0";

    #[test]
    fn a_notification_shows_only_what_the_sender_wrote() {
        let reply = |range| {
            format!(
                "<body>&gt; 🙂 old\nnew</body><fallback xmlns='{FALLBACK}' for='{REPLY}'><body {range}/></fallback>"
            )
        };
        for (content, expected) in [
            ("<body> hello </body>".to_owned(), "hello".to_owned()),
            (reply("start='0' end='8'"), "new".to_owned()),
            (reply("start='0' end='99'"), PLACEHOLDER.to_owned()),
            (reply("start='9' end='-1'"), "> 🙂 old\nnew".to_owned()),
            (
                "<body>https://d/f</body><x xmlns='jabber:x:oob'><url>https://d/f</url></x>".to_owned(),
                "File".to_owned(),
            ),
            (
                "<body>use OMEMO</body><encryption xmlns='urn:xmpp:eme:0'/>".to_owned(),
                "Encrypted message".to_owned(),
            ),
            (format!("<body>{}</body>", "€".repeat(200)), format!("{}…", "€".repeat(166))),
        ] {
            let message = format!("<message xmlns='jabber:client'>{content}</message>").parse().unwrap();
            assert_eq!(describe(&message), expected);
        }
    }
}
