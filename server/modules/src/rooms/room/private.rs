//! PURE: private messages (§7.5).
//!
//! Each client of the receiver gets the message as an event of the room, so it has its place among the other stanzas of its sender.
//! The receiver's account stores a copy under the stanza id that the event has. A session discards a message whose id it knows, and
//! the copy is delivered only if no session has acknowledged the event.

use althing_base::rules::delivery_rules::{StoragePolicy, policy_of};
use althing_base::rules::room_events::{Event, Notice};
use althing_base::rules::shared_stanza::SharedStanza;
use althing_engine::core::message_entry::stanza_id;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::muc::{self, Role};
use althing_proto::stanza::{Kind, MessageType, Stanza, StanzaCondition, StanzaError};
use althing_proto::stanza_id::StanzaId;
use althing_storage::{MAX_LARGE_MESSAGE_BYTES, MAX_MESSAGE_BYTES};

use super::remote::MAX_FEDERATED_BYTES;
use super::{Handled, Incoming, MAX_ANSWER_BYTES, Room, bad_request, limit_size, require};

/// The events for all clients of the receiver are stored if they have at most this many bytes. More would not fit into a commit.
pub(super) const MAX_STORED_BYTES: usize = MAX_LARGE_MESSAGE_BYTES;

/// A private message for the account of its receiver. It is stored before the step is committed.
pub(crate) struct PrivateCopy {
    pub(crate) id: StanzaId,
    pub(crate) account: BareJid,
    /// The clients that get the event. A subscriber has none, and gets the copy like any message to its account.
    pub(crate) clients: Vec<Jid>,
    /// The message, to one of them.
    pub(crate) message: Stanza,
    pub(crate) policy: StoragePolicy,
    /// The stanza of the sender.
    request: Stanza,
    /// The stanza in the events.
    published: SharedStanza,
}

impl Room {
    pub(super) fn check_private_sender(&self, role: Role) -> Handled {
        let is_allowed = self.settings.options.private_messages_from.is_some_and(|least| role >= least);
        require(is_allowed, StanzaCondition::Forbidden, "you cannot send private messages in this room")
    }

    /// The author's address in the room and the recipient of a private message, if it is permitted.
    pub(super) fn private_parties(&self, incoming: &Incoming<'_>, nick: &str) -> Handled<(Jid, &BareJid)> {
        if incoming.stanza.kind() == Kind::Message(MessageType::Groupchat) {
            return Err(bad_request("a private message cannot have the type groupchat"));
        }
        let (author, role) = self.speaker(&incoming.sender)?;
        self.check_private_sender(role)?;
        Ok((author, self.user_named(nick)?))
    }

    pub(super) fn forward_private_message(&mut self, incoming: &Incoming<'_>, nick: &str) -> Handled {
        if self.is_sent_again(incoming) {
            return Ok(());
        }
        let (kind, (author, receiver)) = (incoming.stanza.kind(), self.private_parties(incoming, nick)?);
        require(
            !self.facts.bots.contains(receiver),
            StanzaCondition::NotAcceptable,
            "a bot gets no private messages in a room: mention it, or chat with it directly",
        )?;
        let account = receiver.clone();
        let clients = self.occupants.get(nick).into_iter().flat_map(|occupant| occupant.clients());
        let clients = Vec::from_iter(clients.cloned());
        let mut element = self.reflected_message(incoming)?;
        // Each client has its own event, and all of them have to fit into a task for another node.
        let limit = (MAX_ANSWER_BYTES / clients.len().max(1)).max(MAX_MESSAGE_BYTES);
        let is_remote = clients.iter().any(|client| self.is_remote(client));
        let limit = if is_remote { limit.min(MAX_FEDERATED_BYTES) } else { limit };
        limit_size("a private message to this occupant", incoming.bytes, limit)?;
        element.append_child(muc::user_element([], &[]));
        let message = Stanza::from_parts(kind, Some(author), None, element);
        self.limit_rate(incoming)?;
        if incoming.found.blockers.contains(&account) {
            // The sender can see that the recipient is present, so any error would reveal the block.
            return Ok(());
        }

        let copy = message.with_to(clients.last().cloned().unwrap_or_else(|| account.clone().into()));
        let policy = self.storage_policy(&copy, &account).filter(|it| it.is_pending || !clients.is_empty());
        if clients.is_empty() {
            // The step needs an event to be committed, and to recognize the message if it is sent again.
            let notice = Notice::Stanzas(Vec::new());
            self.emit(Event::Direct { to: incoming.sender.jid.clone(), notice, is_stored: true });
            self.draft.routed.extend(policy.is_none().then(|| copy.clone()));
        }
        let copy = policy.map(|policy| (policy, copy));
        let id = self.private_id(incoming);
        let published = SharedStanza::from(match copy {
            Some(_) => message.with_child(stanza_id(&account, id)),
            None => message,
        });
        let is_stored = published.xml().len() * clients.len() <= MAX_STORED_BYTES;
        for client in &clients {
            self.emit(Event::Direct {
                to: client.clone(),
                notice: Notice::Stanzas(vec![published.clone()]),
                is_stored,
            });
        }
        self.draft.has_private_messages = true;
        self.record_fingerprint(incoming);
        if let Some((policy, message)) = copy {
            let request = incoming.stanza.clone();
            self.draft.private_copies.push(PrivateCopy {
                id,
                account,
                clients,
                message,
                policy,
                request,
                published,
            });
        }
        Ok(())
    }

    /// Where `account` stores a message; `None` if it does not, or belongs to another server.
    fn storage_policy(&self, message: &Stanza, account: &BareJid) -> Option<StoragePolicy> {
        let config = &self.facts.config;
        let wanted = policy_of(message);
        let policy = StoragePolicy {
            is_pending: wanted.is_pending && config.offline.enabled,
            archive: wanted.archive && config.settings_of(account.domain().as_str()).archive,
        };
        let is_local = config.serves(account.domain().as_str());
        let is_stored = is_local
            && (policy.is_pending || policy.archive)
            && message.to_standalone().len() <= MAX_LARGE_MESSAGE_BYTES;
        is_stored.then_some(policy)
    }

    /// The id of a private message. It stays the same if the step is repeated, so the account stores the message once.
    pub(super) fn private_id(&self, Incoming { request, .. }: &Incoming<'_>) -> StanzaId {
        let place = [request.node.get(), request.started.as_millis(), request.number].map(u64::to_be_bytes);
        StanzaId::derived(&self.settings.secret, &[b"private", place.as_flattened()])
    }

    /// The copies of the private messages of this step.
    pub(crate) fn take_private_copies(&mut self) -> Vec<PrivateCopy> {
        std::mem::take(&mut self.draft.private_copies)
    }

    /// Takes back a private message that the account has refused, and tells its sender.
    pub(crate) fn withdraw_private_message(&mut self, copy: &PrivateCopy, error: StanzaError) {
        let is_of_copy = |stanza: &SharedStanza| stanza.xml() == copy.published.xml();
        self.draft.events.retain(
            |event| !matches!(event, Event::Direct { notice, .. } if notice.stanzas().iter().any(is_of_copy)),
        );
        self.refuse(&copy.request, error);
    }
}
