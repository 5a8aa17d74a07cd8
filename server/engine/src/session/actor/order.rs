//! Sends stored messages to the client in the order of their numbers. [`ReorderBuffer`] sorts them.
//!
//! Messages that are missing for `REORDER_TIME` are read from the store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, Handler, WrapFuture};
use bytes::Bytes;
use tracing::warn;

use althing_base::metrics::Dropped;
use althing_base::rules::copies::OtherReceivers;
use althing_base::rules::delivery_rules;
use althing_base::rules::delivery_rules::Presence;
use althing_base::rules::own_xml;
use althing_proto::jid::Jid;
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, Stanza};
use althing_proto::time::Timestamp;
use althing_storage::{InboxMessage, NumberedMessage, NumberedPage, ReadNumbers};

use super::Session;
use super::background::IncomingStanza;
use super::offline_messages::STORE_RETRY_DELAY;
use super::resumption::is_incoming_call;
use crate::core::message_entry;
use crate::core::message_entry::{CopyDirection, Entry};
use crate::core::pipeline::Effects;
use crate::routing::messages::{inbox, notifications};
use crate::routing::rooms;
use crate::session::handle::NewMessage;
use crate::session::pressure::is_bulk;
use crate::session::reorder_buffer::{Item, ReorderBuffer};

/// Maximum number of stanzas that queue behind stored messages. Their bytes count against the mailbox.
const MAX_QUEUED_STANZAS: usize = 1_024;

/// Maximum size of the queued stanzas that move with a session, in bytes. Further ones are forwarded.
const MAX_TRANSFERRED_BYTES: usize = 4 << 20;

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
            Unnumbered::IncomingStanza(incoming) => incoming.stanza.from(),
        }
    }
}

/// Everything that queues for the client of one session.
#[derive(Debug, Default)]
pub(crate) struct Order {
    buffer: ReorderBuffer<Arc<Entry>, Unnumbered>,
    /// Messages before the buffer's position: they are older than the session, or were meant for another one. They go next, in the
    /// order of their numbers.
    late: BTreeMap<u64, Arc<Entry>>,
    /// The highest number of a late message that was not read from the store. Its sender may have sent more after it.
    last_late_notification: u64,
    /// Whether a timer runs that lets further late messages arrive before the first is sent.
    is_collecting_late: bool,
    /// Whether a gap is being read from the store.
    is_reading_gap: bool,
    /// Whether the store has assigned messages to the session since that read began, so that its result may be outdated.
    is_gap_outdated: bool,
    /// Whether a task waits for the client to read.
    is_awaiting_client: bool,
}

impl Order {
    /// Whether messages or stanzas wait to be sent: one that arrives now has to queue.
    pub(crate) fn has_pending(&self) -> bool {
        self.buffer.has_pending() || !self.late.is_empty()
    }

    /// Whether all messages up to this number were sent.
    pub(crate) fn has_sent(&self, number: u64) -> bool {
        self.position().is_none_or(|position| position >= number)
            && self.late.range(..=number).next().is_none()
    }

    /// Removes the next item that may be sent. Late messages wait for older pending ones too.
    fn pop(&mut self) -> Option<Item<Arc<Entry>, Unnumbered>> {
        match self.late.first_entry() {
            Some(late) => (*late.key() <= self.buffer.limit()).then(|| Item::Message(late.remove())),
            None => self.buffer.pop(),
        }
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
            return self.when_serving(ctx, |session, ctx| session.enqueue_unless_repeated(entry, ctx));
        };
        if self.resumption.moved {
            // The session that takes over may have started after the others were notified.
            let node = Arc::clone(&self.node);
            actix_rt::spawn(async move {
                shutdown.await;
                drop(notifications::notify_sessions(&node, &entry));
            });
        } else if entry.is_pending && entry.is_recipient(self.state.index()) {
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

    /// A message that another server repeats keeps its first number, and an earlier session may have received it. So a message
    /// from there whose number has passed is sent only if it is still pending. The mailbox waits for the store, to keep the order.
    fn enqueue_unless_repeated(&mut self, entry: Arc<Entry>, ctx: &mut Context<Self>) {
        let from = entry.message.as_ref().and_then(Stanza::from);
        let may_repeat = entry.is_pending && from.is_some_and(|from| self.node.is_remote(from));
        let passed = entry.number.filter(|number| may_repeat && Some(*number) <= self.order.position());
        let Some(number) = passed else { return self.enqueue_message(entry, ctx) };
        let (storage, user) = (self.node.storage.clone(), self.state.account().clone());
        let read = async move { storage.ask(ReadNumbers { user, first: number, last: number }).await };
        ctx.wait(read.into_actor(self).map(move |page, session, ctx| {
            // Without an answer of the store, a second copy is better than none.
            if page.is_ok_and(|page| page.messages.iter().all(|message| message.owed.is_none())) {
                session.node.metrics.dropped(Dropped::Twice);
            } else {
                session.when_serving(ctx, |session, ctx| session.enqueue_message(entry, ctx));
            }
        }));
    }

    fn enqueue_message(&mut self, entry: Arc<Entry>, ctx: &mut Context<Self>) {
        let index = self.state.index();
        self.share_if_away(&entry, ctx);
        let stays_in_store = entry.is_pending && entry.is_recipient(index) && self.leaves_messages_in_store();
        if stays_in_store && let Some(stanza) = entry.with_stanza_id() {
            self.push_if_allowed(&stanza);
            self.leave_in_store(IncomingStanza { stanza, share: OtherReceivers::Alone }, ctx);
        } else if self.leaves_messages_in_store()
            && self.state.wants_carbons()
            && let Some(copy) = entry.carbon_for(self.state.jid())
        {
            // The copy is not written before the client is back.
            self.push_if_away(&copy);
        }
        match entry.number {
            Some(number) => {
                let late = self.order.buffer.insert(number, entry).filter(|late| self.is_recipient(late));
                if let Some(late) = late {
                    self.order.late.insert(number, late);
                    self.order.last_late_notification = self.order.last_late_notification.max(number);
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
    pub(super) fn leaves_messages_in_store(&self) -> bool {
        !self.outbox.is_open() && (self.is_draining() || self.outbox.is_crowded())
    }

    /// Queues a stanza if messages before it were not sent yet. Returns it if it can be sent now.
    pub(crate) fn queue_behind_messages(
        &mut self,
        incoming: IncomingStanza,
        ctx: &mut Context<Self>,
    ) -> Option<IncomingStanza> {
        let is_stored = || message_entry::id_of(&incoming.stanza, self.state.account()).is_some();
        let queues = match incoming.stanza.kind() {
            // Archive results follow the rule of the response that ends their page.
            Kind::Message(_) if !incoming.stanza.element().has_child("result", ns::MAM) => {
                self.is_draining() || self.order.has_pending() || self.is_early() && is_stored()
            }
            // Requests stay in order with messages (RFC 6120 §10.1). But before the client has sent presence, its messages can
            // wait for seconds, and it needs answers at once.
            Kind::Iq(_) | Kind::Message(_) => {
                (self.order.buffer.has_pending() || !self.order.has_sent(self.order.last_late_notification))
                    && !self.is_early()
            }
            // Presence overtakes the messages of others, but not those of its sender, such as an occupant of a room. A room of
            // another server counts as one sender.
            Kind::Presence(_) => {
                let from = incoming.stanza.from();
                let is_same_account = |(one, other): (&Jid, &Jid)| {
                    one.node() == other.node() && one.domain() == other.domain() && self.node.is_remote(one)
                };
                let mut queued = self.order.buffer.unnumbered();
                queued.any(|item| item.from() == from || item.from().zip(from).is_some_and(is_same_account))
            }
        };
        if !queues {
            return Some(incoming);
        }
        let bytes = incoming.stanza.to_bytes().len();
        if self.order.buffer.unnumbered_len() >= MAX_QUEUED_STANZAS / 2 {
            self.wake_early();
        }
        let is_full = self.order.buffer.unnumbered_len() >= MAX_QUEUED_STANZAS;
        // A client without a connection reads its stored messages only when it is back, which can take a day.
        let overtakes = may_overtake(&incoming.stanza, self.outbox.is_open());
        if is_full || overtakes && !self.outbox.is_open() || !self.outbox.pressure().enter(bytes) {
            match overtakes {
                true => self.overtake_messages(Some(incoming), ctx),
                false => self.congested(&incoming),
            }
            return None;
        }
        if is_incoming_call(&incoming.stanza) {
            self.push_if_allowed(&incoming.stanza);
        }
        self.order.buffer.insert_unnumbered(Unnumbered::IncomingStanza(incoming));
        self.send_ready(ctx);
        None
    }

    /// Sends the queued stanzas that [may overtake](may_overtake) stored messages, and then `last`.
    pub(super) fn overtake_messages(&mut self, last: Option<IncomingStanza>, ctx: &mut Context<Self>) {
        let is_connected = self.outbox.is_open();
        let earlier = self.order.buffer.extract_unnumbered(
            |item| matches!(item, Unnumbered::IncomingStanza(incoming) if may_overtake(&incoming.stanza, is_connected)),
        );
        let mut effects = Effects::new();
        for item in earlier {
            if let Unnumbered::IncomingStanza(incoming) = item {
                self.outbox.pressure().leave(incoming.stanza.to_bytes().len());
                effects.extend(self.receive(incoming));
            }
        }
        effects.extend(last.into_iter().flat_map(|last| self.receive(last)));
        self.perform_then(effects, ctx, |_, _| ());
    }

    /// Inserts a message that the session has read from its pending messages into the newly arriving ones, by its number.
    pub(crate) fn queue_claimed(&mut self, InboxMessage { id, seq, stamp, xml, retracted }: InboxMessage) {
        let account = self.state.account().clone();
        let is_late = self.order.position().is_none_or(|position| seq <= position);
        let message = own_xml::read_stanza(&xml).filter(|_| !retracted).map(|stanza| match is_late {
            true => inbox::delayed(&stanza, &account, stamp),
            false => self.with_delay(stanza, stamp),
        });
        let owed = vec![self.state.index()];
        let entry = Entry {
            account,
            number: Some(seq),
            id,
            way: CopyDirection::Received,
            is_pending: true,
            owed,
            message,
        };
        self.order.is_gap_outdated = true;
        if let Some(late) = self.order.buffer.replace(seq, Arc::new(entry)).filter(|_| !self.is_duplicate(id))
        {
            self.order.late.insert(seq, late);
        }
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
            Unnumbered::IncomingStanza(incoming) => Some(incoming),
            // The sender's node handles it.
            Unnumbered::Entry(_) => None,
        });
        let queued: Vec<_> = queued.collect();
        let pressure = self.outbox.pressure();
        queued.iter().for_each(|incoming| pressure.leave(incoming.stanza.to_bytes().len()));
        queued
    }

    /// Removes the queued stanzas when the session moves. Returns those that move with it, and those to forward. Stanzas from other
    /// servers move with it, because later ones go straight to the new actor and would overtake them.
    pub(crate) fn take_queued_for_transfer(&mut self) -> (Vec<Stanza>, Vec<IncomingStanza>) {
        let (mut moving, mut others, mut bytes) = (Vec::new(), Vec::new(), 0);
        for incoming in self.take_queued_stanzas() {
            let is_remote = incoming.stanza.from().is_some_and(|from| self.node.is_remote(from));
            bytes += if is_remote { incoming.stanza.to_bytes().len() } else { 0 };
            match is_remote && bytes <= MAX_TRANSFERRED_BYTES {
                true => moving.push(incoming.stanza),
                false => others.push(incoming),
            }
        }
        (moving, others)
    }

    /// Queues the stanzas that have moved with the session, before any from its mailbox.
    pub(crate) fn restore_queued(&mut self, queued: &[Bytes], ctx: &mut Context<Self>) {
        for xml in queued {
            let Some(stanza) = own_xml::read_stanza(xml) else {
                self.node.metrics.dropped(Dropped::Malformed);
                continue;
            };
            // As for a forwarded stanza: other sessions may have it too.
            let incoming = IncomingStanza { stanza, share: OtherReceivers::Broadcast };
            match self.outbox.pressure().enter(incoming.stanza.to_bytes().len()) {
                true => self.order.buffer.insert_unnumbered(Unnumbered::IncomingStanza(incoming)),
                false => self.congested(&incoming),
            }
        }
        if !queued.is_empty() {
            self.send_ready(ctx);
        }
    }

    /// Sends queued messages and stanzas in order, as long as the client reads them. Then reads further pending messages, if there
    /// are any.
    pub(crate) fn send_ready(&mut self, ctx: &mut Context<Self>) {
        let highest = self.outbox.pressure().unread_number();
        self.order.buffer.expect_up_to(highest);
        while !self.pause_sending(ctx) {
            let effects = match self.order.pop() {
                Some(Item::Message(entry) | Item::Unnumbered(Unnumbered::Entry(entry))) => {
                    self.receive_message(&entry, ctx)
                }
                Some(Item::Unnumbered(Unnumbered::IncomingStanza(incoming))) => {
                    self.outbox.pressure().leave(incoming.stanza.to_bytes().len());
                    self.receive(incoming)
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
            let has_copy = entry.is_pending && self.outbox.substitute_copy(entry.id, || self.acknowledger());
            if has_copy || !self.remember_if_new(entry.id) {
                self.node.metrics.dropped(Dropped::Twice);
                return Effects::new();
            }
            self.alone = false;
            let effects = self.pass(stanza);
            if entry.is_pending {
                self.acknowledge_unless_delivered(entry.id, &effects);
            }
            return effects;
        }
        if entry.is_pending && !self.has_other_recipient(entry) && self.receives_pending_messages() {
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
        entry.is_recipient(self.state.index()) || entry.is_pending && has_address()
    }

    /// Whether the router would choose the session now, but did not: the session became available while the message was being
    /// stored. Its client may have read the archive in between.
    fn is_overlooked(&self, entry: &Entry) -> bool {
        let message =
            entry.message.as_ref().filter(|_| entry.way == CopyDirection::Received && entry.number.is_some());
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
                    session.schedule_gap_read(STORE_RETRY_DELAY, ctx);
                }
            }
        }));
    }

    fn fill_gap(&mut self, NumberedPage { messages, through }: NumberedPage, ctx: &mut Context<Self>) {
        let account = self.state.account().clone();
        let entries = messages.into_iter().filter_map(|message| {
            let NumberedMessage { number, id, stamp, xml, sent, owed } = message;
            let stanza = self.with_delay(own_xml::read_stanza(&xml)?, stamp);
            let entry = Entry {
                account: account.clone(),
                number: Some(number),
                id,
                way: if sent { CopyDirection::Sent } else { CopyDirection::Received },
                is_pending: owed.is_some(),
                owed: match owed {
                    Some(owed) => owed,
                    // The room itself sends a private message to each session of the occupant.
                    None if rooms::is_from_occupant(&self.node, &stanza) => Vec::new(),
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
}

/// Whether a stanza that cannot wait for stored messages is sent before them, and not refused. Refused presence would end the
/// session, and a room removes an occupant that refuses its messages. Responses and notifications would be lost.
fn may_overtake(stanza: &Stanza, is_connected: bool) -> bool {
    matches!(stanza.kind(), Kind::Presence(_) | Kind::Message(MessageType::Groupchat))
        || is_connected && is_bulk(stanza)
}

#[cfg(test)]
mod tests {
    use althing_proto::stanza_id::StanzaId;

    use super::*;

    #[test]
    fn a_late_message_does_not_overtake_pages_that_are_not_read_yet() {
        let mut order = Order::default();
        order.buffer.start_after(9);
        let mut send = |late: &[u64], limit| {
            for number in late.iter().copied() {
                let (account, id) = ("a@b".parse().unwrap(), StanzaId::from_bytes([0; 16]));
                let entry = Entry {
                    account,
                    number: Some(number),
                    id,
                    way: CopyDirection::Received,
                    message: None,
                    owed: Vec::new(),
                    is_pending: true,
                };
                order.late.insert(number, Arc::new(entry));
            }
            order.buffer.set_limit(limit);
            let mut sent = Vec::new();
            while let Some(Item::Message(entry)) = order.pop() {
                sent.extend(entry.number);
            }
            sent
        };
        assert_eq!(send(&[9, 1, 2], 2), [1, 2]);
        assert_eq!(send(&[3], u64::MAX), [3, 9]);
    }
}
