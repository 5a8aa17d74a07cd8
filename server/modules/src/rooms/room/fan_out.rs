//! PURE: which subscribers get a message of the room, and under which ids their accounts store it.

use std::collections::HashSet;

use althing_base::rules::delivery_rules::{StoragePolicy, policy_of};
use althing_base::rules::own_xml;
use althing_base::rules::subscription_events::Event;
use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;
use althing_proto::stanza::{Kind, MessageType, Stanza};
use althing_proto::stanza_id::StanzaId;
use althing_storage::RoomMessage;

use super::messages::new_subject;
use super::{Handled, Incoming, Room, limit_size};
use crate::push::is_alert;
use crate::rooms::subscriptions::Node;

/// Maximum size of all copies of one message together, in bytes. One commit stores them.
const MAX_COPIED_BYTES: usize = 32 << 20;
/// A step takes no further request when it has this many copies, or this many bytes of them.
const STEP_COPIES: usize = 512;
const STEP_COPIED_BYTES: usize = 1 << 20;

/// An event, and the subscribers who get it.
pub(crate) struct FanOut {
    pub(crate) event: Event,
    /// Each subscriber with the id of its copy.
    pub(crate) copies: Vec<(BareJid, StanzaId)>,
    pub(crate) purpose: Purpose,
}

pub(crate) enum Purpose {
    Message(StoragePolicy),
    /// The event replaces the stored copies of a retracted message, and is not sent.
    Tombstone,
}

/// The events of a step.
#[derive(Default)]
pub(super) struct FanOutDraft {
    pub(super) events: Vec<FanOut>,
    copies: usize,
    bytes: usize,
}

impl FanOutDraft {
    pub(super) fn is_full(&self) -> bool {
        self.copies >= STEP_COPIES || self.bytes >= STEP_COPIED_BYTES
    }
}

impl Room {
    /// Refuses a message whose copies would not fit into a commit.
    pub(super) fn limit_fan_out(&self, incoming: &Incoming<'_>) -> Handled {
        let limit = MAX_COPIED_BYTES / self.subscribers.len().max(1);
        limit_size("a message in a room with this many subscribers", incoming.bytes, limit)
    }

    /// Adds the events for a message to all occupants. A subscriber gets none while one of its clients is in the room.
    pub(super) fn record_events(&mut self, message: &Stanza, id: StanzaId, author: Option<&BareJid>) {
        if self.subscribers.is_empty() {
            return;
        }
        let node = if new_subject(message.element()).is_some() { Node::Subject } else { Node::Messages };
        let present: HashSet<_> = self.occupants.values().map(|occupant| &occupant.user).collect();
        let is_recipient = |user: &&BareJid| {
            !present.contains(user)
                && self.subscription_of(user).is_some_and(|it| it.nodes.contains(&node))
                && self.affiliation(user) >= Affiliation::Member
        };
        let spared = author.filter(|_| is_alert(message.element()));
        let (own, others): (Vec<_>, Vec<_>) =
            self.subscribers.iter().filter(is_recipient).cloned().partition(|user| Some(user) == spared);
        // An account stores the event if it would store the same content in a chat.
        let as_chat =
            Stanza::from_parts(Kind::Message(MessageType::Chat), None, None, message.element().clone());
        let mut policy = policy_of(&as_chat);
        // An owner who turns the archive off does not want one in each account either.
        policy.archive &= self.settings.options.is_archived;
        for (users, is_silent) in [(others, false), (own, true)] {
            let event = self.event(node, id, message.clone(), is_silent);
            self.add_fan_out(event, id, users, Purpose::Message(policy));
        }
    }

    /// Replaces the copies that the current subscribers have of a retracted message.
    pub(super) fn record_retracted_events(&mut self, tombstone: &RoomMessage) {
        if self.subscribers.is_empty() {
            return;
        }
        let Some(message) = own_xml::read_stanza(&tombstone.archived.xml) else { return };
        let id = tombstone.archived.id;
        let event = self.event(Node::Messages, id, message, false);
        self.add_fan_out(event, id, self.subscribers.iter().cloned().collect(), Purpose::Tombstone);
    }

    fn event(&self, node: Node, id: StanzaId, message: Stanza, is_silent: bool) -> Event {
        Event { room: self.jid.clone(), node: node.uri(), id: id.to_string(), message, is_silent }
    }

    fn add_fan_out(&mut self, event: Event, id: StanzaId, users: Vec<BareJid>, purpose: Purpose) {
        if users.is_empty() {
            return;
        }
        let with_id = |user: BareJid| {
            let parts = [b"copy".as_slice(), id.as_bytes(), user.as_str().as_bytes()];
            let id = StanzaId::derived(&self.settings.secret, &parts);
            (user, id)
        };
        let copies: Vec<_> = users.into_iter().map(with_id).collect();
        let draft = &mut self.draft.fan_out;
        draft.copies += copies.len();
        draft.bytes += copies.len() * event.message.to_bytes().len();
        draft.events.push(FanOut { event, copies, purpose });
    }
}
