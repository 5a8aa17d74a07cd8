//! Stored messages: gives [`Delivery`](crate::session::delivery::Delivery) its inputs, and performs its actions.

use std::sync::Arc;

use futures_util::future::FutureExt;
use minidom::Element;
use tokio::time::Instant;
use tracing::{debug, warn};

use althing_base::metrics::Dropped;
use althing_base::rules::copies::OtherReceivers;
use althing_base::rules::delivery_rules::{self, Presence};
use althing_base::rules::privacy_rules::Decision;
use althing_cluster::routes::BindIndex;
use althing_proto::jid::FullJid;
use althing_proto::ns;
use althing_proto::privacy::Kinds;
use althing_proto::stanza::Stanza;
use althing_proto::stanza_id::StanzaId;
use althing_proto::stream::error::StreamCondition;
use althing_storage::{DeliverySession, DeviceId, GetInboxUsage, InboxQuota, ReadNumbers};

use super::Session;
use crate::core::context::NodeContext;
use crate::core::effect::Effect;
use crate::core::message_entry::{self, Entry};
use crate::core::pipeline::Effects;
use crate::core::screening::Screening;
use crate::core::why::{self, Reason};
use crate::routing::messages::{inbox, notifications, stored_messages, timestamps};
use crate::routing::{bots, failover, slow};
use crate::session::delivery::{Action, Delivery, IncomingStanza, Read, ReadResult, Response, Surroundings};
use crate::session::handle::EndReason;
use crate::session::lifecycle::{Event, Phase};
use crate::session::outbox::{Acknowledger, Outbox};
use crate::session::state::SessionState;
use crate::session::{inbox_checks, inbox_reads};

/// The parts of a session that its [`Delivery`] asks.
pub(super) struct Around<'a> {
    node: &'a NodeContext,
    state: &'a SessionState,
    outbox: &'a Outbox,
}

impl Surroundings for Around<'_> {
    fn session(&self) -> (&FullJid, BindIndex) {
        (self.state.jid(), self.state.index())
    }

    fn is_connected(&self) -> bool {
        self.outbox.is_open()
    }

    fn can_send(&self) -> bool {
        let pressure = self.outbox.pressure();
        !pressure.is_ending()
            && !pressure.is_congested()
            && (self.outbox.is_open() || !self.outbox.is_crowded())
    }

    fn has_inbox(&self) -> bool {
        stored_messages::has_inbox(self.node)
    }

    fn takes_pending(&self) -> bool {
        self.state.presence().and_then(Stanza::priority) >= Some(0) && !self.state.fetches()
    }

    fn wants_carbons(&self) -> bool {
        self.state.wants_carbons()
    }

    fn is_any_live(&self, sessions: &[BindIndex]) -> bool {
        let mut found = false;
        self.node
            .routes
            .visit_account(self.state.account(), &mut |_, route| found |= sessions.contains(&route.index));
        found
    }

    fn is_preferred_for(&self, message: &Stanza) -> bool {
        let mut top = None;
        self.node.routes.visit_account(self.state.account(), &mut |_, route| top = top.max(route.priority));
        let rule = delivery_rules::rule(message.kind(), Presence::Account { reachable: top >= Some(0) });
        let own = self.state.presence().and_then(Stanza::priority);
        delivery_rules::least_priority(rule, top.into_iter()).is_some_and(|least| own >= Some(least))
    }

    fn has_copy(&self, id: StanzaId) -> bool {
        self.outbox.has_copy(id)
    }

    fn is_unreceived(&self, id: StanzaId) -> bool {
        self.outbox.is_unreceived(id)
    }
}

impl Session {
    pub(super) fn around(&self) -> Around<'_> {
        Around { node: &self.node, state: &self.state, outbox: &self.outbox }
    }

    pub(super) fn delivery_mut(&mut self) -> (&mut Delivery, Around<'_>) {
        (&mut self.delivery, Around { node: &self.node, state: &self.state, outbox: &self.outbox })
    }

    /// Performs the actions of the delivery until none is left, or one has to wait.
    pub(super) fn send_messages(&mut self) {
        self.delivery.expect_up_to(self.outbox.pressure().unread_number());
        let now = Instant::now();
        while self.tasks.waits == 0 && !self.lifecycle.is_over() {
            let (delivery, around) = self.delivery_mut();
            let Some(action) = delivery.poll(&around, now) else { return };
            let effects = self.perform_delivery(action);
            self.perform_in_order(effects);
        }
    }

    fn perform_delivery(&mut self, action: Action) -> Effects {
        match action {
            Action::Original(entry) => {
                let entry = timestamps::with_delay_if_old(entry, self.node.now());
                self.is_sole_recipient = false;
                let pending_id = entry.is_pending.then_some(entry.id);
                let effects = entry.into_stanza_with_id().map(|stanza| self.pass(stanza)).unwrap_or_default();
                if let Some(id) = pending_id {
                    self.acknowledge_unless_delivered(id, &effects);
                }
                return effects;
            }
            Action::Copy(entry) => {
                let entry = timestamps::with_delay_if_old(entry, self.node.now());
                return entry.carbon_for(self.state.jid()).map(|copy| self.pass(copy)).unwrap_or_default();
            }
            Action::Stanza(incoming) => {
                self.outbox.pressure().leave(incoming.stanza.to_bytes().len());
                return self.receive(incoming);
            }
            Action::Respond(responses) => return self.release_responses(responses),
            Action::Substitute(id) => {
                self.outbox.substitute_copy(id, || self.acknowledger());
                self.node.metrics.dropped(Dropped::Twice);
            }
            Action::Discard(id) => self.acknowledger().mark_received(id),
            Action::Duplicate => self.node.metrics.dropped(Dropped::Twice),
            Action::Read(read) => self.start_read(read),
        }
        Effects::new()
    }

    /// The mailbox is processed meanwhile, so that another node can take the session even if the store does not respond.
    fn start_read(&mut self, read: Read) {
        let node = Arc::clone(&self.node);
        let account = self.state.account().clone();
        let reading = match read {
            Read::Mailbox { .. } => {
                let mailbox = inbox_checks::check(&node, &account, self.lifecycle.is_detached());
                mailbox
                    .map(|mailbox| Ok(mailbox.map_or(ReadResult::Failed, ReadResult::Mailbox)))
                    .boxed_local()
            }
            Read::HasPending => {
                let reader = inbox::Reader::new(&node, &self.state);
                async move { reader.has_some().await.map(ReadResult::HasPending) }.boxed_local()
            }
            Read::Page(page) => {
                let recipient = DeliverySession { bind: self.state.index(), device: self.device() };
                let jid = self.state.jid().clone();
                inbox_reads::page(
                    node,
                    jid,
                    recipient,
                    page,
                    self.delivery.position(),
                    self.delivery.delayed_numbers(),
                )
                .boxed_local()
            }
            Read::Gap { first, last } => inbox_reads::gap(
                node,
                ReadNumbers { user: account, first, last },
                self.delivery.delayed_numbers(),
            )
            .boxed_local(),
        };

        self.spawn(reading, |session, result| {
            let result = result.unwrap_or_else(|error| {
                warn!(jid = %session.state.jid(), %error, "cannot read messages from the store: they will arrive late");
                ReadResult::Failed
            });
            let (delivery, around) = session.delivery_mut();
            delivery.on_read(result, &around, Instant::now());
        });
    }

    /// Whether messages wait until the client has read earlier ones.
    pub(super) fn is_client_behind(&self) -> bool {
        self.outbox.pressure().is_congested() && !self.outbox.pressure().is_ending()
    }

    /// Handles the notification of a message.
    pub(super) fn on_message(&mut self, entry: Arc<Entry>) {
        if bots::wake(&self.node, &entry.account) {
            return;
        }
        if self.check_over() {
            return self.leave_message(entry);
        }
        // A resent message keeps its first number, and an earlier session may have received it. So if its number has passed, it is
        // sent only if it is still pending. The mailbox waits for the store, to keep the order.
        let passed = entry
            .number
            .filter(|number| Some(*number) <= self.delivery.position() && self.may_be_resent(&entry));
        let Some(number) = passed else { return self.enqueue_message(entry) };
        let storage = self.node.storage.clone();
        let user = self.state.account().clone();
        let read = async move { storage.ask(ReadNumbers { user, first: number, last: number }).await };
        self.wait(read, |session, page| {
            // Without a response of the store, a second copy is better than none.
            if page.is_ok_and(|page| page.messages.iter().all(|message| message.owed.is_none())) {
                session.node.metrics.dropped(Dropped::Twice);
            } else {
                session.enqueue_message(entry);
            }
        });
    }

    /// Whether only the store can tell if a late notification is for a duplicate.
    fn may_be_resent(&self, entry: &Entry) -> bool {
        if !entry.is_pending {
            return false;
        }
        let Some(message) = &entry.message else { return false };
        message.from().is_some_and(|from| self.node.is_remote(from))
            || message.element().has_child("origin-id", ns::STANZA_ID)
                && entry.is_recipient(self.state.index())
                && !self.delivery.recent().contains(entry.id)
    }

    /// Passes on a notification that has arrived after the end.
    fn leave_message(&self, entry: Arc<Entry>) {
        if let (Phase::Moved, Some(shutdown)) = (self.lifecycle.phase(), self.shutdown.clone()) {
            // The session that takes over may have started after the others were notified.
            let node = Arc::clone(&self.node);
            actix_rt::spawn(shutdown.map(move |()| drop(notifications::notify_sessions(&node, &entry))));
        } else if entry.is_pending && entry.is_recipient(self.state.index()) {
            self.outbox.pressure().set_missed_message();
        } else if entry.number.is_none()
            && entry.owed == [self.state.index()]
            && let Some(stanza) = &entry.message
        {
            // Neither the store nor another session has the message.
            let kind = Kinds::inbound(stanza.kind());
            let is_blocked =
                stanza.from().is_some_and(|from| self.state.decide(from, kind) != Decision::Allow);
            let reason = if is_blocked { Reason::SenderBlocked } else { Reason::RecipientOffline };
            self.node.record(why::Event::stanza(reason, stanza));
        }
    }

    fn enqueue_message(&mut self, entry: Arc<Entry>) {
        let is_recipient = entry.is_recipient(self.state.index());
        if self.lifecycle.is_detached()
            && entry.is_pending
            && is_recipient
            && entry.message.as_ref().is_some_and(|message| inbox_reads::is_shared(&entry.account, message))
        {
            self.offer_chats(&entry.owed);
        }

        let is_left_in_store = self.leaves_messages_in_store();
        // The message or its copy is not written before the client is back, or has caught up.
        if is_left_in_store || self.is_client_behind() {
            if entry.is_pending
                && is_recipient
                && let Some(stanza) = entry.with_stanza_id()
            {
                self.push_if_allowed(&stanza);
                if is_left_in_store {
                    self.leave_in_store(stanza);
                }
            } else if self.state.wants_carbons()
                && let Some(copy) = entry.carbon_for(self.state.jid())
            {
                self.push_if_away(&copy);
                self.outbox.watch_stanza(&copy);
            }
        }

        let (delivery, around) = self.delivery_mut();
        let Err(entry) = delivery.notify(entry, &around, Instant::now()) else { return };
        // The message is not stored in this account. Its sender gets an error; a copy for this session is only left out.
        match entry.message.clone() {
            Some(stanza) if is_recipient => {
                self.congested(&IncomingStanza { stanza, share: OtherReceivers::Alone })
            }
            _ => self.node.metrics.dropped(Dropped::MailboxFull),
        }
    }

    /// Offers the chats of a disconnected session to the account's other sessions, if one is available besides the `recipients`.
    pub(super) fn offer_chats(&mut self, recipients: &[BindIndex]) {
        let routes = self.node.routes.locate_account(self.state.account());
        if routes.iter().any(|route| route.priority >= Some(0) && !recipients.contains(&route.index)) {
            self.transition(Event::ChatPending);
        }
    }

    /// Whether new messages stay in the store until the client reconnects.
    pub(super) fn leaves_messages_in_store(&self) -> bool {
        !self.outbox.is_open() && (self.delivery.is_blocked(&self.around()) || self.outbox.is_crowded())
    }

    /// Leaves a message in the store, because the client has no connection. If more messages are pending than an absent user may
    /// have, the sender gets an error, unless its retry would be discarded as a duplicate of the archived message.
    pub(super) fn leave_in_store(&mut self, stanza: Stanza) {
        let bytes = stanza.to_bytes().len() as u64;
        let space = &mut self.inbox_space;
        if space.messages > 0 && space.bytes >= bytes {
            space.messages -= 1;
            space.bytes -= bytes;
            return;
        }

        let storage = self.node.storage.clone();
        let account = self.state.account().clone();
        self.spawn(async move { storage.ask(GetInboxUsage { user: account }).await }, |session, usage| {
            let quota = session.node.config().offline.quota();
            let is_receipt = delivery_rules::is_receipt(stanza.element());
            let must_stay = !is_receipt && stanza.element().has_child("origin-id", ns::STANZA_ID);
            match usage {
                Ok(usage) if must_stay && usage.pending.is_beyond(quota) => {
                    if usage.pending.is_beyond(slow::extended_quota(quota))
                        && session.lifecycle.is_detached()
                        && let Some(handle) = session.node.sessions.get(session.state.index())
                    {
                        // Without a session, the store rejects messages before it archives them.
                        let reason = EndReason::Error(StreamCondition::ResourceConstraint.into());
                        session.node.runtime.spawn(async move { handle.end(reason).await });
                    }
                }
                Ok(usage)
                    if usage.pending.is_beyond(quota) || is_receipt && usage.receipts > quota.messages =>
                {
                    session.congested(&IncomingStanza { stanza, share: OtherReceivers::Alone });
                }
                Ok(usage) => {
                    session.inbox_space = InboxQuota {
                        messages: quota.messages.saturating_sub(usage.pending.messages.max(usage.receipts)),
                        bytes: quota.bytes - usage.pending.bytes,
                    };
                }
                Err(error) => debug!(jid = %session.state.jid(), %error, "cannot count pending messages"),
            }
        });
    }

    /// Processes an element of the client. The response to a ping may have to wait for the backlog.
    pub(super) fn on_element(&mut self, element: Element, screening: Screening) -> Effects {
        let is_held =
            self.delivery.is_catching_up() && failover::is_server_ping(&element, self.state.account());
        let effects = self.on_client(element, screening);
        if !is_held {
            return effects;
        }
        let response = self.delivery.hold(Response::Ping(effects), Instant::now());
        self.release_responses(response)
    }

    /// Queues acknowledgements, and returns the effects that respond to pings.
    pub(super) fn release_responses(&mut self, responses: impl IntoIterator<Item = Response>) -> Effects {
        let mut effects = Effects::new();
        for response in responses {
            match response {
                Response::Ping(more) => effects.extend(more),
                Response::Acknowledgement if self.outbox.push_answer().is_err() => self.end_slow_client(),
                Response::Acknowledgement => {}
            }
        }
        effects
    }

    /// Returns whether the session receives a message for the first time, and remembers its id.
    pub(super) fn remember_if_new(&mut self, id: StanzaId) -> bool {
        let (delivery, around) = self.delivery_mut();
        delivery.remember_if_new(id, &around, Instant::now())
    }

    /// Acknowledges a message that the modules do not deliver, because it was retracted or its sender is blocked.
    pub(super) fn acknowledge_unless_delivered(&self, id: StanzaId, effects: &Effects) {
        let goes_on = |effect: &Effect| {
            matches!(
                effect,
                Effect::Deliver(_) | Effect::Later(_) | Effect::Background(_) | Effect::Resume(_)
            )
        };
        if !effects.iter().any(goes_on) {
            debug!(jid = %self.state.jid(), "a stored message was discarded instead of delivered");
            self.acknowledge_out_of_order(id);
        }
    }

    /// The id of a message that is pending in the store until the client has received it.
    pub(super) fn inbox_id(&self, stanza: &Stanza) -> Option<StanzaId> {
        let id = message_entry::id_of(stanza, self.state.account())?;
        stored_messages::has_inbox(&self.node).then_some(id)
    }

    /// Acknowledges a message that may have overtaken others. A push notification stays owed while one of them is outstanding.
    pub(super) fn acknowledge_out_of_order(&self, id: StanzaId) {
        match self.outbox.is_open() && !self.outbox.has_unreceived() && self.receipts.is_empty() {
            true => self.acknowledger().mark_received_through(id),
            false => self.acknowledger().mark_received(id),
        }
    }

    /// Acknowledges messages in the store for this session.
    pub(super) fn acknowledger(&self) -> Acknowledger {
        let node = Arc::clone(&self.node);
        let user = self.state.account().clone();
        let device = self.device();
        Acknowledger { node, user, device, resource: self.state.jid().resource().as_str().to_owned() }
    }

    /// The device of this session, if messages are pending for each device. It is derived from the resource.
    pub(super) fn device(&self) -> Option<DeviceId> {
        stored_messages::device(&self.node, self.state.jid().resource().as_str())
    }
}
