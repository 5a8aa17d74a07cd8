//! Sends stored messages to the client in the order of their numbers. [`ReorderBuffer`] (PURE) sorts them.
//!
//! Messages that are missing for `REORDER_TIME` are read from the store.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, Handler, SpawnHandle, WrapFuture};
use tracing::warn;

use althing_proto::jid::Jid;
use althing_proto::stanza::{Kind, Stanza};
use althing_proto::time::Timestamp;

use super::Session;
use super::background::IncomingStanza;
use super::offline_messages::AGAIN;
use crate::core::delivery_rules::Presence;
use crate::core::message_entry::{Entry, Way};
use crate::core::pipeline::Effects;
use crate::core::session_handle::{NewMessage, OtherReceivers};
use crate::core::{delivery_rules, message_entry};
use crate::metrics::Dropped;
use crate::routing::{inbox, stored_messages};
use crate::storage::{GetLastNumber, InboxMessage, NumberedMessage, NumberedPage, ReadNumbers};

/// Maximum number of stanzas that queue behind stored messages. Their bytes count against the mailbox.
const MAX_QUEUED_STANZAS: usize = 1_024;

/// How long a missing message may still be in flight before it is read from the store: notifications from two nodes may arrive in
/// either order.
const REORDER_TIME: Duration = Duration::from_millis(20);

/// A message older than this is sent with the time when it was stored (XEP-0203).
const DELAY_AFTER: Duration = Duration::from_secs(2);

/// An item without a number in the store.
#[derive(Debug)]
pub(crate) enum Unnumbered {
    /// A message that is not stored in this account.
    Entry(Arc<Entry>),
    /// Any other stanza.
    IncomingStanza(IncomingStanza),
}

impl Unnumbered {
    fn from(&self) -> Option<&Jid> {
        match self {
            Unnumbered::Entry(entry) => entry.message.as_ref()?.from(),
            Unnumbered::IncomingStanza(parcel) => parcel.stanza.from(),
        }
    }
}

/// Everything that queues for the client of one session.
#[derive(Debug, Default)]
pub(crate) struct Order {
    buffer: ReorderBuffer<Arc<Entry>, Unnumbered>,
    /// Messages that arrived after later ones were sent. They go next, in the order of their numbers.
    late: BTreeMap<u64, Arc<Entry>>,
    /// Whether a timer runs that lets further late messages arrive before the first is sent.
    is_collecting_late: bool,
    /// Whether a gap is being read from the store.
    is_reading_gap: bool,
    /// Whether the store has assigned messages to the session since that read began, so that its result may be outdated.
    is_gap_outdated: bool,
    /// Whether a task waits for the client to read.
    is_awaiting_client: bool,
    /// The timer after which the store is asked for the last number again.
    refresh_retry: Option<SpawnHandle>,
}

impl Order {
    /// Whether messages or stanzas wait to be sent: one that arrives now has to queue.
    pub(crate) fn has_pending(&self) -> bool {
        self.buffer.has_pending() || !self.late.is_empty()
    }

    /// The number of the last message sent to the client, for the session that takes over.
    pub(crate) fn position(&self) -> Option<u64> {
        self.buffer.position()
    }
}

impl Handler<NewMessage> for Session {
    type Result = ();

    fn handle(&mut self, NewMessage(entry): NewMessage, ctx: &mut Context<Self>) {
        let Some(shutdown) = self.over() else {
            return self.when_serving(ctx, |session, ctx| session.enqueue_message(entry, ctx));
        };
        if self.resumption.moved {
            // The session that takes over may have started after the others were notified.
            let node = Arc::clone(&self.node);
            actix_rt::spawn(async move {
                shutdown.await;
                drop(stored_messages::notify_sessions(&node, &entry));
            });
        } else if entry.waits && entry.is_recipient(self.state.index()) {
            self.outbox.pressure().set_missed_message();
        }
    }
}

impl Session {
    /// Starts after `last`, the account's last message, or where the previous session of a resumed stream stopped.
    pub(crate) fn start_order(&mut self, last: u64) {
        self.order.buffer.start_after(self.resumption.position().unwrap_or(last));
        self.order.buffer.expect_up_to(last);
    }

    fn enqueue_message(&mut self, entry: Arc<Entry>, ctx: &mut Context<Self>) {
        let index = self.state.index();
        let stays_in_store = entry.waits && entry.is_recipient(index) && self.leaves_messages_in_store();
        if stays_in_store && let Some(stanza) = entry.with_stanza_id() {
            self.push_if_allowed(&stanza);
            self.leave_in_store(IncomingStanza { stanza, share: OtherReceivers::Alone }, ctx);
        }
        match entry.number {
            Some(number) => {
                let late = self.order.buffer.insert(number, entry).filter(|late| self.is_recipient(late));
                if let Some(late) = late {
                    self.order.late.insert(number, late);
                    if !std::mem::replace(&mut self.order.is_collecting_late, true) {
                        ctx.run_later(REORDER_TIME, |session, ctx| {
                            session.order.is_collecting_late = false;
                            session.send_ready(ctx);
                        });
                    }
                }
            }
            None if self.order.buffer.unnumbered_len() >= MAX_QUEUED_STANZAS => {
                // The message is not stored in this account. Its sender gets an error; a copy for this session is only left out.
                match entry.message.clone().filter(|_| entry.is_recipient(index)) {
                    Some(stanza) => self.congested(&IncomingStanza { stanza, share: OtherReceivers::Alone }),
                    None => self.node.metrics.dropped(Dropped::MailboxFull),
                }
            }
            None => self.order.buffer.insert_unnumbered(Unnumbered::Entry(entry)),
        }
        self.send_ready(ctx);
    }

    /// Whether new messages stay in the store until the client reconnects.
    fn leaves_messages_in_store(&self) -> bool {
        !self.outbox.is_open() && (self.is_draining() || self.outbox.is_crowded())
    }

    /// Queues a stanza if messages before it were not sent yet. Returns it if it can be sent now.
    pub(crate) fn queue_behind_messages(
        &mut self,
        parcel: IncomingStanza,
        ctx: &mut Context<Self>,
    ) -> Option<IncomingStanza> {
        let is_kept = || message_entry::id_of(&parcel.stanza, self.state.account()).is_some();
        let queues = match parcel.stanza.kind() {
            Kind::Message(_) => {
                self.is_draining() || self.order.has_pending() || self.is_early() && is_kept()
            }
            // Requests stay in order with messages (RFC 6120 §10.1). But before the client has sent presence, its messages can
            // wait for seconds, and it needs answers at once.
            Kind::Iq(_) => self.order.has_pending() && !self.is_early(),
            // Presence overtakes the messages of others, but not those of its sender, such as an occupant of a room.
            Kind::Presence(_) => {
                self.order.buffer.unnumbered().any(|item| item.from() == parcel.stanza.from())
            }
        };
        if !queues {
            return Some(parcel);
        }
        let bytes = parcel.stanza.to_bytes().len();
        let is_full = self.order.buffer.unnumbered_len() >= MAX_QUEUED_STANZAS;
        if is_full || !self.outbox.pressure().enter(bytes) {
            self.congested(&parcel);
            return None;
        }
        self.order.buffer.insert_unnumbered(Unnumbered::IncomingStanza(parcel));
        self.send_ready(ctx);
        None
    }

    /// Inserts a message that the session has read from its pending messages into the newly arriving ones, by its number. Returns
    /// it if it belongs before all of them.
    pub(crate) fn queue_taken(&mut self, message: InboxMessage) -> Option<InboxMessage> {
        let InboxMessage { id, seq, stamp, ref xml, retracted } = message;
        let stanza = Stanza::from_standalone(xml).filter(|_| !retracted);
        let entry = Entry {
            account: self.state.account().clone(),
            number: Some(seq),
            id,
            way: Way::Received,
            waits: true,
            owed: vec![self.state.index()],
            message: stanza.map(|stanza| self.with_delay(stanza, stamp)),
        };
        self.order.is_gap_outdated = true;
        self.order.buffer.replace(seq, Arc::new(entry)).map(|_| message)
    }

    /// Notes that messages up to this number exist.
    pub(crate) fn expect_up_to(&mut self, number: u64) {
        self.order.buffer.expect_up_to(number);
    }

    /// Adds the time when the message was stored, if that is at least `DELAY_AFTER` ago.
    fn with_delay(&self, stanza: Stanza, stamp: Timestamp) -> Stanza {
        match self.node.now() >= stamp.after(DELAY_AFTER) {
            true => inbox::delayed(&stanza, self.state.account(), stamp),
            false => stanza,
        }
    }

    /// Removes the queued stanzas that are not stored, when the session ends.
    pub(crate) fn take_queued_stanzas(&mut self) -> Vec<IncomingStanza> {
        let queued = self.order.buffer.drain_unnumbered().filter_map(|item| match item {
            Unnumbered::IncomingStanza(parcel) => Some(parcel),
            // The sender's node handles it.
            Unnumbered::Entry(_) => None,
        });
        let queued: Vec<_> = queued.collect();
        let pressure = self.outbox.pressure();
        queued.iter().for_each(|parcel| pressure.leave(parcel.stanza.to_bytes().len()));
        queued
    }

    /// Sends queued messages and stanzas in order, as long as the client reads them. Then reads further pending messages, if there
    /// are any.
    pub(crate) fn send_ready(&mut self, ctx: &mut Context<Self>) {
        let highest = self.outbox.pressure().unread_number();
        self.order.buffer.expect_up_to(highest);
        while !self.pause_sending(ctx) {
            let late = self.order.late.pop_first().map(|(_, late)| Item::Message(late));
            let effects = match late.or_else(|| self.order.buffer.pop()) {
                Some(Item::Message(entry) | Item::Unnumbered(Unnumbered::Entry(entry))) => {
                    self.receive_message(&entry, ctx)
                }
                Some(Item::Unnumbered(Unnumbered::IncomingStanza(parcel))) => {
                    self.outbox.pressure().leave(parcel.stanza.to_bytes().len());
                    self.receive(parcel)
                }
                None => {
                    // Notifications of messages that were pending are not awaited.
                    let delay = if self.is_draining() { Duration::ZERO } else { REORDER_TIME };
                    self.schedule_gap_read(delay, ctx);
                    break;
                }
            };
            if let Some(future) = self.perform_all(effects) {
                ctx.wait(future.into_actor(self).map(|effects, session, ctx| {
                    session.perform_then(effects, ctx, |session, ctx| session.send_ready(ctx));
                }));
                return;
            }
        }
        self.read_next_page(ctx);
    }

    /// Returns whether nothing can be sent now. If so, [`send_ready`](Self::send_ready) is called again when that changes.
    fn pause_sending(&mut self, ctx: &mut Context<Self>) -> bool {
        let Some(limit) = self.drained_to().filter(|_| self.over().is_none()) else { return true };
        self.order.buffer.set_limit(limit);
        if self.order.is_collecting_late || !self.order.has_pending() {
            return true;
        }
        if self.is_early() {
            self.check_for_earlier_messages(ctx);
            return true;
        }
        let pressure = Arc::clone(self.outbox.pressure());
        if pressure.is_ending() || !self.outbox.is_open() && self.outbox.is_crowded() {
            return true;
        }
        let is_congested = pressure.is_congested();
        if is_congested && !std::mem::replace(&mut self.order.is_awaiting_client, true) {
            let relieved = async move { pressure.relieved().await };
            ctx.spawn(relieved.into_actor(self).map(|(), session, ctx| {
                session.order.is_awaiting_client = false;
                session.when_serving(ctx, |session, ctx| session.send_ready(ctx));
            }));
        }
        is_congested
    }

    /// Passes a message, or its carbon copy, through the pipeline.
    fn receive_message(&mut self, entry: &Entry, ctx: &mut Context<Self>) -> Effects {
        if self.is_recipient(entry) || self.is_overlooked(entry) {
            let Some(stanza) = entry.with_stanza_id() else {
                // The message was retracted.
                self.acknowledger().mark_received(entry.id);
                return Effects::new();
            };
            if !self.remember_if_new(entry.id) {
                self.node.metrics.dropped(Dropped::Twice);
                return Effects::new();
            }
            self.alone = false;
            let effects = self.pass(stanza);
            if entry.waits {
                self.settle_unless_delivered(entry.id, &effects);
            }
            return effects;
        }
        if entry.waits && !self.has_other_recipient(entry) && self.receives_pending_messages() {
            // All recipients have ended, or there was none: a session that is available takes the message from the store.
            if !self.outbox.is_open() {
                // It does so when its client is back. Later messages wait until then, so that the order stays.
                self.schedule_drain();
            }
            self.drain(ctx);
            return Effects::new();
        }
        let copy = entry.carbon_for(self.state.jid()).filter(|_| self.state.wants_carbons());
        copy.map(|copy| self.pass(copy)).unwrap_or_default()
    }

    /// Whether the session gets the message itself: the router chose it, or it has taken over the address of a chosen session
    /// that ended.
    fn is_recipient(&self, entry: &Entry) -> bool {
        let has_address = || {
            let to = entry.message.as_ref().and_then(Stanza::to);
            to.is_some_and(|to| to.as_str() == self.state.jid().as_str()) && !self.has_other_recipient(entry)
        };
        entry.is_recipient(self.state.index()) || entry.waits && has_address()
    }

    /// Whether the router would choose the session now, but did not: the session became available while the message was being
    /// stored. Its client may have read the archive in between.
    fn is_overlooked(&self, entry: &Entry) -> bool {
        let message = entry.message.as_ref().filter(|_| entry.way == Way::Received && entry.number.is_some());
        // If no chosen session is left, the message is read from the store instead.
        message.is_some_and(|message| self.has_other_recipient(entry) && self.is_chosen_for(message))
    }

    fn has_other_recipient(&self, entry: &Entry) -> bool {
        let mut found = false;
        self.node
            .routes
            .visit_account(&entry.account, &mut |_, route| found |= entry.is_recipient(route.index));
        found
    }

    fn schedule_gap_read(&mut self, after: Duration, ctx: &mut Context<Self>) {
        if self.order.buffer.gap().is_some() && !std::mem::replace(&mut self.order.is_reading_gap, true) {
            ctx.run_later(after, Self::read_gap);
        }
    }

    fn read_gap(&mut self, ctx: &mut Context<Self>) {
        let gap = self.order.buffer.gap().filter(|_| self.over().is_none());
        let Some((first, last)) = gap else {
            self.order.is_reading_gap = false;
            return;
        };
        let (storage, user) = (self.node.storage.clone(), self.state.account().clone());
        let read = async move { storage.ask(ReadNumbers { user, first, last }).await };
        self.order.is_gap_outdated = false;
        ctx.spawn(read.into_actor(self).map(|page, session, ctx| {
            session.order.is_reading_gap = false;
            match page {
                Ok(_) if session.order.is_gap_outdated => session.send_ready(ctx),
                Ok(page) => session.when_serving(ctx, |session, ctx| session.fill_gap(page, ctx)),
                Err(error) => {
                    warn!(jid = %session.state.jid(), %error, "cannot read messages from the store: retrying");
                    session.schedule_gap_read(AGAIN, ctx);
                }
            }
        }));
    }

    fn fill_gap(&mut self, NumberedPage { messages, through }: NumberedPage, ctx: &mut Context<Self>) {
        let account = self.state.account().clone();
        let entries = messages.into_iter().filter_map(|message| {
            let NumberedMessage { number, id, stamp, xml, sent, owed } = message;
            let stanza = self.with_delay(Stanza::from_standalone(&xml)?, stamp);
            let entry = Entry {
                account: account.clone(),
                number: Some(number),
                id,
                way: if sent { Way::Sent } else { Way::Received },
                waits: owed.is_some(),
                owed: match owed {
                    Some(owed) => owed,
                    // Another device has acknowledged the message, so the store no longer knows which sessions were chosen.
                    None if !sent && self.is_chosen_for(&stanza) => vec![self.state.index()],
                    None => Vec::new(),
                },
                message: Some(stanza),
            };
            Some((number, Arc::new(entry)))
        });
        let entries: Vec<_> = entries.collect();
        self.order.buffer.fill_gap(entries, through);
        self.send_ready(ctx);
    }

    /// Whether the router would choose the session for that message now.
    fn is_chosen_for(&self, stanza: &Stanza) -> bool {
        if let Some(to) = stanza.to().filter(|to| to.resource().is_some()) {
            return to.as_str() == self.state.jid().as_str();
        }
        let mut priorities = Vec::new();
        self.node
            .routes
            .visit_account(self.state.account(), &mut |_, route| priorities.extend(route.priority));
        let there = Presence::Account {
            reachable: delivery_rules::top_priority(priorities.iter().copied()).is_some(),
        };
        let least = delivery_rules::least_priority(
            delivery_rules::rule(stanza.kind(), there),
            priorities.into_iter(),
        );
        let own = self.state.presence().and_then(Stanza::priority);
        least.is_some_and(|least| own >= Some(least))
    }

    /// Asks the store for the account's last message: notifications from a lost node may be missing.
    pub(crate) fn refresh_last_number(&mut self, ctx: &mut Context<Self>) {
        let (storage, user) = (self.node.storage.clone(), self.state.account().clone());
        let ask = async move { storage.ask(GetLastNumber { user }).await };
        ctx.spawn(ask.into_actor(self).map(|last, session, ctx| match last {
            Ok(last) => {
                session.order.buffer.expect_up_to(last);
                session.send_ready(ctx);
            }
            Err(error) => {
                warn!(jid = %session.state.jid(), %error, "messages may be late: the store does not answer");
                let retry = ctx.run_later(AGAIN, Self::refresh_last_number);
                if let Some(earlier) = session.order.refresh_retry.replace(retry) {
                    ctx.cancel_future(earlier);
                }
            }
        }));
    }
}

/// Messages held until earlier ones arrive. Beyond this only their numbers are remembered, and they are read from the store.
const MAX_BUFFERED: usize = 64;

/// The next item for the client.
#[derive(Debug, PartialEq, Eq)]
pub enum Item<M, U> {
    /// A message with a number in the store.
    Message(M),
    /// A stanza that the store does not number.
    Unnumbered(U),
}

/// `M`: numbered messages; `U`: unnumbered stanzas.
#[derive(Debug)]
pub struct ReorderBuffer<M, U> {
    /// The last number passed on. `None` until the session knows where it starts.
    position: Option<u64>,
    /// Later messages.
    buffered: BTreeMap<u64, M>,
    /// Up to this number the store has nothing that is not in `buffered`.
    complete_to: u64,
    /// The highest number known to exist.
    highest: u64,
    /// The highest number of a message that the store has [assigned](Self::replace) to this session.
    assigned_to: u64,
    /// The highest of these numbers that had no room. Up to there, only the store knows which messages are for this session:
    /// notifications may be older than the assignment.
    read_to: u64,
    /// Nothing later is passed on.
    limit: u64,
    /// Each with the value of `highest` when it arrived.
    unnumbered: VecDeque<(u64, U)>,
}

impl<M, U> Default for ReorderBuffer<M, U> {
    fn default() -> Self {
        ReorderBuffer {
            position: None,
            buffered: BTreeMap::new(),
            complete_to: 0,
            highest: 0,
            assigned_to: 0,
            read_to: 0,
            limit: u64::MAX,
            unnumbered: VecDeque::new(),
        }
    }
}

impl<M, U> ReorderBuffer<M, U> {
    /// Starts after the message with that number.
    pub fn start_after(&mut self, number: u64) {
        self.position = Some(number);
        self.highest = self.highest.max(number);
        self.buffered = self.buffered.split_off(&(number + 1));
    }

    /// The last number passed on.
    #[must_use]
    pub fn position(&self) -> Option<u64> {
        self.position
    }

    /// Notes that messages up to this number exist. Those that do not arrive become a [gap](Self::gap).
    pub fn expect_up_to(&mut self, number: u64) {
        self.highest = self.highest.max(number);
    }

    /// Passes on nothing after the message with that number.
    pub fn set_limit(&mut self, number: u64) {
        self.limit = number;
    }

    /// Adds a message. Returns it if later ones were passed on already.
    pub fn insert(&mut self, number: u64, message: M) -> Option<M> {
        let position = *self.position.get_or_insert(number.saturating_sub(1));
        if number <= position {
            return Some(message);
        }
        self.expect_up_to(number);
        if number <= self.read_to {
            return None;
        }
        self.buffered.entry(number).or_insert(message);
        self.drop_latest();
        None
    }

    /// As [`insert`](Self::insert), but replaces a buffered copy: the store has assigned the message to this session in the
    /// meantime.
    pub fn replace(&mut self, number: u64, message: M) -> Option<M> {
        if self.position.is_none_or(|position| number <= position) {
            return Some(message);
        }
        self.expect_up_to(number);
        self.assigned_to = self.assigned_to.max(number);
        self.buffered.insert(number, message);
        self.drop_latest();
        None
    }

    /// Drops the latest message if there are too many: the store has it.
    fn drop_latest(&mut self) {
        let latest = self.buffered.last_key_value().map(|(number, _)| *number);
        if let Some(latest) = latest
            && self.buffered.len() > MAX_BUFFERED
            && latest > self.complete_to
        {
            self.buffered.remove(&latest);
            if latest <= self.assigned_to {
                self.read_to = self.read_to.max(latest);
            }
        }
    }

    /// Adds the messages read for a gap: all that exist up to `through`.
    pub fn fill_gap(&mut self, messages: impl IntoIterator<Item = (u64, M)>, through: u64) {
        for (number, message) in messages {
            if self.position.is_some_and(|position| number > position) {
                self.buffered.entry(number).or_insert(message);
            }
        }
        self.complete_to = self.complete_to.max(through);
        self.expect_up_to(through);
    }

    /// Adds a stanza without a number.
    pub fn insert_unnumbered(&mut self, stanza: U) {
        self.unnumbered.push_back((self.highest, stanza));
    }

    /// The stanzas without a number, in order.
    pub fn unnumbered(&self) -> impl Iterator<Item = &U> {
        self.unnumbered.iter().map(|(_, stanza)| stanza)
    }

    /// How many stanzas without a number are held.
    #[must_use]
    pub fn unnumbered_len(&self) -> usize {
        self.unnumbered.len()
    }

    /// Removes all stanzas without a number, in order, for a session that ends.
    pub fn drain_unnumbered(&mut self) -> impl Iterator<Item = U> + use<M, U> {
        std::mem::take(&mut self.unnumbered).into_iter().map(|(_, stanza)| stanza)
    }

    /// Whether a stanza that arrives now has to queue.
    #[must_use]
    pub fn has_pending(&self) -> bool {
        !self.unnumbered.is_empty() || self.position.is_some_and(|position| position < self.highest)
    }

    /// Removes the next item, if it is there.
    pub fn pop(&mut self) -> Option<Item<M, U>> {
        loop {
            let position = self.position.unwrap_or(u64::MAX);
            if self.unnumbered.front().is_some_and(|(after, _)| *after <= position.min(self.limit)) {
                return self.unnumbered.pop_front().map(|(_, stanza)| Item::Unnumbered(stanza));
            }
            let first = self.buffered.first_key_value().map(|(number, _)| *number);
            let complete_to = self.complete_to.min(self.limit);
            match first.filter(|number| *number <= self.limit) {
                Some(number) if number - 1 <= position.max(complete_to) => {
                    self.position = Some(number);
                    return self.buffered.pop_first().map(|(_, message)| Item::Message(message));
                }
                _ if complete_to > position => self.position = Some(complete_to),
                _ => return None,
            }
        }
    }

    /// The first range of numbers to read from the store, both ends included.
    #[must_use]
    pub fn gap(&self) -> Option<(u64, u64)> {
        let first = self.position?.max(self.complete_to) + 1;
        let last = match self.buffered.range(first..).next() {
            Some((number, _)) => number - 1,
            None => self.highest,
        };
        let last = last.min(self.limit);
        (first <= last).then_some((first, last))
    }
}

#[cfg(test)]
mod reorder_tests {
    use super::*;

    type Numbers = ReorderBuffer<u64, &'static str>;

    fn pop_messages(buffer: &mut Numbers) -> Vec<u64> {
        std::iter::from_fn(|| buffer.pop())
            .filter_map(|item| match item {
                Item::Message(number) => Some(number),
                Item::Unnumbered(_) => None,
            })
            .collect()
    }

    fn starting_after(number: u64) -> Numbers {
        let mut buffer = Numbers::default();
        buffer.start_after(number);
        buffer
    }

    #[test]
    fn early_messages_wait_and_late_ones_are_returned() {
        let mut buffer = starting_after(4);
        assert_eq!((buffer.insert(6, 6), buffer.pop(), buffer.gap()), (None, None, Some((5, 5))));
        assert_eq!((buffer.insert(5, 5), pop_messages(&mut buffer)), (None, vec![5, 6]));
        assert_eq!((buffer.insert(5, 5), buffer.gap(), buffer.has_pending()), (Some(5), None, false));
    }

    #[test]
    fn stanzas_without_a_number_keep_their_place() {
        let mut buffer = starting_after(0);
        buffer.insert(2, 2);
        buffer.insert_unnumbered("between");
        buffer.insert(3, 3);
        assert_eq!(buffer.pop(), None);
        buffer.insert(1, 1);
        let order: Vec<_> = std::iter::from_fn(|| buffer.pop()).collect();
        let message = Item::Message::<u64, &str>;
        assert_eq!(order, [message(1), message(2), Item::Unnumbered("between"), message(3)]);
    }

    #[test]
    fn a_message_that_is_assigned_anew_keeps_its_place() {
        let mut buffer = starting_after(1);
        buffer.insert(3, 3);
        assert_eq!(
            (buffer.replace(1, 10), buffer.replace(3, 30), buffer.replace(4, 40)),
            (Some(10), None, None)
        );
        buffer.insert(4, 4);
        assert!(buffer.pop().is_none() && buffer.gap() == Some((2, 2)));
        buffer.insert(2, 2);
        assert_eq!(pop_messages(&mut buffer), [2, 30, 40]);
        // Messages for which the buffer has no room are read from the store, even if an older notification arrives.
        for number in 6..=200 {
            assert_eq!(buffer.replace(number, number), None);
        }
        assert_eq!((buffer.insert(5, 0), buffer.insert(150, 0), buffer.gap()), (None, None, Some((5, 5))));
        buffer.fill_gap([(5, 5)], 5);
        let sent = pop_messages(&mut buffer);
        assert_eq!((sent[0], buffer.gap()), (5, sent.last().map(|last| (last + 1, 200))));
    }

    #[test]
    fn without_a_known_start_the_first_message_sets_it() {
        let mut buffer = Numbers::default();
        buffer.insert_unnumbered("at once");
        assert_eq!(buffer.pop(), Some(Item::Unnumbered("at once")));
        assert_eq!((buffer.insert(7, 7), pop_messages(&mut buffer)), (None, vec![7]));
    }

    /// Messages get lost, arrive twice or out of order, in bursts: each is passed on once, in order, from a bounded buffer.
    #[test]
    fn every_message_is_passed_on_once_in_order() {
        for seed in 1..400_u64 {
            let mut state = seed;
            let mut random = |below: u64| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                (state >> 33) % below
            };
            // Some messages no longer exist.
            let stored: Vec<u64> = (1..=300).filter(|_| random(8) > 0).collect();
            let last = *stored.last().unwrap();
            let (mut buffer, mut received) = (starting_after(0), Vec::new());
            let mut in_flight = stored.clone();
            while received.len() < stored.len() {
                if !in_flight.is_empty() && random(4) > 0 {
                    let near = random(in_flight.len().min(90) as u64) as usize;
                    let number = if random(6) == 0 { in_flight[near] } else { in_flight.remove(near) };
                    if random(10) > 0 {
                        buffer.insert(number, number);
                    }
                } else if in_flight.is_empty() {
                    buffer.expect_up_to(last);
                }
                if let Some((first, last)) = buffer.gap().filter(|_| random(5) == 0) {
                    let through = last.min(first + random(40));
                    let found = stored.iter().filter(|number| (first..=through).contains(*number));
                    buffer.fill_gap(found.map(|number| (*number, *number)), through);
                }
                assert!(buffer.buffered.len() <= 3 * MAX_BUFFERED, "{}", buffer.buffered.len());
                received.extend(pop_messages(&mut buffer));
            }
            assert_eq!(received, stored, "seed {seed}");
        }
    }
}
