//! Sessions without a connection, and their transfer: in a drain, for balance, or if a resumption (XEP-0198 §5) cannot attach.
//!
//! The session continues in a new actor. The old actor first processes its mailbox up to [`HandOver`]. Then it transfers the
//! route and its state, and forwards all stanzas that arrive later.

use std::hash::BuildHasher;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::{Context, Handler, ResponseActFuture, WrapFuture};
use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use tokio::time::{Instant, timeout};
use tracing::{debug, info, warn};

use althing_base::metrics::Waiting;
use althing_base::rules::alerts::{is_alert_for, is_call};
use althing_base::rules::copies::OtherReceivers;
use althing_base::rules::delivery_rules::policy_of;
use althing_base::rules::own_xml;
use althing_base::rules::published_presence::Interests;
use althing_cluster::routes::BindIndex;
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, Stanza};
use althing_proto::stream::error::{StreamCondition, StreamError};
use althing_proto::stream::management::Count;
use althing_proto::time::Timestamp;
use althing_storage::{Handled, StreamChange};

use super::background::IncomingStanza;
use super::client::{add_delivery_time, split_unacknowledged};
use super::{Session, Shutdown};
use crate::core::context::NodeContext;
use crate::core::effect::{Effect, UserEvent};
use crate::core::message_entry::{CopyDirection, copied};
use crate::core::module::WaitingMessage;
use crate::core::pipeline::Effects;
use crate::routing;
use crate::routing::messages::{stored_messages, waiting_messages};
use crate::routing::nodes::{account_events, transit};
use crate::routing::router;
use crate::session::handle::{
    CanMove, ClientConnection, CloseIfIdle, Detach, EndReason, HandOver, Prepare, SessionHandle,
};
use crate::session::logouts;
use crate::session::outbox::{HandedOver, Outbox};
use crate::session::state::SessionState;
use crate::session::state::occupants::KnownOccupants;
use crate::session::stream_management::acknowledgements::ReceivedStanzas;
use crate::session::stream_management::handover::{
    Carried, Claim, SleepFields, Ticket, TransferError, TransferredSession,
};
use crate::session::stream_management::stream_records;
use crate::session::stream_management::stream_records::Records;

/// How long a transfer waits until all stanzas of the client are handled and stored. After that, the client gets a lower number
/// and sends the others again.
pub(super) const HANDLED_TIMEOUT: Duration = Duration::from_secs(5);

/// The same, if the node stops and the common deadline of all its sessions has passed: then the store does not answer.
const HANDLED_TIMEOUT_AT_STOP: Duration = Duration::from_millis(100);

/// How long a transfer waits until all stanzas of the session are delivered, in addition to `cluster.close_ms`: for so long a
/// node can pause without losing its sessions (T2). A receiver that is notified later reads the messages from the store, in
/// order.
const DELIVERED_TIMEOUT: Duration = Duration::from_secs(2);

/// Longest time for which the old connection stays open while its session is transferred to another node.
const HANDOVER_CLOSE_TIMEOUT: Duration = Duration::from_secs(8);

/// A connection is not closed for the balance of the cluster if its client has fewer seconds than this to resume the stream.
const MIN_RESUME_SECONDS: u64 = 30;

/// The state of the session with regard to resumption.
#[derive(Default)]
pub(super) struct Resumption {
    /// `None` if the stream cannot be resumed.
    pub(super) ticket: Option<Ticket>,
    /// Set while the session has no connection, to count it.
    waiting: Option<Detached>,
    /// Whether a transfer or an attachment has begun. Stanzas from the old connection are no longer counted.
    pub(super) handing: bool,
    /// Whether the route and the state were given away. The session continues in another actor, unless the transfer fails.
    pub(super) moved: bool,
    /// Whether the connection was closed for balance or by a drain, so the session follows its client to another node.
    pub(super) follows_client: bool,
    /// The state of the session's previous actor, until this one has loaded the account's data.
    carried: Option<Box<TransferredSession>>,
    /// When the session started, if that was in another actor.
    since: Option<Timestamp>,
}

/// Counts a session without a connection until it is dropped.
struct Detached(Waiting);

impl Detached {
    fn new(count: Waiting) -> Self {
        count.changed(0, 1);
        Detached(count)
    }
}

impl Drop for Detached {
    fn drop(&mut self) {
        self.0.changed(1, 0);
    }
}

impl Resumption {
    /// Whether the session has no connection.
    pub(super) fn is_detached(&self) -> bool {
        self.waiting.is_some()
    }

    /// The number of the last message that the previous actor has sent to the client.
    pub(super) fn position(&self) -> Option<u64> {
        self.carried.as_ref().and_then(|carried| carried.more.last)
    }
}

impl Session {
    /// Starts the actor that continues a stream, on the current arbiter.
    #[must_use]
    pub fn resume(
        node: &Arc<NodeContext>,
        jid: FullJid,
        mut handed: TransferredSession,
        outbox: &Rc<Outbox>,
        connection: Option<ClientConnection>,
    ) -> Arc<SessionHandle> {
        let state = SessionState::new(jid.clone(), handed.index, 0, Vec::new());
        let mut session = Session::new(Arc::clone(node), state, Rc::clone(outbox));
        let bounds = &node.bounds;
        session.received = Some(outbox.resume(
            (handed.handled, handed.acknowledged),
            (handed.take_unsent(), handed.sent),
            (bounds.unacked_stanzas.clone(), bounds.unacked_bytes.clone()),
            node.metrics.streams.unacknowledged(),
        ));
        outbox.allow_burst(outbox.held_bytes().saturating_sub(bounds.outbox_bytes.get()));
        outbox.set_acknowledger(session.acknowledger());
        let (index, since) = (handed.index, handed.since);
        session.resumption.ticket = Some(handed.ticket());
        session.resumption.since = Some(since);
        session.device = handed.device;
        session.state.set_rights(handed.rights);
        if let Some(connection) = connection {
            handed.more.interests.nodes.retain(|name| connection.rights.may_read_node(name));
        }
        session.restore_sleep(handed.sleep.take());
        // A drain has closed its connection. Such clients often stay connected for days, and would be relayed all that time.
        session.resumption.follows_client = connection.is_none() && !session.resumption.is_detached();
        session.record();
        session.shown.set_interests(std::mem::take(&mut handed.more.interests));
        session.resumption.carried = Some(Box::new(handed));
        session.start_actor((jid, index), (since, connection))
    }

    /// Continues the wait of the previous actor, if the client is still away. `None`: its node runs an older release.
    fn restore_sleep(&mut self, fields: Option<SleepFields>) {
        let Some(SleepFields { client_max_s, waited, occupants }) = fields else {
            let seconds = self.resumption.ticket.map(|ticket| ticket.seconds);
            self.sleep.client_max_s = seconds.filter(|seconds| *seconds < self.node.config().limits.resume_s);
            self.occupants = KnownOccupants::incomplete();
            return;
        };
        (self.sleep.client_max_s, self.occupants) = (client_max_s, occupants);
        if let Some(waited) = waited {
            self.mark_detached(waited);
        }
    }

    /// Starts a session only to end it, for a route whose session was lost: contacts may still see the address as available.
    #[must_use]
    pub fn of_lost(
        node: &Arc<NodeContext>,
        (jid, index): (FullJid, BindIndex),
        carried: Carried,
        outbox: &Rc<Outbox>,
    ) -> Arc<SessionHandle> {
        let state = SessionState::new(jid.clone(), index, 0, Vec::new());
        let mut session = Session::new(Arc::clone(node), state, Rc::clone(outbox));
        let (now, ticket) = (node.now(), Ticket { hash: [0; 32], seconds: 0 });
        let none = (Count(0), Count(0));
        let handed = TransferredSession::new((node.node_id, now), ticket, none, Vec::new(), carried);
        session.resumption.carried = Some(Box::new(handed));
        session.start_actor((jid, index), (now, None))
    }

    /// Creates a record in the store for a stream that can be resumed.
    pub(super) fn record(&self) {
        if let (Some(ticket), Some(received)) = (self.resumption.ticket, &self.received) {
            let key = stream_records::key(self.state.jid(), ticket.hash);
            received.record(&self.node, key, self.state.index(), self.schedule().record_seconds());
        }
    }

    /// Updates the record of the stream when the session ends. A client that may try to resume it gets the number of handled
    /// stanzas. If the client has closed the stream itself, the record is deleted.
    pub(super) fn end_record(&self, reason: &EndReason) -> Option<BoxFuture<'static, ()>> {
        let (Some(ticket), Some(received)) = (self.resumption.ticket, &self.received) else { return None };
        let key = stream_records::key(self.state.jid(), ticket.hash);
        let change = match reason {
            EndReason::ClientGone if self.resumption.waiting.is_none() => StreamChange::Ended(key),
            _ => StreamChange::Handled(Handled { key, number: received.handled(), position: None }),
        };
        Some(Records::ended(&self.node, change))
    }

    /// Whether the state of the previous actor still has to be restored.
    pub(super) fn has_state_to_restore(&self) -> bool {
        self.resumption.carried.is_some()
    }

    /// Restores the state of the previous actor. Changes in the meantime follow as effects.
    pub(super) fn restore_previous_state(&mut self, ctx: &mut Context<Self>) {
        let Some(handed) = self.resumption.carried.take() else { return };
        let TransferredSession { from, mut carried, rooms, remote, queued, .. } = *handed;
        let messages = (std::mem::take(&mut carried.arrived), std::mem::take(&mut carried.recent));
        if from != self.node.node_id {
            carried.seen = self.probably_seen();
        }
        let effects = self.state.carry(carried);
        self.restore_rooms(rooms);
        self.restore_remote(remote);
        if self.state.gives_receipts() {
            self.start_receipt_check();
        }
        self.show();
        // Messages that were pending for the interrupted stream are now pending for this one.
        self.continue_draining(messages);
        self.restore_queued(&queued, ctx);
        self.perform_then(effects, ctx, |_, _| ());
    }

    /// The contacts whose presence the client has probably seen: all that it may see and that are available. The hashes of the
    /// previous node are of no use, because each node has its own keys for them.
    fn probably_seen(&self) -> Vec<u64> {
        let mut seen = Vec::new();
        let mut see = |account: &BareJid| {
            self.node.routes.visit_account(account, &mut |jid, route| {
                if route.priority.is_some() && jid != self.state.jid() {
                    seen.push(self.node.seen_keys.hash_one(jid.as_str()));
                }
            });
        };
        let contacts = self.state.contacts();
        contacts.iter().filter(|(_, of)| of.is_to()).for_each(|(jid, _)| see(jid));
        see(self.state.account());
        seen
    }

    /// Continues without a connection. The caller sets the end of this.
    fn detach(&mut self, ctx: &mut Context<Self>) {
        debug!(jid = %self.state.jid(), "session waits to be resumed");
        self.outbox.detach(Bytes::new());
        if !self.resumption.is_detached() {
            self.mark_detached(Duration::ZERO);
            self.announce_unreceived(ctx);
        }
    }

    /// Tells the push service and the account's other sessions of messages that a lost connection may not have delivered.
    pub(super) fn announce_unreceived(&mut self, ctx: &mut Context<Self>) {
        self.push_unacknowledged();
        if self.outbox.has_unreceived() || self.order.has_pending() || !self.receipts.is_empty() {
            self.share_pending(&[self.state.index()], ctx);
        }
    }

    fn mark_detached(&mut self, waited_elsewhere: Duration) {
        self.shown.set_detached();
        self.resumption.waiting = Some(Detached::new(self.node.metrics.streams.detached()));
        self.sleep.begin(waited_elsewhere);
    }

    pub(super) fn mark_attached(&mut self, ctx: &mut Context<Self>) {
        self.shown.set_attached();
        self.resumption.waiting = None;
        self.sleep.end(ctx);
        self.node.sleepers().set_held(self.outbox.pressure(), 0, 0);
    }

    fn announce_waiting(&self, message: Option<&Stanza>) {
        let resource = Some(self.state.jid().resource().as_str());
        WaitingMessage { account: self.state.account(), resource, message }.announce(&self.node);
    }

    /// Sends a push notification (XEP-0357) if the client has no connection and the stanza is [worth one](notified_message).
    pub(super) fn push_if_away(&self, stanza: &Stanza) {
        if self.resumption.waiting.is_some()
            && let Some(message) = notified_message(stanza)
        {
            self.announce_waiting(Some(&message));
        }
    }

    /// Sends one push notification for the messages that the client may not have received. A phone that falls asleep leaves its
    /// connection open, so they were written before the loss was noticed.
    fn push_unacknowledged(&self) {
        let is_own_text = |message: &Stanza| {
            let author = message.from().filter(|_| message.kind() == Kind::Message(MessageType::Groupchat));
            author.is_some_and(|author| {
                author.resource().map(|nick| nick.as_str()) == self.state.nick_in(&author.to_bare())
            })
        };
        let unacknowledged = self.outbox.unacknowledged_stanzas();
        let messages =
            unacknowledged.iter().rev().filter_map(|bytes| notified_message(&own_xml::read_stanza(bytes)?));
        let mut news = messages.filter(|message| !is_own_text(message)).peekable();
        let newest = news.peek().cloned();
        // Parsing stops at the newest alert.
        match news.find(|message| is_alert_for(self.state.account(), message)).or(newest) {
            Some(message) => self.announce_waiting(Some(&message)),
            None if self.outbox.has_unreceived() => self.announce_waiting(None),
            None => {}
        }
    }

    /// Transfers the route and the state. The shutdown is complete when this has succeeded or failed.
    fn transfer(&mut self, ticket: Ticket, HandOver { to: (node_id, incarnation), answer, given }: HandOver) {
        let (handled, safe) = self.received.as_ref().map(|received| received.freeze()).unwrap_or_default();
        let HandedOver { acknowledged, stanzas: mut unsent, sent } = self.outbox.hand_over();
        unsent.iter_mut().for_each(|stanza| add_delivery_time(stanza, self.state.jid(), self.node.now()));
        let since = self.resumption.since.unwrap_or_else(|| {
            let own = self.node.sessions.get(self.state.index());
            own.map_or_else(|| self.node.now(), |own| own.since)
        });
        let (from, mut carried) = (self.node.node_id, self.state.carried());
        (carried.arrived, carried.recent) = self.carried_messages();
        let mut handed =
            TransferredSession::new((from, since), ticket, (handled, acknowledged), unsent.clone(), carried);
        handed.more.last = self.order.position();
        handed.device = self.device;
        handed.rights = self.state.rights();
        handed.rooms = self.state.occupancies();
        handed.remote = self.state.remote().clone();
        let (queued, to_forward) = self.take_queued_for_transfer();
        handed.queued = queued.iter().map(|stanza| Bytes::from(stanza.to_standalone())).collect();
        handed.more.interests = Interests::clone(&self.shown.interests());
        handed.sleep = Some(SleepFields {
            client_max_s: self.sleep.client_max_s,
            waited: self.sleep.waited().filter(|_| given.is_some()),
            occupants: std::mem::take(&mut self.occupants),
        });
        if given.is_some() {
            // The node stops, and the client has not yet said what it has received. A client that resumes has done so already.
            handed.sent = sent;
        }
        let seen_leaving = self.state.invisible().is_none();
        let logout = seen_leaving
            .then(|| logouts::logout(self.state.jid(), self.node.now(), &self.state.final_presence()));
        // Keeps the known presences: if these contacts are lost during the transfer, the new actor has to know.
        let seen = self.state.seen_mut().clone();
        let mut unavailable = self.state.shutdown();
        self.end_announcement(&mut unavailable);
        let row_writer = self.row_writer.clone();
        *self.state.seen_mut() = seen;
        let (node, jid, index) = (Arc::clone(&self.node), self.state.jid().clone(), self.state.index());
        let own = node.sessions.get(index);
        let (device, is_given) = (self.device(), given.is_some());
        let has_acks = self.outbox.had_stored_messages() || self.receipts.has_given();
        let shutdown: BoxFuture<'static, ()> = Box::pin(async move {
            if let Some(writer) = row_writer {
                // A late write would replace one of the new actor.
                writer.flush().await;
            }
            if has_acks {
                // Without this, the new actor would send messages again that the client has acknowledged.
                node.routing().acks.flush(&jid.to_bare()).await;
            }
            handed.carried.arrived.extend(node.routing().acks.arrived(&jid.to_bare(), device));
            let mut moved = node.routes.move_to(&jid, index, (node_id, incarnation)).await;
            if moved.is_err() && is_given && node.lease.holds() {
                // The target may be down. The caller then finds another place for the session.
                moved = node.routes.move_to(&jid, index, (node.node_id, node.links.incarnation())).await;
            }
            let answer = match moved {
                Ok(index) => {
                    handed.index = index;
                    answer.send(Ok(handed)).is_ok()
                }
                Err(error) => {
                    warn!(%jid, %error, "a session cannot be handed over: it ends");
                    let key = stream_records::key(&jid, ticket.hash);
                    Records::ended(
                        &node,
                        StreamChange::Handled(Handled { key, number: safe, position: None }),
                    )
                    .await;
                    logouts::unbind(&node, &jid, index, logout).await;
                    let (messages, answers) = split_unacknowledged(unsent, &jid);
                    let queued =
                        queued.into_iter().filter(|stanza| !matches!(stanza.kind(), Kind::Presence(_)));
                    let messages: Vec<_> = messages.into_iter().chain(queued).collect();
                    for message in messages {
                        routing::drive(&node, router::reroute(&node, message, Some(index)).into()).await;
                    }
                    routing::drive(&node, answers).await;
                    routing::drive(&node, unavailable).await;
                    // Messages that are pending in the store are now for other sessions.
                    waiting_messages::notify_available_now(&node, &jid.to_bare());
                    answer.send(Err(TransferError::Unavailable)).is_ok()
                }
            };
            if !answer {
                debug!(%jid, "nobody waits for the session that was handed over");
            }
            node.sessions.remove(index);
        });
        if let Some(given) = given {
            let (outbox, lease) = (Rc::clone(&self.outbox), self.node.lease.clone());
            actix_rt::spawn(async move {
                // The connection is closed even if the transfer fails, and at once if this node loses its lease.
                tokio::select! {
                    _ = timeout(HANDOVER_CLOSE_TIMEOUT, given) => {}
                    () = lease.lost() => {}
                }
                let error = StreamError::new(
                    StreamCondition::SystemShutdown,
                    "this node is shutting down: resume on another node",
                );
                outbox.detach(outbox.closing_bytes(Some(&error)));
            });
        }
        let shutdown = shutdown.shared();
        actix_rt::spawn(shutdown.clone());
        self.shutdown = Some(shutdown.clone());
        self.resumption.moved = true;
        self.shown.set(None);
        self.reroute_queued();
        to_forward.into_iter().for_each(|incoming| self.forward_or_reroute(incoming));
        actix_rt::spawn(async move {
            shutdown.await;
            // The actor first handles the messages that are already in its mailbox.
            if let Some(own) = own {
                own.end(EndReason::ClientGone).await;
            }
        });
    }

    /// Forwards a stanza if the session has moved. Otherwise returns `false`.
    pub(super) fn forward_if_moved(&self, incoming: &IncomingStanza) -> bool {
        if self.resumption.moved {
            let (jid, index) = (self.state.jid(), self.state.index());
            transit::take_back(&self.node, jid, index, incoming.stanza.clone(), OtherReceivers::Broadcast);
        }
        self.resumption.moved
    }

    /// Forwards an event if the session has moved.
    pub(super) fn forward_event(&mut self, event: UserEvent, shutdown: Shutdown) {
        if self.resumption.moved {
            let (node, jid) = (Arc::clone(&self.node), self.state.jid().clone());
            actix_rt::spawn(async move {
                shutdown.await;
                account_events::notify_session(&node, &jid, &event).await;
            });
        }
    }

    /// Forwards the stanzas for the client if the session has moved. Returns all other effects.
    pub(super) fn forward_deliveries(&mut self, effects: Effects) -> Effects {
        if !self.resumption.moved {
            return effects;
        }
        let mut rest = Effects::new();
        for effect in effects {
            match effect {
                Effect::Deliver(stanza) => {
                    self.forward_if_moved(&IncomingStanza { stanza, share: OtherReceivers::Broadcast });
                }
                other => rest.push(other),
            }
        }
        rest
    }
}

impl Handler<Detach> for Session {
    type Result = bool;

    fn handle(&mut self, _: Detach, ctx: &mut Self::Context) -> bool {
        if self.over().is_some() {
            return self.resumption.moved;
        }
        if self.resumption.handing {
            return true;
        }
        let is_resumable = self.resumption.ticket.is_some();
        if is_resumable {
            self.detach(ctx);
            self.wait_for_client(ctx);
        }
        is_resumable
    }
}

impl Handler<CloseIfIdle> for Session {
    type Result = bool;

    fn handle(&mut self, _: CloseIfIdle, ctx: &mut Self::Context) -> bool {
        let is_connected = self.over().is_none() && self.outbox.is_open() && !self.resumption.handing;
        let is_idle = !self.shown.is_used(self.node.now()) && !self.outbox.has_unreceived();
        let resumes_cleanly = self.outbox.can_resend() && !self.outbox.is_miscounting();
        let ticket = self.resumption.ticket.filter(|ticket| {
            is_connected && is_idle && resumes_cleanly && ticket.seconds >= MIN_RESUME_SECONDS
        });
        if ticket.is_some() {
            // Without a stream error or a closing tag: after these, many clients do not try to resume.
            self.detach(ctx);
            self.resumption.follows_client = true;
            self.wait_for_client(ctx);
        }
        ticket.is_some()
    }
}

impl Handler<CanMove> for Session {
    type Result = bool;

    fn handle(&mut self, _: CanMove, _: &mut Self::Context) -> bool {
        self.over().is_none() && self.resumption.ticket.is_some() && self.outbox.can_resend()
    }
}

impl Session {
    /// Stops counting the stanzas of the current connection, and closes it if a client claims the stream. Returns the counter.
    pub(super) fn interrupt_stream(
        &mut self,
        claim: Option<Claim>,
        ctx: &mut Context<Self>,
    ) -> Result<Arc<ReceivedStanzas>, TransferError> {
        if !self.node.lease.holds() {
            return Err(TransferError::Unavailable);
        }
        let is_over = self.over().is_some();
        let known = self.resumption.ticket;
        let known = known.filter(|ticket| claim.is_none_or(|claim| claim.hash == ticket.hash));
        let (Some(ticket), Some(received)) = (known, self.received.clone()) else {
            return Err(TransferError::Unknown);
        };
        match (self.resumption.handing, is_over && !self.resumption.moved) {
            (_, true) => return Err(TransferError::Unknown),
            (true, false) => return Err(TransferError::Moving),
            (false, false) => {}
        }
        if let Some(claim) = claim {
            // §5: `h` counts like an `<a/>`.
            self.outbox.acknowledged(claim.handled).map_err(TransferError::TooHigh)?;
            if self.outbox.is_open() {
                // §5: the old stream is closed if it still seems to be open.
                let error = StreamError::new(StreamCondition::Conflict, "the stream was resumed elsewhere");
                self.node.metrics.stream_error(error.condition);
                self.outbox.detach(self.outbox.closing_bytes(Some(&error)));
            }
            if !self.resumption.is_detached() {
                // The client is back, so it needs no push notification.
                self.outbox.detach(Bytes::new());
                self.mark_detached(Duration::ZERO);
            }
            self.shown.set_resuming();
            if !self.outbox.can_resend() {
                info!(jid = %self.state.jid(), "resumption refused: the client's count is behind the resend buffer");
                // The client will bind again, and its new session needs the pending messages of this one.
                self.resumption.handing = true;
                self.expire_after(Duration::ZERO, ctx);
                return Err(TransferError::Moving);
            }
            // Ends the session if the client does not complete the resumption.
            self.expire_after(Duration::from_secs(ticket.seconds).max(HANDLED_TIMEOUT * 2), ctx);
        }
        self.resumption.handing = true;
        Ok(received)
    }
}

impl Handler<Prepare> for Session {
    type Result = ResponseActFuture<Self, Result<(), TransferError>>;

    fn handle(&mut self, prepare: Prepare, ctx: &mut Self::Context) -> Self::Result {
        let (claim, handled_timeout, delivery_timeout) = match prepare {
            Prepare::Resumed(claim) => {
                (Some(claim), HANDLED_TIMEOUT, self.node.config().cluster.close() + DELIVERED_TIMEOUT)
            }
            Prepare::Stopping(stored) => {
                let left = stored.saturating_duration_since(Instant::now());
                (None, left.max(HANDLED_TIMEOUT_AT_STOP), DELIVERED_TIMEOUT)
            }
        };
        let received = match self.interrupt_stream(claim, ctx) {
            Ok(received) => received,
            Err(why) => return Box::pin(std::future::ready(Err(why)).into_actor(self)),
        };
        let (node, jid) = (Arc::clone(&self.node), self.state.jid().clone());
        let safe = async move {
            if timeout(handled_timeout, received.all_recorded()).await.is_err() {
                debug!("not all of a stream that is resumed is safe, or known to the store");
            }
            stored_messages::flush_sender(&node, &jid, delivery_timeout).await;
            Ok(())
        };
        Box::pin(safe.into_actor(self))
    }
}

impl Handler<HandOver> for Session {
    type Result = ();

    fn handle(&mut self, hand_over: HandOver, _: &mut Self::Context) {
        let ticket = self.resumption.ticket.filter(|_| self.outbox.can_resend());
        if let (None, Some(ticket)) = (self.over(), ticket) {
            self.transfer(ticket, hand_over);
        } else {
            // The caller may have stopped waiting.
            let _ = hand_over.answer.send(Err(TransferError::Unknown));
        }
    }
}

/// Whether a stanza is a call, or the carbon copy of a call that another device has received.
pub(super) fn is_incoming_call(stanza: &Stanza) -> bool {
    match (stanza.kind(), copied(stanza)) {
        (Kind::Presence(_) | Kind::Message(MessageType::Error | MessageType::Groupchat), _) => false,
        (_, Some((way, original))) => way == CopyDirection::Received && is_call(original),
        (_, None) => is_call(stanza.element()),
    }
}

/// The subject of a push notification for this stanza: a message that is stored for absent users, a text in a room, or a call. The
/// copy of a message that another device has received (XEP-0280) counts like the message.
pub(super) fn notified_message(stanza: &Stanza) -> Option<Stanza> {
    let message = match copied(stanza) {
        Some((CopyDirection::Received, original)) => Stanza::parse(original.clone()).ok()?,
        _ => stanza.clone(),
    };
    let is_room_text = message.kind() == Kind::Message(MessageType::Groupchat)
        && message.element().has_child("body", ns::CLIENT);
    (is_room_text || is_incoming_call(stanza) || policy_of(&message).is_pending).then_some(message)
}
