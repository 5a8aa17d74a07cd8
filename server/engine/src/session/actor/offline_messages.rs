//! Sends pending messages to a session that has become available (XEP-0160 §2 step 5), in the order of the store.
//!
//! Messages that arrive meanwhile wait behind them (`order.rs`); other stanzas do not. A message leaves the store when the client
//! has received it: when it is acknowledged (XEP-0198), otherwise when it is written to the socket.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use foldhash::HashSet;
use tokio::time::Instant;
use tracing::{debug, warn};

use althing_base::metrics::Dropped;
use althing_base::rules::privacy_rules::Decision;
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::privacy::Kinds;
use althing_proto::stanza::Stanza;
use althing_proto::stanza_id::StanzaId;
use althing_storage::{
    AcknowledgeMessages, DeliverySession, DeviceId, Drained, GetInboxSummary, InboxAck, InboxMessage,
    InboxQuota, InboxRead, Mailbox, RecordDevice, StorageError,
};

use super::background::IncomingStanza;
use super::{Session, shared_chats};
use crate::core::context::NodeContext;
use crate::core::effect::{Effect, UserEvent};
use crate::core::faults::Fault;
use crate::core::pipeline::Effects;
use crate::core::{faults, message_entry};
use crate::routing::deliver;
use crate::routing::messages::{inbox, stored_messages, waiting_messages};
use crate::session::inbox_checks;
use crate::session::outbox::{Acknowledger, MAX_COPIES};
use crate::session::pressure::Pressure;

/// Maximum number of messages of one page.
const PAGE_MESSAGES: u32 = 50;

/// How long messages for a session without presence wait, if older messages of the account are pending.
const EARLY_MESSAGE_DELAY: Duration = Duration::from_secs(5);

/// Delay before a failed request to the store is repeated.
pub(crate) const STORE_RETRY_DELAY: Duration = Duration::from_secs(2);

/// The state of a session with regard to pending messages.
#[derive(Debug, Default)]
pub(crate) struct OfflineDelivery {
    /// How often the session has started to read pending messages. Each time needs a new number in the store.
    pass: u32,
    /// Whether the session is reading pending messages. The store may already have assigned some to it that are not sent yet.
    under_way: bool,
    /// The next page. It is read when all messages before it were sent.
    next: Option<DrainPosition>,
    /// The end of the previous pass, if the current one follows it directly. Its messages need not wait for the first page.
    previous_end: Option<u64>,
    /// Whether the session is about to read pending messages. Other nodes may already know that it is available.
    due: bool,
    /// Whether messages became pending meanwhile that may be missing in the current page.
    again: bool,
    /// Whether messages for a session without presence are sent at once: no older ones are pending, the session has waited long
    /// enough, or it continues another session.
    alone: bool,
    /// Whether the session is checking if older messages are pending.
    looking: bool,
    check: InboxCheck,
    /// How much may become pending before it has to be counted again.
    room: InboxQuota,
    /// The ids of the last messages that the session has received.
    recent: RecentIds,
    /// Messages that the client had acknowledged before the session moved here, when the store did not know this yet, and messages
    /// of which it had received carbon copies. The oldest first.
    arrived: Vec<StanzaId>,
}

/// Whether the session waits to learn if a crashed node has stored messages for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum InboxCheck {
    #[default]
    Idle,
    Asked,
    /// Another node has crashed meanwhile, so the answer may be too old.
    Outdated,
}

/// The position in the pending messages: the number of the pass, and the last message of the previous page.
#[derive(Debug, Clone, Copy)]
struct DrainPosition {
    pass: u32,
    after: Option<u64>,
    /// Also fetch messages that the store has already assigned to this session: the first time, since newer ones must not
    /// overtake them, and after the loss of a node, because their notification may be lost.
    takes_own: bool,
}

impl Session {
    /// Whether the session receives pending messages: its priority is not negative (RFC 6121 §8.5.2.1.1), and its client does not
    /// fetch them itself (XEP-0013).
    pub(crate) fn receives_pending_messages(&self) -> bool {
        self.state.presence().and_then(Stanza::priority) >= Some(0) && !self.state.fetches()
    }

    /// Starts to read pending messages, if the session [receives them](Self::receives_pending_messages).
    pub(crate) fn drain(&mut self, ctx: &mut Context<Self>) {
        let takes = self.receives_pending_messages();
        if takes && !self.outbox.is_open() {
            // Pending messages are read when the client is connected again. Newer ones wait behind them until then.
            self.draining.again = true;
            return;
        }
        if !takes {
            self.draining.due = false;
            return;
        }
        if self.draining.under_way {
            self.draining.again = true;
            return;
        }
        let takes_own = std::mem::take(&mut self.draining.due);
        self.draining.again = false;
        self.draining.pass += 1;
        self.page(DrainPosition { pass: self.draining.pass, after: None, takes_own }, ctx);
    }

    /// Looks for messages whose notifications were lost with a node. Newer messages wait for the answer.
    pub(crate) fn check_inbox_after_crash(&mut self, ctx: &mut Context<Self>) {
        if self.draining.check != InboxCheck::Idle {
            self.draining.check = InboxCheck::Outdated;
            return;
        }
        self.draining.check = InboxCheck::Asked;
        let mailbox = inbox_checks::check(&self.node, self.state.account(), self.resumption.is_detached());
        ctx.spawn(mailbox.into_actor(self).map(|mailbox, session, ctx| {
            if let Ok(mailbox) = mailbox {
                session.when_serving(ctx, move |session, ctx| session.finish_inbox_check(mailbox, ctx));
            }
        }));
    }

    /// Reads the messages that are missing. Those that have arrived are not sent twice.
    fn finish_inbox_check(&mut self, mailbox: Mailbox, ctx: &mut Context<Self>) {
        if self.over().is_some() {
            return;
        }
        if std::mem::take(&mut self.draining.check) == InboxCheck::Outdated {
            return self.check_inbox_after_crash(ctx);
        }
        self.expect_up_to(mailbox.last);
        // If the client has no connection, the messages are read when the session is resumed, or by another session after its
        // end. Newer messages wait behind them in any case.
        if stored_messages::has_inbox(&self.node) && (mailbox.pending > 0 || !self.outbox.is_open()) {
            self.schedule_drain();
            self.drain(ctx);
        }
        self.send_ready(ctx);
    }

    /// As [`drain`](Self::drain). Then sends queued messages, unless they have to wait for pending ones.
    pub(crate) fn drain_and_send(&mut self, ctx: &mut Context<Self>) {
        self.drain(ctx);
        self.send_ready(ctx);
    }

    /// Whether the session is reading pending messages, or is about to. Newer messages wait behind them.
    pub(crate) fn is_draining(&self) -> bool {
        self.draining.due || self.draining.under_way || self.draining.check != InboxCheck::Idle
    }

    /// The last message that may be sent now: later ones wait for pending messages that the session has not read yet. `None` if all
    /// have to wait.
    pub(crate) fn drained_to(&self) -> Option<u64> {
        match self.is_draining() {
            true => self.draining.next.map_or(self.draining.previous_end, |next| next.after),
            false => Some(u64::MAX),
        }
    }

    /// Reads the next page of pending messages if all messages before it were sent. So the client gets the first messages soon, however
    /// many are pending.
    pub(crate) fn read_next_page(&mut self, ctx: &mut Context<Self>) {
        if self.outbox.is_open()
            && self.over().is_none()
            && let Some(next) =
                self.draining.next.take_if(|next| self.order.has_sent(next.after.unwrap_or(0)))
        {
            self.page(next, ctx);
        }
    }

    fn page(&mut self, at: DrainPosition, ctx: &mut Context<Self>) {
        self.draining.under_way = true;
        let (node, account) = (Arc::clone(&self.node), self.state.account().clone());
        let recipient = DeliverySession { bind: self.state.index(), device: self.device() };
        let page = async move { page(&node, &account, recipient, at).await };
        // The mailbox is still processed, so that another node can take over the session even if the store does not answer.
        ctx.spawn(page.into_actor(self).map(move |drained, session, ctx| session.paged(drained, at, ctx)));
    }

    /// Sends the page that was read, or reads it again later.
    fn paged(&mut self, drained: Result<Drained, StorageError>, at: DrainPosition, ctx: &mut Context<Self>) {
        match drained {
            Ok(Drained { messages, next }) => {
                let next = next.map(|after| DrainPosition { after: Some(after), ..at });
                self.when_serving(ctx, move |session, ctx| session.send_page(messages, next, ctx));
            }
            Err(error) => {
                warn!(jid = %self.state.jid(), %error, "messages that wait are late");
                ctx.run_later(STORE_RETRY_DELAY, move |session, ctx| {
                    if session.over().is_none() {
                        session.page(at, ctx);
                    }
                });
            }
        }
    }

    /// Queues the messages of a page, and sends them as fast as the client reads.
    fn send_page(
        &mut self,
        messages: Vec<InboxMessage>,
        next: Option<DrainPosition>,
        ctx: &mut Context<Self>,
    ) {
        if self.over().is_some() || !self.outbox.is_open() {
            return;
        }
        let end = messages.last().map(|message| message.seq).min(self.order.position());
        self.draining.previous_end = end.filter(|_| next.is_none() && self.draining.again);
        for message in messages {
            if !self.is_acknowledged(message.id) {
                self.queue_claimed(message);
            }
        }
        self.draining.next = next;
        if let Some(after) = next.and_then(|next| next.after) {
            self.expect_up_to(after);
        } else {
            self.draining.under_way = false;
            if self.draining.again {
                self.drain(ctx);
            }
        }
        self.send_ready(ctx);
    }

    /// Acknowledges a message that the modules do not deliver, because it was retracted or its sender is blocked.
    pub(crate) fn acknowledge_unless_delivered(&self, id: StanzaId, effects: &Effects) {
        let goes_on = |effect: &Effect| {
            matches!(
                effect,
                Effect::Deliver(_) | Effect::Later(_) | Effect::Background(_) | Effect::Resume(_)
            )
        };
        if !effects.iter().any(goes_on) {
            debug!(jid = %self.state.jid(), "a kept message is not delivered");
            self.acknowledge_out_of_order(id);
        }
    }

    /// Records that the session is about to read pending messages. From now on, newer ones wait behind them.
    pub(crate) fn schedule_drain(&mut self) {
        self.draining.due = true;
    }

    /// Sends a push notification for a message that stays in the store while the client has no connection, unless the user blocks
    /// the sender.
    pub(crate) fn push_if_allowed(&self, stanza: &Stanza) {
        let kind = Kinds::inbound(stanza.kind());
        if stanza.from().is_none_or(|from| self.state.decide(from, kind) == Decision::Allow) {
            self.push_if_away(stanza);
        }
    }

    /// Leaves a message in the store, because the client has no connection. If more messages are pending than an absent user may
    /// have, the sender gets an error.
    pub(crate) fn leave_in_store(&mut self, incoming: IncomingStanza, ctx: &mut Context<Self>) {
        let bytes = incoming.stanza.to_bytes().len() as u64;
        let room = &mut self.draining.room;
        if room.messages > 0 && room.bytes >= bytes {
            (room.messages, room.bytes) = (room.messages - 1, room.bytes - bytes);
            return;
        }
        let (node, account) = (Arc::clone(&self.node), self.state.account().clone());
        let count = async move {
            let usage = node.storage.inbox_usage(account).await;
            usage.map(|usage| (usage, node.config().offline.quota()))
        };
        let is_receipt = althing_base::rules::delivery_rules::is_receipt(incoming.stanza.element());
        ctx.spawn(count.into_actor(self).map(move |counted, session, _| match counted {
            Ok((usage, quota))
                if usage.pending.is_beyond(quota) || is_receipt && usage.receipts > quota.messages =>
            {
                session.congested(&incoming);
            }
            Ok((usage, quota)) => {
                session.draining.room = InboxQuota {
                    messages: quota.messages.saturating_sub(usage.pending.messages.max(usage.receipts)),
                    bytes: quota.bytes - usage.pending.bytes,
                };
            }
            Err(error) => debug!(jid = %session.state.jid(), %error, "pending messages are not counted"),
        }));
    }

    /// Whether messages for the full JID of the session have to wait until it sends presence, because older ones may be pending.
    pub(crate) fn is_early(&self) -> bool {
        !self.draining.alone && self.state.presence().is_none() && stored_messages::has_inbox(&self.node)
    }

    /// Called if messages have arrived for a session without presence. If older ones are pending, the new ones wait for [`EARLY_MESSAGE_DELAY`]
    /// at most, so that the session can send presence and get the older ones first.
    pub(crate) fn check_for_earlier_messages(&mut self, ctx: &mut Context<Self>) {
        if std::mem::replace(&mut self.draining.looking, true) {
            return;
        }
        let reader = inbox::Reader::new(&self.node, &self.state);
        let has_some = async move { reader.has_some().await };
        ctx.spawn(has_some.into_actor(self).map(|has_some, session, ctx| match has_some {
            Ok(true) => drop(ctx.run_later(EARLY_MESSAGE_DELAY, Self::wait_no_longer)),
            Ok(false) => session.wait_no_longer(ctx),
            Err(error) => {
                warn!(jid = %session.state.jid(), %error, "what pending may come late");
                session.wait_no_longer(ctx);
            }
        }));
    }

    fn wait_no_longer(&mut self, ctx: &mut Context<Self>) {
        self.draining.alone = true;
        if self.over().is_none() {
            self.send_ready(ctx);
        }
    }

    /// Called if the client has a negative priority: it receives no pending messages, so new ones need not wait for them.
    pub(crate) fn skip_drain(&mut self) {
        if !std::mem::replace(&mut self.draining.alone, true) {
            self.request_drain();
        }
    }

    /// Whether the client has already acknowledged this message, although the store still has it. It is not sent again.
    fn is_acknowledged(&self, id: StanzaId) -> bool {
        if self.node.routing().acks.is_acknowledged(self.state.account(), id, self.device()) {
            return true;
        }
        let arrived = self.draining.arrived.contains(&id);
        if arrived {
            self.acknowledger().mark_received(id);
        }
        arrived
    }

    /// The message ids for the actor that continues this session: messages that the client has acknowledged, but that the store
    /// may return again, and the last messages received, which may arrive a second time.
    pub(crate) fn carried_messages(&self) -> (Vec<StanzaId>, Vec<StanzaId>) {
        let mut arrived = [self.draining.arrived.as_slice(), &self.outbox.received_copies()].concat();
        // Without a limit, the list would grow with each resumption.
        arrived.drain(..arrived.len().saturating_sub(MAX_COPIES));
        // Stanzas that wait for background jobs are forwarded to the new actor, which must not take them for duplicates.
        let recent =
            if self.sender_queues.is_empty() { self.draining.recent.ids().collect() } else { Vec::new() };
        (arrived, recent)
    }

    /// Takes over the message ids of the previous actor. Pending messages are sent before newer ones.
    pub(crate) fn continue_draining(&mut self, (arrived, recent): (Vec<StanzaId>, Vec<StanzaId>)) {
        self.draining.arrived = arrived;
        self.draining.alone = true;
        self.draining.recent = RecentIds::new(recent, Instant::now());
        self.schedule_drain();
        self.request_drain();
    }

    /// Whether a pass over the pending messages has begun and not ended. It cannot end without a connection.
    pub(super) fn is_paging(&self) -> bool {
        self.draining.under_way
    }

    /// Continues on a new connection. Usually all messages are in the outbox, and the store is not asked.
    pub(super) fn resume_draining(&mut self, ctx: &mut Context<Self>) {
        self.draining.alone = true;
        self.draining.room = InboxQuota::default();
        // A pass also records that the device is still in use.
        if self.draining.due || self.draining.again || self.device().is_some() {
            self.schedule_drain();
            self.drain(ctx);
        }
        self.send_ready(ctx);
    }

    /// Whether the session has received this message before.
    pub(crate) fn is_duplicate(&self, id: StanzaId) -> bool {
        self.outbox.is_unreceived(id) || self.draining.recent.known.contains(&id)
    }

    /// Returns whether the session receives a message for the first time, and remembers its id.
    pub(crate) fn remember_if_new(&mut self, id: StanzaId) -> bool {
        !self.outbox.is_unreceived(id) && self.draining.recent.insert(id, Instant::now())
    }

    /// Passes a stanza through the modules, unless it is a message that the session has already received.
    pub(crate) fn pass_once(&mut self, stanza: Stanza) -> Effects {
        let Some(id) = message_entry::id_of(&stanza, self.state.account()) else { return self.pass(stanza) };
        if !self.remember_if_new(id) {
            self.node.metrics.dropped(Dropped::Twice);
            return Effects::new();
        }
        // XEP-0280: the message was routed again because another session has ended.
        let effects = if self.outbox.has_received_copy(id) {
            self.node.metrics.dropped(Dropped::Twice);
            Effects::new()
        } else {
            self.pass(stanza)
        };
        if stored_messages::has_inbox(&self.node) {
            self.acknowledge_unless_delivered(id, &effects);
        }
        effects
    }

    /// The id of a message that is pending in the store until the client has received it.
    pub(crate) fn inbox_id(&self, stanza: &Stanza) -> Option<StanzaId> {
        message_entry::id_of(stanza, self.state.account()).filter(|_| stored_messages::has_inbox(&self.node))
    }

    /// Acknowledges a message that may have overtaken others. A push notification stays owed while one of them is outstanding.
    pub(crate) fn acknowledge_out_of_order(&self, id: StanzaId) {
        match self.outbox.is_open() && !self.outbox.has_unreceived() && self.receipts.is_empty() {
            true => self.acknowledger().mark_received_through(id),
            false => self.acknowledger().mark_received(id),
        }
    }

    /// Acknowledges messages in the store for this session.
    pub(crate) fn acknowledger(&self) -> Acknowledger {
        let (node, user, device) = (Arc::clone(&self.node), self.state.account().clone(), self.device());
        Acknowledger { node, user, device, resource: self.state.jid().resource().as_str().to_owned() }
    }

    /// The device of this session, if messages are pending for each device. It is derived from the resource.
    pub(crate) fn device(&self) -> Option<DeviceId> {
        stored_messages::device(&self.node, self.state.jid().resource().as_str())
    }

    /// Asks the session to read pending messages. The request goes through the mailbox, so messages that arrive later wait behind
    /// them.
    pub(crate) fn request_drain(&self) {
        deliver::notify(&self.node, self.state.index(), &UserEvent::Drain);
    }

    /// When the session ends, releases the stored messages that its client has not received, so that other sessions can have
    /// them.
    pub(crate) fn release_waiting(&self) -> RemainingMessages {
        // While a client fetches messages itself, other sessions do not get them (XEP-0013 §2.2). Now they can.
        let owed = !self.receipts.is_empty() || self.state.fetches();
        // This includes messages that were pending for the previous actor, or whose notification may be lost.
        let untaken = self.is_draining() || self.has_state_to_restore();
        let left = untaken || owed || self.outbox.has_unreceived() || self.order.has_pending();
        self.outbox.release_waiting();
        RemainingMessages { has_acks: self.outbox.had_stored_messages() || self.receipts.has_given(), left }
    }
}

/// The stored messages that a session leaves behind when it ends.
pub(crate) struct RemainingMessages {
    has_acks: bool,
    left: bool,
}

impl RemainingMessages {
    /// Waits until the store has all acknowledgements, so that the next session does not get these messages again.
    pub(crate) async fn flush_acks(&self, node: &NodeContext, user: &BareJid) {
        if self.has_acks {
            node.routing().acks.flush(user).await;
        }
    }

    /// If messages are left, asks other sessions of the account to read them.
    pub(crate) fn notify_others(&self, node: &Arc<NodeContext>, jid: &FullJid, pressure: &Pressure) {
        if self.left || pressure.has_missed_message() {
            waiting_messages::notify_available_now(node, &jid.to_bare());
        }
    }
}

async fn page(
    node: &NodeContext,
    account: &BareJid,
    recipient: DeliverySession,
    DrainPosition { pass, after, takes_own }: DrainPosition,
) -> Result<Drained, StorageError> {
    let storage = &node.storage;
    if let (Some(device), None) = (recipient.device, after) {
        let now = node.now();
        storage
            .run(RecordDevice {
                user: account.clone(),
                device,
                seen: now,
                forget: node.config().offline.forget(node.expiry_time()),
            })
            .await?;
    }
    // Usually no message is pending. This query avoids a change in the store.
    if after.is_none() && storage.ask(GetInboxSummary { user: account.clone() }).await?.messages == 0 {
        return Ok(Drained::default());
    }
    if after.is_none() && inbox::has_fetching_client(node, account, recipient.bind).await {
        return Ok(Drained::default());
    }
    let lock = node.routing().claims.lock(account).await;
    let mut live = inbox::live(node, account).await?;
    live.retain(|bind| !takes_own || *bind != recipient.bind);
    let read = InboxRead { recipient, pass, live, after, limit: PAGE_MESSAGES };
    let (store, user, claimed) = (storage.clone(), account.clone(), read.clone());
    // A task of its own keeps the lock if the session ends.
    let claim = tokio::spawn(async move {
        let _lock = lock;
        store.drain_inbox(&user, claimed).await
    });
    let drained = claim.await.map_err(|_| StorageError::Closed)??;
    if faults::makes(Fault::DrainDeletes) {
        let arrived = |message: &InboxMessage| InboxAck {
            user: account.clone(),
            id: message.id,
            device: recipient.device,
        };
        storage.run(AcknowledgeMessages { messages: drained.messages.iter().map(arrived).collect() }).await?;
    }
    Ok(shared_chats::merge(drained, shared_chats::read_page(node, account, &read).await?))
}

/// The number of ids that are remembered regardless of their age.
const MIN_RECENT_IDS: usize = 256;

/// The largest number of ids that are remembered.
const MAX_RECENT_IDS: usize = 4_096;

/// How long more than [`MIN_RECENT_IDS`] ids are remembered: a stanza can wait for so long if a lost node has not answered for it.
const RECENT_TIME: Duration = Duration::from_secs(90);

/// The ids of the last messages that a session has received.
#[derive(Debug, Default)]
pub struct RecentIds {
    known: HashSet<StanzaId>,
    /// In the order of arrival.
    order: VecDeque<(StanzaId, Instant)>,
}

impl RecentIds {
    /// Starts with the ids of messages that another session has received, at `now` at the latest.
    #[must_use]
    pub fn new(ids: Vec<StanzaId>, now: Instant) -> Self {
        let mut recent = RecentIds::default();
        for id in ids {
            recent.insert(id, now);
        }
        recent
    }

    /// Adds an id. Returns `false` if it is already known.
    pub fn insert(&mut self, id: StanzaId, now: Instant) -> bool {
        if !self.known.insert(id) {
            return false;
        }
        self.order.push_back((id, now));
        while self.order.len() > MIN_RECENT_IDS
            && let Some((first, at)) = self.order.front().copied()
            && (self.order.len() > MAX_RECENT_IDS || now >= at + RECENT_TIME)
        {
            self.order.pop_front();
            self.known.remove(&first);
        }
        // The memory of a burst is freed with its ids.
        if self.order.capacity() > 4 * self.order.len() {
            self.order.shrink_to_fit();
            self.known.shrink_to_fit();
        }
        true
    }

    /// All ids, the oldest first.
    pub fn ids(&self) -> impl Iterator<Item = StanzaId> {
        self.order.iter().map(|(id, _)| *id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: usize) -> StanzaId {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&number.to_be_bytes());
        StanzaId::from_bytes(bytes)
    }

    #[test]
    fn r18_what_has_come_lately_is_known_and_what_is_remembered_is_bounded() {
        let now = Instant::now();
        let mut recent = RecentIds::new(vec![id(0), id(1)], now);
        assert!(!recent.insert(id(0), now));
        assert!((2..MAX_RECENT_IDS).all(|number| recent.insert(id(number), now)));
        assert!(!recent.insert(id(0), now), "none of them is old");
        assert!(recent.insert(id(MAX_RECENT_IDS), now));
        assert!(!recent.insert(id(1), now));
        assert!(recent.insert(id(0), now), "too many: the oldest is forgotten");
        assert!(recent.insert(id(MAX_RECENT_IDS + 1), now + RECENT_TIME));
        assert_eq!(
            recent.ids().count(),
            MIN_RECENT_IDS,
            "and so are those that came long ago, but for the last ones"
        );
        assert!(!recent.insert(id(MAX_RECENT_IDS), now + RECENT_TIME));
    }
}
