//! PURE: messages to all occupants (§7.4), the subject (§8.1), the history (§7.2.13), and which messages are stored.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use althing_base::rules::delivery_rules::is_archived_in_room;
use althing_base::rules::own_xml;
use althing_base::rules::shared_stanza::SharedStanza;
use althing_cluster::routes::BindIndex;
use althing_engine::core::message_entry::stanza_id;
use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_proto::muc::{self, Affiliation, Role};
use althing_proto::ns;
use althing_proto::stanza::{ErrorType, Kind, MessageType, Stanza, StanzaCondition, StanzaError};
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::{Element, name};
use althing_storage::{AccountId, ArchivedMessage, MAX_LARGE_MESSAGE_BYTES, RoomChange, RoomMessage};

use super::commands::COMMANDS;
use super::occupants::Occupant;
use super::retraction::claims_moderation;
use super::{
    Handled, Incoming, Room, Sender, bad_request, delay, filtered, limit_size, require, text_element,
};
use crate::rooms::subscriptions::Node;

/// XEP-0091, which some clients still read in place of XEP-0203.
const LEGACY_DELAY: &str = "jabber:x:delay";
/// Stands for the session of a user of another server in the stored fingerprints.
const NO_SESSION: BindIndex = BindIndex(0);
/// Maximum size of the subject in bytes.
pub(super) const MAX_SUBJECT_BYTES: usize = 8 << 10;
/// Maximum size of the history in bytes. It has space for a message of the default stanza limit, and some others.
pub(crate) const MAX_HISTORY_BYTES: usize = 320 << 10;
/// Maximum number of old messages that one step deletes.
pub(super) const DELETIONS_PER_STEP: u64 = 500;
/// Expired messages are deleted when the oldest has been expired for this long, so that a room is not started for each of them.
pub(crate) const EXPIRY_SLACK: Duration = Duration::from_hours(24);

fn is_default(account: &AccountId) -> bool {
    *account == AccountId::default()
}

/// The subject of a room.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Subject {
    pub(crate) text: String,
    /// The occupant who has set it, and its user.
    pub(crate) address: FullJid,
    pub(crate) user: BareJid,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) account: AccountId,
    pub(crate) stamp: Timestamp,
}

/// Whether a stored message is sent to joining clients. One that would displace the whole history is only in the archive.
pub(crate) fn fits_history(message: &RoomMessage) -> bool {
    message.is_history && message.archived.xml.len() <= MAX_HISTORY_BYTES
}

/// The subject of a message that changes the subject of the room (§8.1).
pub(super) fn new_subject(message: &Element) -> Option<&Element> {
    let has = |name| message.has_child(name, ns::CLIENT);
    if has("body") || has("thread") {
        return None;
    }
    message.get_child("subject", ns::CLIENT)
}

/// A message with the real address of its author (XEP-0313 §6.1.2).
pub(super) fn with_author(message: Stanza, author: &str) -> Stanza {
    let item = Element::builder("item", ns::MUC_USER).set(name!("jid"), author);
    message.with_child(muc::user_element([item.build()], &[]))
}

/// A stored message without the real address of its author.
pub(super) fn without_author(message: &Stanza) -> Stanza {
    let element = filtered(message, |child| !child.has_ns(ns::MUC_USER));
    Stanza::from_parts(message.kind(), message.from().cloned(), None, element)
}

impl Room {
    /// The occupant that has sent a stanza.
    pub(super) fn sending_occupant(&self, sender: &Sender) -> Handled<&Occupant> {
        self.occupant_of(&sender.jid).ok_or_else(|| StanzaError {
            error_type: ErrorType::Cancel,
            ..StanzaError::new(StanzaCondition::NotAcceptable, "you are not in the room")
        })
    }

    /// A message of an occupant as others get it: without the elements that only the room may add, and with its occupant id.
    pub(super) fn reflected_message(&self, incoming: &Incoming<'_>) -> Handled<Element> {
        limit_size("a message in a room", incoming.bytes, MAX_LARGE_MESSAGE_BYTES)?;
        let is_forged = claims_moderation(incoming.stanza.element());
        require(
            !is_forged,
            StanzaCondition::Forbidden,
            "only the room announces that a message was moderated",
        )?;

        let is_owner = self.affiliation(&incoming.sender.user) == Affiliation::Owner;
        let is_other = |address: Option<&str>| {
            address.and_then(|address| Jid::new(address).ok()).is_some_and(|jid| jid.to_bare() != self.jid)
        };
        let mut element = filtered(incoming.stanza, |child| match child.name() {
            // XEP-0359 §3.
            "stanza-id" if child.has_ns(ns::STANZA_ID) => is_other(child.attr("by")),
            // §7.9: an owner can copy a chat into the room. Otherwise clients would take the message for history.
            "delay" if child.has_ns(ns::DELAY) => {
                is_owner && self.settings.options.is_non_anonymous && is_other(child.attr("from"))
            }
            "x" if child.has_ns(LEGACY_DELAY) => false,
            // §7.2.13: clients take this for the room's statement of the real sender.
            "addresses" if child.children().any(|address| address.attr("type") == Some("ofrom")) => false,
            _ => ![ns::MUC_USER, ns::OCCUPANT_ID, COMMANDS].iter().any(|it| child.has_ns(*it)),
        });
        element.append_child(self.occupant_id(&incoming.sender.user));
        Ok(element)
    }

    /// Handles a message of the type `groupchat`.
    pub(super) fn receive_groupchat(&mut self, incoming: &Incoming<'_>) -> Handled {
        if self.is_sent_again(incoming) {
            return Ok(());
        }
        let (address, role) = self.speaker(&incoming.sender)?;
        // First, since a message that is refused can have caused a search as well.
        self.limit_rate(incoming)?;
        if !self.receive_command(incoming, &address, role)? {
            self.send_to_all(incoming, address, role)?;
        }
        self.record_fingerprint(incoming);
        Ok(())
    }

    /// Whether a sender with this role may send the message to all occupants.
    pub(super) fn check_speaker(&self, incoming: &Incoming<'_>, role: Role) -> Handled {
        let message = incoming.stanza.element();
        if role < Role::Participant && !self.is_private_signal(message, role) {
            return Err(self.lack_of_voice(&incoming.sender.user));
        }
        let is_allowed = role == Role::Moderator
            || self.settings.options.participants_change_subject
            || new_subject(message).is_none();
        require(is_allowed, StanzaCondition::Forbidden, "only moderators can change the subject")
    }

    /// Sends a message to all occupants, if a sender with this address and role in the room may. Returns its id.
    pub(super) fn send_to_all(
        &mut self,
        incoming: &Incoming<'_>,
        address: Jid,
        role: Role,
    ) -> Handled<StanzaId> {
        let sender = &incoming.sender;
        self.check_speaker(incoming, role)?;
        let element = self.reflected_message(incoming)?;
        if self.is_private_signal(incoming.stanza.element(), role) {
            self.return_signal(sender, address, element);
            return Ok(self.unique_id());
        }
        self.limit_copies(incoming)?;
        self.limit_fan_out(incoming)?;
        self.check_disk()?;

        let mut has_lost_subject = false;
        if let Some(subject) = new_subject(&element) {
            let text = subject.text();
            let user = sender.user.clone();
            limit_size("the subject", text.len(), MAX_SUBJECT_BYTES)?;
            let is_plain = !element.has_child("retract", ns::RETRACTION);
            require(is_plain, StanzaCondition::BadRequest, "a retraction cannot change the subject")?;
            let address =
                address.try_as_full().map_err(|_| bad_request("only users can change the subject"))?;
            self.settings.subject = Some(Subject {
                text,
                address: address.clone(),
                account: self.account_of(&user),
                user,
                stamp: self.facts.now,
            });
            self.draft.has_new_settings = true;
        } else {
            has_lost_subject = self.retract_own(incoming)?;
        }

        if element.has_child("body", ns::CLIENT) || new_subject(&element).is_some() {
            self.show_speaker(&address);
        }
        let copies = self.copies_for_bots(incoming, &address, &element);
        let id = self.publish_message(address, Some(sender), element);
        self.record_bot_copies(copies, id);
        if has_lost_subject {
            self.announce_removed_subject();
        }
        Ok(id)
    }

    /// Whether the client or its server has lost its connection before the acknowledgement, and repeats the message.
    pub(super) fn is_sent_again(&self, incoming: &Incoming<'_>) -> bool {
        let Some(fingerprint) = incoming.fingerprint else { return false };
        let in_step = self.draft.fingerprints.iter().find(|(other, _)| *other == fingerprint);
        let first = in_step.map(|(_, session)| *session).or_else(|| self.journal.sender_of(fingerprint));
        first.is_some_and(|first| Some(first) != incoming.sender.session)
    }

    pub(super) fn record_fingerprint(&mut self, incoming: &Incoming<'_>) {
        let session = incoming.sender.session.unwrap_or(NO_SESSION);
        self.draft.fingerprints.extend(incoming.fingerprint.map(|fingerprint| (fingerprint, session)));
    }

    /// Removes the subject if it is the one that `author` has set with this message. Returns whether it is.
    pub(super) fn retract_subject(&mut self, message: &Element, author: Option<&BareJid>) -> bool {
        let Some(text) = new_subject(message).map(Element::text) else { return false };
        let is_current = |subject: &mut Subject| subject.text == text && Some(&subject.user) == author;
        let is_removed = self.settings.subject.take_if(is_current).is_some();
        self.draft.has_new_settings |= is_removed;
        is_removed
    }

    /// Tells occupants and subscribers that the room has no subject any more.
    pub(super) fn announce_removed_subject(&mut self) {
        let message = self.subject_message();
        self.queue_message_notice(Node::Subject, &message);
        self.broadcast(message);
    }

    /// Whether the room has an archive (XEP-0313). Without one, it stores only its history.
    pub(super) fn is_archived(&self) -> bool {
        self.settings.options.is_archived && self.facts.config.settings_of(self.jid.domain().as_str()).archive
    }

    /// Whether everybody can read the archive, if need be by entering the room (§7.2.12).
    pub(super) fn is_logged(&self) -> bool {
        self.is_archived()
            && !self.settings.options.is_members_only
            && self.settings.options.password.is_none()
    }

    /// Sends a message to all occupants, and stores it. Returns its id.
    pub(super) fn publish_message(
        &mut self,
        from: Jid,
        author: Option<&Sender>,
        mut element: Element,
    ) -> StanzaId {
        self.draft.messages += 1;
        let is_history =
            element.has_child("body", ns::CLIENT) || element.has_child("retract", ns::RETRACTION);
        let is_wanted = self.is_archived() || is_history && self.history_limit() > 0;
        // Moderators can retract only what is stored, so a room that is open to everybody ignores the hints of XEP-0334.
        let is_required = is_history && self.is_logged() || new_subject(&element).is_some();
        let is_post = element.has_child("body", ns::CLIENT) || new_subject(&element).is_some();
        let limit = self.facts.config.rooms.archive_messages;
        let has_space = is_post || is_history || self.settings.non_posts.count() < limit;
        let is_stored = is_wanted && has_space && (is_required || is_archived_in_room(&element));

        let id = match is_stored {
            true => RoomMessage::id_for(self.head.messages.end, self.unique_id().as_bytes()),
            false => self.unique_id(),
        };
        if is_stored {
            self.activity.record(id, &element, author.map(|author| &author.user));
        }
        // An application, which posts from a bare address, learns only this id. Its corrections must be able to name it (XEP-0308 §4).
        if element.attr("id").is_none() && author.is_some_and(|author| author.jid.is_bare()) {
            element.set(name!("id"), id.to_string());
        }
        // Clients continue their queries of the archive from such an id. Without an archive, they need it only to refer to a message.
        if is_stored || is_history && !self.is_archived() {
            element.append_child(stanza_id(&self.jid, id));
        }

        let nick = from.resource().map(|nick| nick.as_str().to_owned()).unwrap_or_default();
        let message = Stanza::from_parts(Kind::Message(MessageType::Groupchat), Some(from), None, element);
        let shared = SharedStanza::from(message.clone());
        self.broadcast(shared.clone());
        self.record_events(&message, id, author.map(|author| &author.user));
        if let Some(author) = author {
            self.record_mentions(&message, author);
            self.record_text(&message, &author.user, is_stored.then_some(self.head.messages.end));
        }
        if !is_stored {
            return id;
        }

        // XEP-0313 §6.1.2. The address is stored only if it is public now, so a later change of the room reveals nobody.
        let xml = match author {
            Some(author) if self.settings.options.is_non_anonymous => {
                with_author(message, author.jid.as_str()).to_standalone().into()
            }
            _ => shared.xml().clone(),
        };
        let stamp = self.last_stamp.map_or(self.facts.now, |last| last.max(self.facts.now));
        self.last_stamp = Some(stamp);
        self.head.oldest_message.get_or_insert(stamp);
        if !is_post {
            self.settings.non_posts.add(self.head.messages.end, limit);
        }
        self.head.messages.end += 1;
        let archived = ArchivedMessage { id, stamp, xml, retracted: false };
        let author = author.map(|author| author.user.clone());
        let message = RoomMessage { archived, author, nick, is_history };
        self.draft.changes.push(RoomChange::Message(message.clone()));
        self.add_to_history(message);
        self.limit_archive();
        id
    }

    /// An id that no other event of the room has. It depends on the time, since the restore of a backup repeats revisions and numbers.
    pub(super) fn unique_id(&self) -> StanzaId {
        // A room without occupants has no events for its messages.
        let in_step = self.draft.events.len() as u64 + self.draft.messages;
        let place = [self.facts.now.as_millis(), self.head.revision, in_step].map(u64::to_be_bytes);
        StanzaId::derived(&self.settings.secret, &[b"event", place.as_flattened()])
    }

    pub(super) fn history_limit(&self) -> usize {
        self.facts.config.rooms.history.min(self.settings.options.max_history.unwrap_or(usize::MAX))
    }

    pub(super) fn add_to_history(&mut self, message: RoomMessage) {
        self.history.extend(Some(message).filter(fits_history));
        let bytes =
            |room: &Room| room.history.iter().map(|message| message.archived.xml.len()).sum::<usize>();
        // Not the limit of the room, which its owner can raise again.
        while self.history.len() > self.facts.config.rooms.history || bytes(self) > MAX_HISTORY_BYTES {
            self.history.pop_front();
        }
    }

    /// §7.2.14: the last messages that meet all limits of the client's `request`.
    pub(super) fn history_for(&self, client: &Jid, request: Option<&Element>) -> Vec<SharedStanza> {
        let attribute = |name| request.and_then(|request| request.attr(name));
        let number = |name| attribute(name).and_then(|text| text.parse::<usize>().ok()).unwrap_or(usize::MAX);
        let since = attribute("since").and_then(Timestamp::from_xep0082);
        let seconds = number("seconds") as u64;
        let is_recent =
            |stamp| Some(stamp) > since && self.facts.now.since(stamp) < Duration::from_secs(seconds);

        let mut stanzas = Vec::new();
        let mut characters = 0;
        let latest = self.history.iter().rev().take(number("maxstanzas").min(self.history_limit()));
        for RoomMessage { archived, .. } in latest.take_while(|message| is_recent(message.archived.stamp)) {
            let Some(stanza) = own_xml::read_stanza(&archived.xml) else { continue };
            let stanza =
                if self.settings.options.is_non_anonymous { stanza } else { without_author(&stanza) };
            // §7.9: a message from an earlier chat has its time already.
            let stanza = match stanza.element().has_child("delay", ns::DELAY) {
                true => stanza.with_to(client.clone()),
                false => stanza.with_child(delay(&self.jid, archived.stamp)).with_to(client.clone()),
            };
            characters += String::from_utf8_lossy(&stanza.to_bytes()).chars().count();
            if characters > number("maxchars") {
                break;
            }
            stanzas.push(stanza.into());
        }
        stanzas.reverse();
        stanzas
    }

    /// §7.2.15.
    pub(super) fn subject_message(&self) -> Stanza {
        let Some(Subject { text, address, user, account, stamp }) = &self.settings.subject else {
            return self.own_message(MessageType::Groupchat, [Element::bare("subject", ns::CLIENT)]);
        };
        let children = [
            text_element("subject", ns::CLIENT, text),
            delay(&self.jid, *stamp),
            self.settings.occupant_ids(user).element(*account),
        ];
        self.own_message(MessageType::Groupchat, children).with_from(address.clone())
    }

    /// Removes the oldest messages if there are more than the room keeps.
    pub(super) fn limit_archive(&mut self) {
        // Not `is_archived`: an operator who turns archives off for a while does not delete them.
        let end = self.head.messages.end;
        let first = match self.settings.options.is_archived {
            true => {
                end.saturating_sub(self.facts.config.rooms.archive_messages + self.settings.non_posts.count())
            }
            // By the history and not by a count, which would include the markers between its messages.
            false => self
                .history
                .iter()
                .rev()
                .take(self.history_limit())
                .next_back()
                .map_or(end, RoomMessage::number),
        };
        self.remove_messages_before(first);
    }

    /// Removes messages from the archive. Their rows are deleted in the following steps.
    pub(super) fn remove_messages_before(&mut self, number: u64) {
        self.head.messages.start = self.head.messages.start.max(number);
        self.history.retain(|message| message.number() >= number);
        self.settings.non_posts.remove_before(if self.head.messages.is_empty() { u64::MAX } else { number });
        self.head.oldest_message.take_if(|_| self.head.messages.is_empty());
    }

    /// The time before which messages have expired, if the room may have such messages.
    pub(crate) fn overdue_expiry(&self, expiry_time: Timestamp) -> Option<Timestamp> {
        let expiry = self.facts.config.sweep_rules(self.jid.domain().as_str(), expiry_time).archive_before?;
        (self.head.oldest_message?.after(EXPIRY_SLACK) < expiry).then_some(expiry)
    }

    /// Removes the messages up to the number `last`, which is the last one before `expiry`.
    pub(crate) fn expire_messages(&mut self, last: Option<u64>, expiry: Timestamp) {
        self.head.oldest_message = Some(expiry);
        self.remove_messages_before(last.map_or(0, |last| last + 1));
        // Causes a commit even if no message has expired.
        self.draft.has_new_settings = true;
    }

    /// The deletion of the next rows of removed messages.
    pub(super) fn delete_old_messages(&mut self) -> Option<RoomChange> {
        let start = self.head.deleted_messages;
        self.head.deleted_messages = self.head.messages.start.min(start + DELETIONS_PER_STEP);
        (start < self.head.deleted_messages)
            .then_some(RoomChange::DeleteMessages(start..self.head.deleted_messages))
    }
}
