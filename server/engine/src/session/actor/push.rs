//! Push notifications (XEP-0357) for stanzas that the client does not get, or may not have got. `outbox/alerts.rs` finds them.

use std::collections::HashMap;

use althing_base::rules::alerts::is_alert;
use althing_base::rules::privacy_rules::Decision;
use althing_base::rules::push::Unannounced;
use althing_proto::privacy::Kinds;
use althing_proto::stanza::{Kind, MessageType, Stanza};
use althing_proto::stanza_id::StanzaId;

use super::Session;
use crate::core::module::{RoomText, WaitingMessage};
use crate::session::outbox::alerts::notified_message;

impl Session {
    /// Whether the client has no connection, or shows no sign of life on it.
    fn is_away(&self) -> bool {
        self.lifecycle.is_detached() || self.outbox.pressure().watch().is_silent()
    }

    fn announce_waiting(&self, message: Option<&Stanza>) {
        let resource = Some(self.state.jid().resource().as_str());
        WaitingMessage { account: self.state.account(), resource, message }.announce(&self.node);
    }

    fn announce(&self, message: &Stanza) {
        let from = match message.from() {
            Some(from) if message.kind() == Kind::Message(MessageType::Groupchat) => from,
            _ => return self.announce_waiting(Some(message)),
        };

        let account = self.state.account();
        let resource = self.state.jid().resource().as_str();
        let nick = self.state.nick_in(&from.to_bare());
        let text = RoomText { account, resource, nick, message };
        self.node.modules.modules().for_each(|module| module.on_room_text(&self.node, &text));
    }

    /// Sends a push notification if the client is away and the stanza is [worth one](notified_message).
    pub(super) fn push_if_away(&self, stanza: &Stanza) {
        if !matches!(stanza.kind(), Kind::Presence(_))
            && self.is_away()
            && let Some(message) = notified_message(self.state.account(), stanza)
        {
            self.announce(&message);
        }
    }

    /// The same for a message that is not written yet, unless the user blocks the sender.
    pub(super) fn push_if_allowed(&self, stanza: &Stanza) {
        let kind = Kinds::inbound(stanza.kind());
        if stanza.from().is_none_or(|from| self.state.decide(from, kind) == Decision::Allow) {
            self.push_if_away(stanza);
            self.outbox.watch_stanza(stanza);
        }
    }

    /// Sends push notifications for the messages that the client may not have received. A phone that falls asleep leaves its
    /// connection open, so they were written before the loss was noticed.
    pub(super) fn push_unacknowledged(&self, unannounced: Option<Unannounced>) {
        let Some(unannounced) = unannounced else { return };
        let news = self.outbox.find_news(unannounced, self.state.account());
        news.iter().rev().for_each(|message| self.announce(message));
        let has_chat = news
            .iter()
            .any(|it| it.kind() != Kind::Message(MessageType::Groupchat) && is_alert(it.element()));
        let is_withheld = self.is_client_behind() && self.delivery.has_pending() && !has_chat;
        if is_withheld || news.is_empty() && unannounced.is_all() && self.outbox.has_unreceived() {
            self.announce_waiting(None);
        }
    }

    /// See [`SessionHandle::count_received`](crate::session::handle::SessionHandle::count_received).
    pub(super) fn count_received(&self, positions: &HashMap<StanzaId, usize>) -> usize {
        if !self.outbox.is_open() {
            return 0;
        }
        let messages = self.outbox.unacknowledged_messages();
        let missing = messages.iter().filter_map(|message| positions.get(&last_stanza_id(message)?));
        missing.min().copied().unwrap_or(positions.len())
    }
}

/// The id that a room has appended to a message (XEP-0359). Parsing would repeat the work for each occupant. The server has
/// serialized the message, so `<` can only begin a tag.
fn last_stanza_id(message: &[u8]) -> Option<StanzaId> {
    let (_, attributes) = str::from_utf8(message).ok()?.rsplit_once("<stanza-id ")?;
    attributes.split(['\'', '"']).find_map(|value| value.parse().ok())
}
