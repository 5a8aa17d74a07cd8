//! PURE: finds the last message of a conversation, and counts the unread ones (XEP-0430 §4).

use std::collections::HashSet;

use althing_base::rules::alerts::{is_alert, is_encrypted};
use althing_base::rules::own_xml;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::Stanza;
use althing_proto::stanza_id::StanzaId;
use althing_proto::xml::Element;
use althing_storage::{ConversationKind, ConversationMessage};

use crate::archive::corrections::{Version, versions_of};
use crate::archive::results::{archived_id, json_payload};

/// Markers with longer ids are ignored, so that the ids of a walk take little memory.
const MAX_MARKED_ID_BYTES: usize = 1_024;
/// Maximum number of corrections that a walk keeps while it looks for the last message.
const MAX_CORRECTIONS: usize = 64;

/// The last read message according to each source. The later one counts.
pub(super) struct ReadPositions {
    pub(super) stored: Option<StanzaId>,
    /// The stanza id in the XEP-0490 item.
    pub(super) published: Option<String>,
}

/// A correction that is newer than the last message.
struct Correction {
    is_own: bool,
    version: Version<ConversationMessage>,
}

/// The state of a walk through a conversation, from the newest message to the oldest.
pub(super) struct Tally<'a> {
    user: &'a BareJid,
    kind: ConversationKind,
    positions: ReadPositions,
    /// Newest first.
    corrections: Vec<Correction>,
    /// The ids in the markers that the user has sent (XEP-0333). The walk meets a marker before its message.
    marked: HashSet<String>,
    /// Whether the walk has reached a message that is read. Then all older ones are read too.
    pub(super) has_reached_read: bool,
    pub(super) last: Option<ConversationMessage>,
    /// Whether `last` has the content of a correction.
    pub(super) is_edited: bool,
    pub(super) unread: u64,
}

impl<'a> Tally<'a> {
    pub(super) fn new(user: &'a BareJid, kind: ConversationKind, positions: ReadPositions) -> Self {
        Tally {
            user,
            kind,
            positions,
            corrections: Vec::new(),
            is_edited: false,
            marked: HashSet::new(),
            has_reached_read: false,
            last: None,
            unread: 0,
        }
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
        let is_content = !message.archived.retracted && is_content(self.kind, element);
        // Retracting a reply does not make earlier messages unread.
        let is_reply = is_own && (is_content || message.archived.retracted);

        // The position can also be a message that does not count, such as a correction.
        self.has_reached_read |= is_reply || self.is_named(&message, &stanza);
        if is_own {
            let id = marked_id(element).filter(|id| id.len() <= MAX_MARKED_ID_BYTES);
            self.marked.extend(id.map(str::to_owned));
        }
        self.unread += u64::from(is_content && !self.has_reached_read);

        if self.last.is_some() || message.archived.retracted {
            return;
        }
        let version = Version::new(message.archived.id, Some(&stanza), message);
        if is_content {
            self.set_last(version, &stanza, is_own);
        } else if version.replaces.is_some() && self.corrections.len() < MAX_CORRECTIONS {
            self.corrections.push(Correction { is_own, version });
        }
    }

    /// Sets the last message, as its author has last corrected it (XEP-0308 §4).
    fn set_last(&mut self, original: Version<ConversationMessage>, stanza: &Stanza, is_own: bool) {
        let id = original.id;
        let mut last = original.message.clone();
        let mut versions = vec![original];
        for correction in self.corrections.drain(..).rev() {
            if correction.is_own == is_own && correction.version.message.author == last.author {
                versions.push(correction.version);
            }
        }
        // Only a client can combine encrypted messages.
        if let Some(latest) = versions_of(id, versions).pop().filter(|latest| latest.id != id)
            && let Some(correction) = own_xml::read_stanza(&latest.message.archived.xml)
            && !is_encrypted(correction.element())
        {
            last.archived.xml = corrected(stanza, correction.element()).to_standalone().into();
            self.is_edited = true;
        }
        self.last = Some(last);
    }

    /// Whether a position or a marker names this message.
    fn is_named(&self, message: &ConversationMessage, stanza: &Stanza) -> bool {
        let stanza_id = archived_id(message.archived.id, Some(stanza.element()));
        let has_marked_id = client_ids(stanza).into_iter().flatten().any(|id| self.marked.contains(id));
        self.positions.stored == Some(message.archived.id)
            || self.positions.published.as_ref() == Some(&stanza_id)
            || self.marked.contains(&stanza_id)
            // In a room, another occupant could repeat the id that a sender has chosen.
            || self.kind == ConversationKind::Chat && has_marked_id
    }
}

/// The id that a message marks as read (XEP-0430 §4).
pub(crate) fn marked_id(message: &Element) -> Option<&str> {
    let is_marker = |child: &&Element| {
        matches!(child.name(), "displayed" | "acknowledged") && child.has_ns(ns::CHAT_MARKERS)
    };
    message.children().find(is_marker)?.attr("id")
}

/// The ids that the sender of a message has chosen.
pub(super) fn client_ids(stanza: &Stanza) -> [Option<&str>; 2] {
    [stanza.id(), stanza.element().get_child("origin-id", ns::STANZA_ID).and_then(|it| it.attr("id"))]
}

/// Whether a client shows the message as one of its own in the conversation.
pub(super) fn is_content(kind: ConversationKind, message: &Element) -> bool {
    let is_private_in_room = kind == ConversationKind::Chat && message.has_child("x", ns::MUC_USER);
    let is_follow_up = message.children().any(|child| matches!(child.name(), "replace" | "retract"));
    let is_data = json_payload(message).is_some() && !is_follow_up;
    // XEP-0422: older clients wrap their follow-ups, and add a fallback body.
    let is_fastened = message.has_child("apply-to", "urn:xmpp:fasten:0");
    !is_private_in_room && !is_fastened && (is_alert(message) || is_data)
}

/// A message with the addresses and ids of `original`, and the content of `correction`.
fn corrected(original: &Stanza, correction: &Element) -> Stanza {
    let mut element = Element::bare("message", ns::CLIENT);
    element.attrs_mut().clone_from(original.element().attrs());
    let content =
        correction.children().filter(|child| child.name() != "replace" && !child.has_ns(ns::STANZA_ID));
    for child in content.chain(original.element().children().filter(|child| child.has_ns(ns::STANZA_ID))) {
        element.append_child(child.clone());
    }
    Stanza::from_parts(original.kind(), original.from().cloned(), original.to().cloned(), element)
}
