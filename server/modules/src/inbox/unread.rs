//! PURE: finds the last message of a conversation, and counts the unread ones (XEP-0430 §4).

use std::collections::HashSet;

use althing_base::rules::alerts::is_alert;
use althing_base::rules::own_xml;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::Stanza;
use althing_proto::xml::Element;
use althing_storage::{ConversationKind, ConversationMessage};

use crate::archive::results::{archived_id, json_payload};

/// Markers with longer ids are ignored, so that the ids of a walk take little memory.
const MAX_MARKED_ID_BYTES: usize = 1_024;

/// The state of a walk through a conversation, from the newest message to the oldest.
pub(super) struct Tally<'a> {
    user: &'a BareJid,
    kind: ConversationKind,
    /// The stanza id of the last read message according to XEP-0490.
    position: Option<String>,
    /// The ids in the markers that the user has sent (XEP-0333). The walk meets a marker before its message.
    marked: HashSet<String>,
    /// Whether the walk has reached a message that is read. Then all older ones are read too.
    has_reached_read: bool,
    pub(super) last: Option<ConversationMessage>,
    pub(super) unread: u64,
}

impl<'a> Tally<'a> {
    pub(super) fn new(user: &'a BareJid, kind: ConversationKind, position: Option<String>) -> Self {
        Tally { user, kind, position, marked: HashSet::new(), has_reached_read: false, last: None, unread: 0 }
    }

    /// Whether older messages cannot change the result.
    pub(super) fn is_finished(&self) -> bool {
        self.has_reached_read && self.last.is_some()
    }

    /// Adds the next older message.
    pub(super) fn add(&mut self, message: ConversationMessage) {
        let Some(stanza) = own_xml::read_stanza(&message.archived.xml) else { return };
        let element = stanza.element();
        let is_own = match self.kind {
            ConversationKind::Chat => stanza.from().is_none_or(|from| from.to_bare() == *self.user),
            ConversationKind::Room => message.author.as_ref() == Some(self.user),
        };
        let is_content = !message.archived.retracted && self.is_content(element);
        // The position can also be a message that does not count, such as a correction.
        self.has_reached_read |= is_own && is_content || self.is_named(&message, &stanza);
        if is_own {
            let markers = ["displayed", "acknowledged"].map(|name| element.get_child(name, ns::CHAT_MARKERS));
            let ids = markers.into_iter().filter_map(|marker| marker?.attr("id"));
            self.marked.extend(ids.filter(|id| id.len() <= MAX_MARKED_ID_BYTES).map(str::to_owned));
        }
        if is_content {
            self.unread += u64::from(!self.has_reached_read);
            self.last.get_or_insert(message);
        }
    }

    /// Whether the position or a marker names this message.
    fn is_named(&self, message: &ConversationMessage, stanza: &Stanza) -> bool {
        let stanza_id = archived_id(message.archived.id, Some(stanza.element()));
        let origin_id = stanza.element().get_child("origin-id", ns::STANZA_ID).and_then(|it| it.attr("id"));
        let has_marked_id = [stanza.id(), origin_id].into_iter().flatten().any(|id| self.marked.contains(id));
        self.position.as_ref() == Some(&stanza_id)
            || self.marked.contains(&stanza_id)
            // In a room, another occupant could repeat the id that a sender has chosen.
            || self.kind == ConversationKind::Chat && has_marked_id
    }

    /// Whether a client shows the message as one of its own in the conversation.
    fn is_content(&self, message: &Element) -> bool {
        let is_private_in_room = self.kind == ConversationKind::Chat && message.has_child("x", ns::MUC_USER);
        let is_follow_up = message.children().any(|child| matches!(child.name(), "replace" | "retract"));
        let is_data = json_payload(message).is_some() && !is_follow_up;
        !is_private_in_room && (is_alert(message) || is_data)
    }
}
