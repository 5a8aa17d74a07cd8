//! Stores a message, then delivers it.
//!
//! The commit gives the message a number in the account of its sender and one in that of its receiver. Then the sessions of both
//! accounts are notified. The sender's acknowledgement (XEP-0198) waits for the commit too: its [`AckGuard`] is released when the
//! message is stored, or when the sender has received an error.
//!
//! A message for which no session is available waits in the store (XEP-0160). The sender's node commits the message and then
//! reads the route table. A session commits its priority to the route table and then reads the store. So at least one of them
//! notices the other. The sender cannot tell an absent user from one that is disabled or has blocked it. Only registered users of
//! the same domain learn that an account does not exist.

mod duplicates;

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use althing_base::config::Durability;
use althing_base::metrics::{ChatStage, ChatTimer, Dropped, StoreResult};
use althing_base::rules::delivery_rules;
use althing_base::rules::delivery_rules::policy_of;
use althing_base::runtime::workers;
use althing_cluster::backoff::Backoff;
use althing_cluster::routes::BindIndex;
use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_proto::stanza::{Kind, MessageType, Stanza};
use althing_proto::stanza_id::StanzaId;
use althing_proto::stream::error::{StreamCondition, StreamError};
use althing_proto::time::Timestamp;
use althing_storage as storage;
use althing_storage::{
    Deduplication, DeliverySession, DeviceId, GetInboxSummary, Handled, InboxDelivery, InboxShares,
    MAX_LARGE_MESSAGE_BYTES, MessageName, MessageOwner, OwnerOutcome, SendKey, StorageError, StoreMessage,
    StoreOptions, StoreOutbound,
};

use super::deferred_receipts;
use super::in_flight::{InFlightGuard, StorePermit};
use super::notifications::{Notified, Recipient, notify_sessions};
use super::turns::Turn;
use super::waiting_messages::{self, find_next_recipient};
use crate::auth::policy::{Ability, allows};
use crate::core::context::NodeContext;
use crate::core::faults::Fault;
use crate::core::message_entry::{CopyDirection, Entry, id_of};
use crate::core::pipeline::service;
use crate::core::why::{Event, Reason};
use crate::core::{faults, message_entry};
use crate::routing::origin::Origin;
use crate::routing::receivers::Receiver;
use crate::routing::servers::sending::OutboxTicket;
use crate::routing::servers::{failures, refusals, sending};
use crate::routing::{bots, bounce, drive, failover, held_senders};
use crate::session::handle::EndReason;
use crate::session::stream::acknowledgements::AckGuard;
use duplicates::{repeatable_id, unique_id};

/// How long a message is retried while the store is unavailable. After that, its sender gets an error.
const STORE_RETRY_TIMEOUT: Duration = Duration::from_secs(20);

/// The first and the longest pause between two attempts. Each pause is twice as long as the one before.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(3));

/// A stanza grows by less than this many bytes when it is serialized as a standalone document.
const STANDALONE_OVERHEAD_BYTES: usize = 64;

/// Whether messages stay pending in the store until a session has received them.
pub fn has_inbox(node: &NodeContext) -> bool {
    node.config().offline.enabled
}

/// Whether a stanza is stored before it is delivered. A message that already has a stanza-id of its receiver's account is not.
pub fn is_stored(node: &NodeContext, stanza: &Stanza) -> bool {
    policy_if_stored(node, stanza).is_some()
}

/// The [`storage_policy`] of a stanza that [is stored](is_stored).
pub(crate) fn policy_if_stored(node: &NodeContext, stanza: &Stanza) -> Option<delivery_rules::StoragePolicy> {
    let policy = Some(storage_policy(node, stanza)).filter(|policy| policy.is_pending || policy.archive)?;
    // RFC 6120 §10.3.1: a stanza without a recipient is for the sender's own account.
    let is_sent_here = stanza.to().or(stanza.from()).is_some_and(|to| is_ours(node, to));
    let is_sender_here = || stanza.from().is_some_and(|from| is_ours(node, from));
    // A room, a component, or a domain that cannot be reached. The server itself and its services keep no conversations.
    let is_for_other_domain = || {
        stanza.to().is_some_and(|to| !node.serves(to.domain().as_str())) && service(node, stanza).is_none()
    };
    let has_owner = is_sent_here || policy.archive && is_sender_here() && is_for_other_domain();
    let is_small = || {
        stanza.to_bytes().len() + STANDALONE_OVERHEAD_BYTES <= MAX_LARGE_MESSAGE_BYTES
            || stanza.to_standalone().len() <= MAX_LARGE_MESSAGE_BYTES
    };
    let is_new = || stanza.to().is_none_or(|to| id_of(stanza, &to.to_bare()).is_none());
    (has_owner && is_small() && is_new()).then_some(policy)
}

/// Whether the acknowledgement to the sender waits for the commit. It does if the receiver's domain has the durability `commit`,
/// or if the sender's has it and the message goes into the sender's archive.
pub fn needs_durable_commit(
    node: &NodeContext,
    stanza: &Stanza,
    account: Option<&BareJid>,
    archived: bool,
) -> bool {
    let config = node.config();
    let commits = |owner: &BareJid| config.messages.durability_for(owner) == Durability::Commit;
    if account.is_some_and(commits) {
        return true;
    }
    let sender = stanza.from().filter(|from| archived && config.settings_of(from.domain().as_str()).archive);
    sender.is_some_and(|from| is_ours(node, from) && commits(&from.to_bare()))
}

/// Whether this is the address of an account of this server, or of one of its sessions.
pub(super) fn is_ours(node: &NodeContext, jid: &Jid) -> bool {
    jid.node().is_some() && node.serves(jid.domain().as_str())
}

/// Whether `sender` may learn that `account` does not exist (RFC 6121 §8.5.1). A client of a registered user of the same domain may,
/// because a room invitation would reveal it anyway.
fn may_learn_of_absence(node: &NodeContext, sender: &Jid, account: &BareJid) -> bool {
    let Ok(client) = sender.try_as_full() else { return false };
    let has_anonymous_users =
        node.config().auth.anonymous_hosts.iter().any(|host| host == account.domain().as_str());
    let is_registered = || {
        let session = node.routes.locate(client).and_then(|route| node.sessions.get(route.index));
        session.and_then(|session| session.client()).is_some_and(|connection| connection.grant.is_some())
    };
    sender.node().is_some()
        && sender.domain() == account.domain()
        && (!has_anonymous_users || is_registered())
}

/// The device id of a resource. `None` unless messages stay pending for each device (`offline.per_device`).
pub fn device(node: &NodeContext, resource: &str) -> Option<DeviceId> {
    node.config().offline.per_device.then(|| {
        let hash = StanzaId::derived(b"device", &[resource.as_bytes()]);
        let [a, b, c, d, e, f, g, h, ..] = *hash.as_bytes();
        // 0 means that there is no device.
        DeviceId(u64::from_be_bytes([a, b, c, d, e, f, g, h]).max(1))
    })
}

/// Converts the chosen sessions into the form that the store needs.
fn recipients(node: &NodeContext, receivers: &[Receiver]) -> Vec<DeliverySession> {
    let session = |Receiver { jid, route }: &Receiver| DeliverySession {
        bind: route.index,
        device: device(node, jid.resource().as_str()),
    };
    receivers.iter().map(session).collect()
}

/// A random id. One system call provides 32 of them.
pub fn random_id(node: &NodeContext) -> Option<StanzaId> {
    thread_local!(static UNUSED: RefCell<Vec<[u8; StanzaId::BYTES]>> = const { RefCell::new(Vec::new()) });
    UNUSED.with_borrow_mut(|unused| {
        if unused.is_empty() {
            unused.extend_from_slice(node.random::<{ 32 * StanzaId::BYTES }>()?.as_chunks().0);
        }
        unused.pop().map(StanzaId::from_bytes)
    })
}

/// The application that has submitted a message. It gets the result of the commit, and the sender gets no error.
#[derive(Debug)]
pub(super) struct Submitter {
    pub(super) key: Option<SendKey>,
    /// The name of its API key. Another task repeats the command, so it is kept here.
    pub(super) cause: Option<String>,
    /// Whether the message is a retraction that the server has composed.
    pub(super) is_retraction: bool,
    /// `None` once it has the result.
    pub(super) reply: Option<oneshot::Sender<Result<Vec<OwnerOutcome>, StorageError>>>,
}

/// A message that has a permit and is ready to be stored.
#[derive(Debug)]
pub struct PreparedMessage {
    id: StanzaId,
    /// Set if an earlier message can have the same id.
    deduplication: Option<Deduplication>,
    stamp: Timestamp,
    since: Instant,
    xml: Bytes,
    /// The stanza as it was received.
    stanza: Stanza,
    policy: delivery_rules::StoragePolicy,
    /// The receiver, if it is an account of this server.
    account: Option<BareJid>,
    permit: StorePermit,
    /// The turn of its sender. Messages of the server itself need none.
    turn: Option<Turn>,
    /// Set if the same commit appends the stanza to the outbox for another server.
    outbox: Option<Box<OutboxTicket>>,
    submitter: Option<Box<Submitter>>,
    /// Runs from the submission to the store until the hand-over, if the message has arrived on a stream.
    timer: ChatTimer,
}

impl PreparedMessage {
    /// Prepares a stanza that [is to be stored](is_stored).
    pub fn new(
        node: &NodeContext,
        stanza: &Stanza,
        policy: delivery_rules::StoragePolicy,
        account: Option<BareJid>,
        (ack_guard, permit): (Option<&AckGuard>, StorePermit),
    ) -> PreparedMessage {
        let xml = Bytes::from(stanza.to_standalone());
        let stamp = node.now();
        let repeatable = repeatable_id(node, stanza, &xml);
        PreparedMessage {
            id: repeatable.unwrap_or_else(|| unique_id(node, stanza, &xml, ack_guard, stamp)),
            deduplication: repeatable.map(|_| Deduplication { first_attempt: stamp, may_be_resend: true }),
            stamp,
            since: Instant::now(),
            xml,
            stanza: stanza.clone(),
            policy,
            account,
            permit,
            turn: None,
            outbox: None,
            submitter: None,
            timer: ChatTimer::default(),
        }
    }

    /// The stanza as it was received.
    pub fn stanza(&self) -> &Stanza {
        &self.stanza
    }

    /// Keeps the sender's turn until the commit.
    pub(crate) fn with_turn(self, turn: Option<Turn>) -> Self {
        PreparedMessage { turn, ..self }
    }

    /// When the server accepted the message.
    pub(super) fn stamp(&self) -> Timestamp {
        self.stamp
    }

    /// Makes it the message of an application, with this id. Its commit is durable, whatever the configuration says.
    pub(super) fn with_submitter(self, id: StanzaId, submitter: Submitter) -> Self {
        PreparedMessage { id, deduplication: None, submitter: Some(Box::new(submitter)), ..self }
    }

    fn key(&self) -> Option<SendKey> {
        self.submitter.as_ref()?.key
    }

    fn answer_submitter(&mut self, outcome: Result<Vec<OwnerOutcome>, StorageError>) {
        if let Some(reply) = self.submitter.as_mut().and_then(|submitter| submitter.reply.take()) {
            // The application may have stopped waiting.
            let _ = reply.send(outcome);
        }
    }

    /// Makes the commit append the stanza to an outbox.
    #[must_use]
    pub(crate) fn with_outbox(self, ticket: OutboxTicket) -> Self {
        PreparedMessage { outbox: Some(Box::new(ticket)), ..self }
    }

    /// Submits the command to the store.
    fn submit(
        &self,
        node: &NodeContext,
        message: StoreMessage,
        options: StoreOptions,
    ) -> storage::StoreMessageFuture {
        let submit = || self.submit_command(node, message, options);
        match &self.submitter {
            Some(submitter) => storage::with_cause_now(submitter.cause.clone(), submit),
            None => submit(),
        }
    }

    fn submit_command(
        &self,
        node: &NodeContext,
        message: StoreMessage,
        options: StoreOptions,
    ) -> storage::StoreMessageFuture {
        let (Some(ticket), Some(from)) = (&self.outbox, self.stanza.from()) else {
            return match self.key() {
                key if self.has_receipt_quota() => node.storage.store_receipt(key, message, options),
                Some(key) => node.storage.store_message_once(key, message, options.shares),
                None => match self.deduplication {
                    Some(deduplication) => node.storage.store_deduplicated(message, options, deduplication),
                    None => node.storage.store_stream_message(message, options),
                },
            };
        };
        let pair = ticket.pair.clone();
        let from = from.clone();
        let limits = sending::outbox_limits(node);
        let change = StoreOutbound { pair, from, message, handled: options.handled, limits };
        match self.key() {
            Some(key) => node.storage.store_outbound_once(key, change),
            None => node.storage.store_outbound(change),
        }
    }

    /// Whether the message counts against the recipient's quota for receipts. An application's retraction does, because the
    /// sender whose messages it removes may have used up its share.
    fn has_receipt_quota(&self) -> bool {
        self.submitter.as_ref().is_some_and(|submitter| submitter.is_retraction)
            || delivery_rules::is_receipt(self.stanza.element())
    }

    /// Whether this is a client's single receipt. The second one of a burst starts the commit, so a burst is never slowed down.
    fn can_defer(&self, node: &NodeContext, origin: Origin<'_>) -> bool {
        matches!(origin, Origin::Client(_))
            && self.outbox.is_none()
            && delivery_rules::is_receipt(self.stanza.element())
            && !node.routing().in_flight.contains(self.stanza.from(), None)
    }

    /// The inbox shares for this sender. The users behind a bridge are rarely in a roster, but the operator has chosen to run it,
    /// so they are not limited as strangers. What they store beyond the strangers' share does not count against contacts.
    fn shares(&self, node: &NodeContext) -> InboxShares {
        if self.is_for_bot(node) {
            return bots::SHARES;
        }
        let config = node.config();
        let domain = self.stanza.from().map(|from| from.domain().as_str());
        match config.components.external.iter().any(|component| Some(component.domain.as_str()) == domain) {
            true => InboxShares { strangers: 100, ..config.offline.shares() },
            false => config.offline.shares(),
        }
    }

    fn is_for_bot(&self, node: &NodeContext) -> bool {
        self.account.as_ref().is_some_and(|account| allows(node, account, Ability::RunByPlugin))
    }

    fn needs_durable_commit(&self, node: &NodeContext) -> bool {
        self.outbox.is_some()
            || self.submitter.is_some()
            || needs_durable_commit(node, &self.stanza, self.account.as_ref(), self.policy.archive)
    }

    fn options(&self, node: &NodeContext, handled: Option<Handled>) -> StoreOptions {
        StoreOptions { handled, is_durable: self.needs_durable_commit(node), shares: self.shares(node) }
    }

    /// Stores the message for the sessions in `receivers`, or for the next session that connects if there are none. Then notifies
    /// the sessions of sender and receiver. The message has its place in the order of the store when this function returns.
    pub fn store(
        mut self,
        node: &Arc<NodeContext>,
        receivers: &[Receiver],
        ack_guard: Option<AckGuard>,
        origin: Origin<'_>,
    ) {
        let recipients = if self.is_for_bot(node) { Vec::new() } else { recipients(node, receivers) };
        let message = self.message(node, &recipients);
        if message.owners.is_empty() && self.outbox.is_none() && self.key().is_none() {
            return self.answer_submitter(Ok(Vec::new()));
        }

        let options = self.options(node, None);
        let mut ack_guard = ack_guard.filter(|_| options.is_durable);
        let handled = ack_guard.as_mut().and_then(AckGuard::assign_position);

        // A client's message stays on the thread of its session: waking another thread costs more than the work. The timers of the
        // first attempt must belong to the runtime that waits for it.
        let is_local = matches!(origin, Origin::Client(_) | Origin::Server(_) | Origin::AfterTurn(_));
        let _entered = (!is_local).then(|| node.runtime.enter());
        if is_local {
            self.timer = node.metrics.chats.begin(&self.stanza, ChatStage::Commit);
        }

        node.routing().in_flight.begin_announcement();
        let is_deferred =
            options.is_durable && self.can_defer(node, origin) && !node.routing().deferrable.admit();
        let guard = node.routing().in_flight.start(self.stanza.from(), self.stanza.to().map(Jid::to_bare));
        let options = StoreOptions { handled, ..options };
        let first_attempt = match is_deferred {
            true => deferred_receipts::submit(&node.storage, message, options, &guard),
            false => self.submit(node, message, options),
        };

        if faults::makes(Fault::AckBeforeCommit)
            && let Some(ack_guard) = ack_guard.take()
        {
            ack_guard.mark_committed();
        }
        if faults::makes(Fault::ExtraRead)
            && let Some(user) = self.stanza.to().map(Jid::to_bare)
        {
            let node = Arc::clone(node);
            tokio::spawn(async move { node.storage.ask(storage::GetAccountStatus { user }).await });
        }

        let node = Arc::clone(node);
        let losses = node.lease.losses();
        let task = async move {
            let outcome = self.commit(&node, &recipients, first_attempt, (ack_guard.as_mut(), &guard)).await;
            if is_deferred {
                // The wait was intended, so fair queuing must not mistake it for a slow store.
                self.turn = None;
            }
            if node.lease.losses() != losses {
                // The sender's session ended with the lease, and the other nodes look for new messages themselves.
                if let (Err(_), Some(ack_guard)) = (outcome, ack_guard) {
                    ack_guard.never_acknowledge();
                }
                return;
            }

            let is_outcome_known = !matches!(outcome, Err(StorageError::Unknown));
            self.finish(&node, outcome, recipients, (ack_guard, guard)).await;
            if is_outcome_known {
                node.routing().in_flight.end_announcement();
            }
        };
        if is_local { workers::spawn_batched(task) } else { drop(tokio::spawn(task)) }
    }

    /// Waits for the commit. While the store is unavailable, the message is retried in order. It is also retried if the result of
    /// an attempt is unknown, since the store accepts each id once.
    async fn commit(
        &mut self,
        node: &Arc<NodeContext>,
        recipients: &[DeliverySession],
        mut storing: storage::StoreMessageFuture,
        (mut ack_guard, guard): (Option<&mut AckGuard>, &InFlightGuard),
    ) -> Result<Vec<OwnerOutcome>, StorageError> {
        let since = Instant::now();
        let losses = node.lease.losses();
        let mut backoff = BACKOFF;
        let mut may_be_stored = false;
        let is_resumable = ack_guard.as_deref().and_then(AckGuard::resumable_session).is_some();

        loop {
            let result = tokio::select! {
                biased;
                result = &mut storing => result,
                // The sender needs its error before its stream closes. The command stays in the store's queue.
                () = held_senders::commit_interrupted(node, &self.stanza), if !is_resumable => {
                    return Err(StorageError::Unknown);
                }
            };
            let error = match result {
                Ok(numbers) => return Ok(numbers),
                Err(error) => error,
            };

            // A burst has one timeout, not one for each part that fits into the window.
            let is_late = failover::has_expired(node, since + STORE_RETRY_TIMEOUT)
                || !may_be_stored
                    && matches!(error, StorageError::Unavailable { .. })
                    && guard.is_behind_given_up(since);
            if is_late {
                guard.mark_given_up();
            }
            let is_final = is_late || !error.is_transient();
            // A later attempt that fails says nothing about an earlier one, unless the store has looked for the message.
            may_be_stored = match error {
                StorageError::Unknown => true,
                StorageError::Full { .. } => false,
                _ => may_be_stored,
            };
            let failed = Err(if may_be_stored { StorageError::Unknown } else { error });
            if is_final {
                return failed;
            }

            if let Some(ack_guard) = &mut ack_guard {
                ack_guard.void_position();
            }
            // Other senders need not wait for the retries, but later messages of this one do.
            guard.mark_retrying();
            self.turn = None;
            sleep(backoff.next_delay()).await;
            let keeps_order = guard.wait_for_retry().await;
            if ack_guard.as_ref().is_some_and(|ack_guard| ack_guard.is_stream_abandoned()) {
                // The message comes again, behind an earlier one that was not stored either.
                return failed;
            }
            if !keeps_order && !may_be_stored || !node.lease.serving().await || node.lease.losses() != losses
            {
                return failed;
            }

            let handled = ack_guard.as_mut().and_then(|ack_guard| ack_guard.assign_position());
            storing = self.submit(node, self.message(node, recipients), self.options(node, handled));
        }
    }

    /// The command that stores the message for these sessions.
    fn message(&self, node: &NodeContext, recipients: &[DeliverySession]) -> StoreMessage {
        let config = node.config();
        let is_archived = self.policy.archive && config.has_archive_for(self.stanza.from(), self.stanza.to());
        let archive_of = |owner: &BareJid| {
            let has_archive = is_archived && config.settings_of(owner.domain().as_str()).archive;
            has_archive.then(|| config.archive.default.into())
        };

        let mut owners = Vec::with_capacity(2);
        if is_archived
            && let Some(sender) = self.sender(node)
            && let Some(to) = self.stanza.to()
        {
            let archive = archive_of(&sender);
            owners.push(MessageOwner {
                owner: sender,
                peer: to.clone(),
                outgoing: true,
                archive,
                inbox: None,
            });
        }

        if let Some(account) = &self.account {
            let inbox = self.policy.is_pending.then(|| match self.is_for_bot(node) {
                true => bots::inbox_delivery(self.stamp),
                false => InboxDelivery {
                    sessions: recipients.to_vec(),
                    expires: config.offline.expires(self.stamp),
                    quota: config.offline.quota(),
                    each_device: config.offline.per_device,
                },
            });
            let peer = self.stanza.from().cloned().unwrap_or_else(|| Jid::from(account.clone()));
            if is_archived || inbox.is_some() {
                let archive = archive_of(account);
                owners.push(MessageOwner { owner: account.clone(), peer, outgoing: false, archive, inbox });
            }
        }

        // The name by which the sender can retract the message (XEP-0424 §5).
        let name = match self.stanza.kind() {
            Kind::Message(MessageType::Chat | MessageType::Normal) if is_archived => {
                self.stanza.id().zip(self.stanza.to())
            }
            _ => None,
        };
        let name = name.map(|(id, to)| MessageName::of(&to.to_bare(), id));
        StoreMessage { id: self.id, stamp: self.stamp, xml: self.xml.clone(), owners, name }
    }

    /// The sender's account, if it is on this server and is not the receiver.
    fn sender(&self, node: &NodeContext) -> Option<BareJid> {
        let from = self.stanza.from().filter(|from| is_ours(node, from))?;
        Some(from.to_bare()).filter(|sender| self.account.as_ref() != Some(sender))
    }

    /// Notifies the sessions if the message is stored. Otherwise the sender gets an error. The futures of the rare cases are
    /// boxed, so that the task of every message is small.
    async fn finish(
        mut self,
        node: &Arc<NodeContext>,
        outcome: Result<Vec<OwnerOutcome>, StorageError>,
        recipients: Vec<DeliverySession>,
        (mut ack_guard, guard): (Option<AckGuard>, InFlightGuard),
    ) {
        if outcome.as_deref() == Ok(&[OwnerOutcome::Repeated]) {
            return self.answer_submitter(outcome);
        }

        let result = match &outcome {
            Ok(outcome) if outcome.contains(&OwnerOutcome::Closed) => StoreResult::Closed,
            Ok(_) => StoreResult::Stored,
            Err(_) => StoreResult::Refused,
        };
        node.metrics.stored_messages.record_result(result, self.since.elapsed());
        if let Some(turn) = self.turn.take()
            && outcome.is_ok()
            && let Some(wait) = turn.finish()
        {
            node.metrics.stored_messages.record_wait(wait);
        }

        match outcome {
            // The client continued on another stream, was told there that this message was not handled, and sends it again.
            Ok(outcome) if outcome.contains(&OwnerOutcome::Closed) => {
                debug!(stop = "delivery.keep", "message not stored: its stream is closed");
                // A failed resumption can also close the record after a later one has attached. That stream would be stuck.
                let sender = ack_guard.as_ref().and_then(AckGuard::resumable_session);
                if let Some(session) = sender.and_then(|sender| node.sessions.get(sender)) {
                    let text = "the stream was closed on another connection: connect again";
                    let reason = EndReason::Error(StreamError::new(StreamCondition::Reset, text));
                    node.runtime.spawn(async move { session.end(reason).await });
                }
                if let Some(ack_guard) = ack_guard {
                    ack_guard.never_acknowledge();
                }
            }
            Ok(mut outcome) => {
                guard.mark_committed();
                self.timer.enter(ChatStage::Handover);
                let is_duplicate = self.take_duplicate_report(&mut outcome);
                if let Some(ticket) = &self.outbox
                    && let Some(OwnerOutcome::At(number)) = outcome.pop()
                {
                    ticket.commit(number);
                }
                if self.account.is_some() && outcome.last() == Some(&OwnerOutcome::Skipped) {
                    // Sessions cannot put messages into order without a number.
                    guard.wait_until_first().await;
                }

                let chosen = recipients.iter().map(|recipient| recipient.bind).collect();
                let owed = match is_duplicate {
                    true => Box::pin(self.replace_with_stored(node, &outcome, chosen)).await,
                    false => Some(chosen),
                };
                let notified = owed.and_then(|owed| self.notify(node, &outcome, owed));
                if self.is_returned(node, &outcome) {
                    // The error follows the carbon copies of the message, and precedes the acknowledgement.
                    Box::pin(drive(node, bounce::no_account(node, &self.stanza))).await;
                }

                if let Some(ack_guard) = ack_guard {
                    ack_guard.mark_committed();
                }
                let is_refused = outcome.last() == Some(&OwnerOutcome::Refused);
                self.answer_submitter(Ok(outcome));
                drop(self.permit);

                let Some((entry, notified)) = notified else { return };
                if is_refused {
                    // Each session applies its own privacy list, and records its decision. But they may all have ended.
                    drop(guard);
                    drop(self.timer);
                    if notified.recipient().await == Recipient::None {
                        node.record(Event::stanza(Reason::SenderBlocked, &self.stanza));
                    }
                    return;
                }
                if entry.owed.is_empty() {
                    return waiting_messages::spawn_find_next_recipient(node, entry);
                }

                let recipient = notified.recipient().await;
                drop(self.timer);
                if recipient != Recipient::None {
                    node.modules
                        .modules()
                        .for_each(|module| module.on_delivered(node, &entry.account, &self.stanza));
                }
                match recipient {
                    Recipient::Present => node.routing().slow.remove(&entry.account),
                    Recipient::Slow => Box::pin(slow_down_senders(node, &entry.account)).await,
                    Recipient::None => {
                        // The next session with this address must get the messages in order.
                        guard.wait_until_first().await;
                        Box::pin(find_next_recipient(node, &entry)).await;
                    }
                }
            }
            Err(StorageError::Unknown) => Box::pin(self.finish_unknown(node, ack_guard)).await,
            Err(error) if self.submitter.is_some() => self.answer_submitter(Err(error)),
            Err(_) if ack_guard.as_ref().is_some_and(AckGuard::is_stream_abandoned) => {
                ack_guard.into_iter().for_each(AckGuard::never_acknowledge);
            }
            // The error is sent before the acknowledgement.
            Err(error) => {
                if let Some(ack_guard) = &mut ack_guard {
                    ack_guard.void_position();
                }
                let refusal = match (&self.outbox, &error) {
                    (Some(ticket), StorageError::Full { .. }) => {
                        failures::refuse(node, &self.stanza, &failures::queue_full(&ticket.pair))
                    }
                    _ => bounce::not_stored(node, &self.stanza, &error),
                };
                Box::pin(refusals::refuse(node, &self.stanza, refusal, ack_guard.as_ref())).await;
                drop(ack_guard);
            }
        }
    }

    /// Whether the sender gets an error because the recipient's account does not exist.
    fn is_returned(&self, node: &NodeContext, outcome: &[OwnerOutcome]) -> bool {
        let parties = self.stanza.from().zip(self.account.as_ref());
        outcome.last() == Some(&OwnerOutcome::UnknownUser)
            && self.submitter.is_none()
            && parties.is_some_and(|(sender, account)| may_learn_of_absence(node, sender, account))
    }

    /// Handles a message that may or may not be stored. An error could be wrong, so a stream that can be resumed ends instead: the
    /// answer to `<resume/>` tells its client whether the message was handled (XEP-0198 §5). The stream of another server ends too.
    async fn finish_unknown(self, node: &Arc<NodeContext>, mut ack_guard: Option<AckGuard>) {
        if self.policy.is_pending
            && let Some(account) = self.account
        {
            node.runtime.spawn(waiting_messages::release_when_possible(Arc::clone(node), account, self.id));
        }

        // An application that gets no result treats the outcome as unknown.
        if self.submitter.is_some() || ack_guard.as_ref().is_some_and(AckGuard::abandon_stream) {
            return;
        }
        let Some(sender) = ack_guard.as_ref().and_then(AckGuard::resumable_session) else {
            ack_guard.iter_mut().for_each(AckGuard::void_position);
            let refusal = bounce::not_stored(node, &self.stanza, &StorageError::Unknown);
            return refusals::refuse(node, &self.stanza, refusal, ack_guard.as_ref()).await;
        };

        ack_guard.into_iter().for_each(AckGuard::never_acknowledge);
        if let Some(session) = node.sessions.get(sender) {
            let text = "the store is not responding: resume the stream to learn which messages were stored";
            session.end(EndReason::Error(StreamError::new(StreamCondition::InternalServerError, text))).await;
        }
    }

    /// Records why neither the store nor a session takes the message. `outcome` is that of the recipient.
    fn record_discarded(&self, node: &NodeContext, outcome: Option<&OwnerOutcome>) {
        let reason = match outcome {
            // The store also refuses messages while it deletes an account, which ends with the removal of its records.
            Some(OwnerOutcome::Refused) => Reason::SenderBlocked,
            Some(OwnerOutcome::UnknownUser) if self.account.is_some() => Reason::NoAccount,
            _ => return node.metrics.dropped(Dropped::Rule),
        };
        node.record(Event::stanza(reason, &self.stanza).counted(Dropped::Rule));
    }

    /// Notifies the sessions of both accounts. Returns the result for the receiver's sessions if they are notified.
    fn notify(
        &self,
        node: &Arc<NodeContext>,
        outcome: &[OwnerOutcome],
        owed: Vec<BindIndex>,
    ) -> Option<(Arc<Entry>, Notified)> {
        if outcome.is_empty() {
            // Only the outbox has the stanza.
            return None;
        }

        let number = |outcome: Option<&OwnerOutcome>| match outcome {
            Some(OwnerOutcome::At(number)) => Some(*number),
            _ => None,
        };
        // `outcome` has one value per account that stores the message: the sender's first.
        let is_for_both = outcome.len() > usize::from(self.account.is_some());
        let entry = |account, outcome: Option<&OwnerOutcome>, way, owed: Vec<_>| {
            let number = number(outcome);
            let is_pending = number.is_some() && way == CopyDirection::Received && self.policy.is_pending;
            let message = Some(self.stanza.clone());
            // Sessions remember ids, and would discard a retry after its sender is unblocked.
            let id = match outcome {
                Some(OwnerOutcome::Refused) => StanzaId::derived(b"refused", &[&self.id.as_bytes()[..]]),
                _ => self.id,
            };
            Arc::new(Entry { account, number, id, stamp: self.stamp, way, message, owed, is_pending })
        };

        if let Some(sender) = self.sender(node) {
            let sender_outcome = if is_for_both { outcome.first() } else { None };
            let entry = entry(sender, sender_outcome, CopyDirection::Sent, Vec::new());
            if entry.number.is_some() || message_entry::is_eligible(&self.stanza, CopyDirection::Sent) {
                drop(notify_sessions(node, &entry));
            }
        }

        if self.outbox.is_some() {
            return None;
        }
        let is_returned = self.is_returned(node, outcome);
        let outcome = outcome.last();
        if outcome == Some(&OwnerOutcome::UnknownUser) || number(outcome).is_none() && owed.is_empty() {
            if !is_returned {
                self.record_discarded(node, outcome);
            }
            return None;
        }

        let entry = entry(self.account.clone()?, outcome, CopyDirection::Received, owed);
        let notified = notify_sessions(node, &entry);
        Some((entry, notified))
    }
}

/// Slows down the senders to an account whose client does not keep up with its messages.
async fn slow_down_senders(node: &NodeContext, account: &BareJid) {
    let slow = &node.routing().slow;
    if slow.add(account, Instant::now())
        && let Ok(waiting) = node.storage.ask(GetInboxSummary { user: account.clone() }).await
    {
        slow.set_waiting(account, (waiting, node.config().offline.quota()), Instant::now());
    }
}

/// Where a message is stored, according to its content and the configuration. Other stanzas are not stored.
pub fn storage_policy(node: &NodeContext, stanza: &Stanza) -> delivery_rules::StoragePolicy {
    if !matches!(stanza.kind(), Kind::Message(_)) {
        return delivery_rules::StoragePolicy::default();
    }
    let config = node.config();
    let policy = policy_of(stanza);
    delivery_rules::StoragePolicy {
        is_pending: policy.is_pending && waiting_messages::can_wait(node, stanza),
        archive: policy.archive && config.has_archive_for(stanza.from(), stanza.to()),
    }
}

/// Waits until everything that a session of this node has sent is delivered or stored, `max_wait` at most. The stream or the
/// address may then continue on another node, and stanzas sent from there overtake nothing.
pub async fn flush_sender(node: &NodeContext, sender: &FullJid, max_wait: Duration) {
    let all = async {
        sending::flush_sender(node, &sender.clone().into()).await;
        node.routing().in_flight.wait_until_clear(Some(&sender.clone().into()), None).await;
        node.routing().transit.flush_sender(sender).await;
    };
    if timeout(max_wait, all).await.is_err() {
        debug!(jid = %sender, "timed out waiting for a session's stanzas to reach their recipients");
    }
}

#[cfg(test)]
mod tests;
