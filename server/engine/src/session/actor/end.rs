//! The two ways in which an actor stops serving a stream: the session ends, or it moves to another actor.
//!
//! Before a move, the actor processes its mailbox up to [`HandOver`]. Afterwards it forwards all stanzas that arrive.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use tokio::time::{Instant, timeout};
use tracing::{debug, warn};

use althing_base::metrics::Dropped;
use althing_base::rules::copies::OtherReceivers;
use althing_base::rules::published_presence::Interests;
use althing_base::runtime::throttle::BurstThrottle;
use althing_proto::stanza::{Kind, Stanza};
use althing_proto::stream::error::{StreamCondition, StreamError};
use althing_storage::{Handled, Logout, StreamChange};

use super::client::{add_delivery_time, split_unacknowledged};
use super::rooms::ORDER_TIMEOUT;
use super::{Session, Shutdown, respond};
use crate::core::effect::{Effect, UserEvent};
use crate::core::pipeline::Effects;
use crate::core::why::Reason;
use crate::routing::messages::waiting_messages;
use crate::routing::nodes::{account_events, transit};
use crate::routing::{self, router};
use crate::session::delivery::IncomingStanza;
use crate::session::disconnects::Device;
use crate::session::handle::{EndReason, HandOver};
use crate::session::lifecycle::{Event, Phase};
use crate::session::logouts;
use crate::session::outbox::HandedOver;
use crate::session::stream::records::{self, Records};
use crate::session::transfer::handover::{SleepFields, TransferError, TransferredSession};

/// Longest time for which the old connection stays open while its session is transferred to another node.
const HANDOVER_CLOSE_TIMEOUT: Duration = Duration::from_secs(8);

/// Maximum size of the queued stanzas that move with a session, in bytes. Further ones are forwarded.
const MAX_TRANSFERRED_BYTES: usize = 4 << 20;

impl Session {
    /// Ends the session: closes the stream, removes the route and notifies the contacts. A second call has no effect.
    pub(super) fn end(&mut self, reason: &EndReason) -> Shutdown {
        if let Some(shutdown) = &self.shutdown {
            return shutdown.clone();
        }

        self.outbox.pressure().set_ending();
        let error = match reason {
            _ if self.node.lease.losses() != self.losses => return self.cut_off(),
            EndReason::ClientGone | EndReason::Known => None,
            EndReason::Error(error) => {
                self.node.metrics.stream_error(error.condition);
                self.record_error(error);
                Some(error)
            }
            EndReason::LeaseLost => return self.cut_off(),
        };
        let condition = error.map(|error| error.condition.name());
        debug!(jid = %self.state.jid(), condition, "session ended");

        // After a conflict, the device has a new session.
        let is_replaced = error.is_some_and(|error| error.condition == StreamCondition::Conflict);
        if !is_replaced && !self.lifecycle.is_detached() && !self.outbox.pressure().watch().is_confirmed() {
            self.push_unacknowledged(self.outbox.end_watch());
        }

        self.transition(Event::Ended);
        let recorded = self.end_record(reason);
        let mut undelivered = std::mem::take(&mut self.unsent);
        undelivered.extend(self.outbox.take_undelivered());
        let has_acks = self.has_acknowledgements();
        let leaves_messages = self.leaves_messages();
        self.outbox.release_waiting();
        self.outbox.close(self.outbox.closing_bytes(error));
        for _ in 0..self.outbox.discard_burst() {
            self.node.metrics.dropped(Dropped::SessionGone);
        }

        let (logout, mut effects) = self.leave();
        let pressure = Arc::clone(self.outbox.pressure());
        self.show();
        let node = Arc::clone(&self.node);
        let jid = self.state.jid().clone();
        let index = self.state.index();
        let turn = BurstThrottle::here(&self.node.metrics.turns).next();
        let rooms = self.state.wait_for_rooms(0);

        // The route is removed before the contacts are notified, so nothing is sent to a session that seems unavailable.
        let shutdown: BoxFuture<'static, ()> = Box::pin(async move {
            if let Some(recorded) = recorded {
                recorded.await;
            }
            if let Some(rooms) = rooms {
                // A room removes an occupant without a route, and would then refuse its last messages.
                let _ = timeout(ORDER_TIMEOUT, rooms).await;
            }
            if has_acks {
                // Otherwise the next session would get these messages again.
                node.routing().acks.flush(&jid.to_bare()).await;
            }

            // Wait before the address is free. Otherwise the presence of a successor could arrive before the end of this session.
            turn.await;
            logouts::unbind(&node, &jid, index, logout).await;
            if pressure.is_displaced() {
                // The successor notifies the contacts of the address.
                effects.retain(|effect| !matches!(effect, Effect::FanOut { .. }));
            }
            routing::drive(&node, effects).await;
            node.sessions.remove(index);
            if leaves_messages || pressure.has_missed_message() {
                waiting_messages::notify_available_now(&node, &jid.to_bare());
            }
        });

        let shutdown = self.start_shutdown(shutdown);
        if self.lifecycle.is_detached()
            && let Some(handle) = self.node.sessions.get(index)
        {
            // There is no connection that would stop the actor.
            actix_rt::spawn(async move { handle.end(EndReason::Known).await });
        }
        self.give_up_unacknowledged(undelivered);
        self.reroute_queued();
        shutdown
    }

    /// The session's device, for a record.
    pub(super) fn recorded_device(&self) -> Device<'_> {
        let client = self.node.sessions.get(self.state.index()).and_then(|handle| handle.client());
        Device { jid: self.state.jid(), address: client.map(|client| client.address) }
    }

    /// Records why the session ends with `error`.
    fn record_error(&self, error: &StreamError) {
        let device = self.recorded_device();
        let is_detached = self.lifecycle.is_detached();
        match (self.outbox.take_disconnect_reason(), error.condition) {
            (Some(reason), _) => device.record(&self.node, reason, None),
            (None, StreamCondition::Conflict) if is_detached => {
                device.record(&self.node, Reason::SessionReplaced, None)
            }
            (None, StreamCondition::ResourceConstraint) if is_detached => {
                device.record(&self.node, Reason::SleepLimit, Some("the account's quota of pending messages"))
            }
            (None, _) => device.record_error(&self.node, error),
        }
    }

    /// Ends only the stream: without a lease, the node must not change the route or notify the contacts.
    fn cut_off(&mut self) -> Shutdown {
        let error = StreamError::new(
            StreamCondition::SystemShutdown,
            "this node has lost contact with its cluster: reconnect",
        );
        self.node.metrics.stream_error(error.condition);
        debug!(jid = %self.state.jid(), "session ended: this node lost its lease");
        self.recorded_device().record(&self.node, Reason::NodeCutOff, None);
        // Without a lease, the queued stanzas must not be written.
        self.outbox.abort(self.outbox.closing_bytes(Some(&error)));
        self.shown.set(None);
        self.node.sessions.remove(self.state.index());
        self.transition(Event::Ended);
        self.shutdown.insert(std::future::ready(()).boxed().shared()).clone()
    }

    /// Updates the record of the stream when the session ends. A client that may try to resume it gets the number of handled
    /// stanzas. If the client has closed the stream itself, the record is deleted.
    fn end_record(&self, reason: &EndReason) -> Option<BoxFuture<'static, ()>> {
        let (Some(ticket), Some(received)) = (self.lifecycle.ticket, &self.received) else { return None };
        let key = records::key(self.state.jid(), ticket.hash);
        let change = match reason {
            EndReason::ClientGone if !self.lifecycle.is_detached() => StreamChange::Ended(key),
            _ => StreamChange::Handled(Handled { key, number: received.handled(), position: None }),
        };
        Some(Records::ended(&self.node, change))
    }

    /// The shutdown continues even if no caller waits for it.
    fn start_shutdown(&mut self, shutdown: BoxFuture<'static, ()>) -> Shutdown {
        let shutdown = self.shutdown.insert(shutdown.shared());
        actix_rt::spawn(self.node.begin_write().during(shutdown.clone()));
        shutdown.clone()
    }

    /// Makes the session unavailable. Returns its logout, and the effects that tell others.
    fn leave(&mut self) -> (Option<Logout>, Effects) {
        // An invisible session (XEP-0186) was recorded as logged out when it became invisible.
        let logout = self.state.invisible().is_none();
        let logout =
            logout.then(|| logouts::logout(self.state.jid(), self.node.now(), &self.state.final_presence()));
        let mut effects = self.state.shutdown();
        self.end_announcement(&mut effects);
        (logout, effects)
    }

    /// Whether acknowledgements of the client may still be on their way to the store.
    fn has_acknowledgements(&self) -> bool {
        self.outbox.had_stored_messages() || self.receipts.has_given()
    }

    /// Whether the inbox may have messages that the account's other sessions can claim after the end of this one.
    fn leaves_messages(&self) -> bool {
        // While a client fetches messages itself, other sessions do not get them (XEP-0013 §2.2).
        let is_owed = self.outbox.has_unreceived() || !self.receipts.is_empty() || self.state.fetches();
        let has_unread = Some(self.outbox.pressure().unread_number()) > self.delivery.position();
        is_owed
            || has_unread
            || self.previous.is_some()
            || self.delivery.has_pending()
            || self.delivery.is_blocked(&self.around())
    }

    /// The second step of a move: transfers the route and the state. The shutdown is complete when this has succeeded or failed.
    pub(super) fn hand_over(&mut self, HandOver { to: (node_id, incarnation), answer, given }: HandOver) {
        let Some(ticket) = self.lifecycle.ticket else { return respond(answer, Err(TransferError::Unknown)) };
        if !self.can_move() {
            return respond(answer, Err(TransferError::Unknown));
        }

        let (handled, safe) = self.received.as_ref().map(|received| received.freeze()).unwrap_or_default();
        let HandedOver { acknowledged, stanzas: mut unsent, sent } = self.outbox.hand_over();
        unsent.iter_mut().for_each(|stanza| add_delivery_time(stanza, self.state.jid(), self.node.now()));
        let from = self.node.node_id;
        let mut carried = self.state.carried();
        carried.arrived = self.outbox.received_copies();
        // Stanzas that wait for background jobs are forwarded to the new actor, which must not mistake them for duplicates.
        if self.sender_queues.is_empty() {
            carried.recent.extend(self.delivery.recent().ids());
        }

        let mut handed = TransferredSession::new(
            (from, self.since),
            ticket,
            (handled, acknowledged),
            unsent.clone(),
            carried,
        );
        handed.more.last = self.delivery.position();
        handed.device = self.device;
        handed.rights = self.state.rights();
        handed.sent_messages = self.state.sent_messages.lock().clone();
        handed.rebalanced = self.shown.rebalanced(self.node.now());
        handed.rooms = self.state.occupancies();
        handed.remote = self.state.remote().clone();
        let (queued, to_forward) = self.take_queued_for_transfer();
        handed.queued = queued.iter().map(|stanza| Bytes::from(stanza.to_standalone())).collect();
        handed.more.interests = Interests::clone(&self.shown.interests());
        handed.sleep = Some(SleepFields {
            client_max_s: self.lifecycle.client_max_s,
            waited: if given.is_some() { self.lifecycle.waited(Instant::now()) } else { None },
            occupants: std::mem::take(&mut self.occupants),
        });
        if given.is_some() {
            // The node stops, and the client has not yet said what it has received. A client that resumes has done so already.
            handed.sent = sent;
        }

        // Keeps the known presences: if these contacts are lost during the transfer, the new actor has to know.
        let seen = self.state.seen_mut().clone();
        let (logout, unavailable) = self.leave();
        let row_writer = self.row_writer.clone();
        *self.state.seen_mut() = seen;

        let node = Arc::clone(&self.node);
        let jid = self.state.jid().clone();
        let index = self.state.index();
        let handle = node.sessions.get(index);
        let acknowledger = self.acknowledger();
        let is_given = given.is_some();
        let has_acks = self.has_acknowledgements();
        let shutdown: BoxFuture<'static, ()> = Box::pin(async move {
            if let Some(writer) = row_writer {
                // A late write would replace one of the new actor.
                writer.flush().await;
            }
            if has_acks {
                // Without this, the new actor would send messages again that the client has acknowledged.
                node.routing().acks.flush(&jid.to_bare()).await;
            }
            handed.carried.arrived.extend(acknowledger.unstored());

            let mut moved = node.routes.move_to(&jid, index, (node_id, incarnation)).await;
            if moved.is_err() && is_given && node.lease.holds() {
                // The target may be down. The caller then finds another place for the session.
                moved = node.routes.move_to(&jid, index, (node.node_id, node.links.incarnation())).await;
            }
            let is_answered = match moved {
                Ok(index) => {
                    handed.index = index;
                    answer.send(Ok(handed)).is_ok()
                }
                Err(error) => {
                    warn!(%jid, %error, "cannot move a session to another node: it is closed");
                    let key = records::key(&jid, ticket.hash);
                    let handled = Handled { key, number: safe, position: None };
                    Records::ended(&node, StreamChange::Handled(handled)).await;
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

            if !is_answered {
                debug!(%jid, "the request for a transferred session was abandoned");
            }
            node.sessions.remove(index);
        });

        if let Some(given) = given {
            let outbox = Rc::clone(&self.outbox);
            let lease = self.node.lease.clone();
            let is_rebalancing = self.is_rebalancing && !*self.node.stopping.borrow();
            actix_rt::spawn(async move {
                // The connection is closed even if the transfer fails, and at once if this node loses its lease.
                tokio::select! {
                    _ = timeout(HANDOVER_CLOSE_TIMEOUT, given) => {}
                    () = lease.lost() => {}
                }
                if is_rebalancing {
                    // After a stream error or a closing tag, many clients do not try to resume.
                    outbox.note_disconnect(Reason::Rebalanced);
                    return outbox.detach(Bytes::new());
                }
                let error = StreamError::new(
                    StreamCondition::SystemShutdown,
                    "this node is shutting down: resume on another node",
                );
                outbox.note_disconnect(Reason::NodeStopped);
                outbox.detach(outbox.closing_bytes(Some(&error)));
            });
        }

        let shutdown = self.start_shutdown(shutdown);
        self.transition(Event::HandedOver);
        self.shown.set(None);
        self.reroute_queued();
        to_forward.into_iter().for_each(|incoming| self.forward_or_reroute(incoming));
        actix_rt::spawn(async move {
            shutdown.await;
            // The actor first handles the messages that are already in its mailbox.
            if let Some(handle) = handle {
                handle.end(EndReason::ClientGone).await;
            }
        });
    }

    /// Removes the queued stanzas when the session moves. Returns those that move with it, and those to forward. Stanzas from other
    /// servers move with it, because later ones go straight to the new actor and would overtake them.
    fn take_queued_for_transfer(&mut self) -> (Vec<Stanza>, Vec<IncomingStanza>) {
        let mut moving = Vec::new();
        let mut others = Vec::new();
        let mut bytes = 0;
        for incoming in self.take_queued_stanzas(|_| true) {
            let is_remote = incoming.stanza.from().is_some_and(|from| self.node.is_remote(from));
            bytes += if is_remote { incoming.stanza.to_bytes().len() } else { 0 };
            match is_remote && bytes <= MAX_TRANSFERRED_BYTES {
                true => moving.push(incoming.stanza),
                false => others.push(incoming),
            }
        }
        (moving, others)
    }

    pub(super) fn has_moved(&self) -> bool {
        self.lifecycle.phase() == Phase::Moved
    }

    /// Forwards a stanza if the session has moved. Otherwise returns `false`.
    pub(super) fn forward_if_moved(&self, stanza: &Stanza) -> bool {
        if self.has_moved() {
            let jid = self.state.jid();
            let index = self.state.index();
            transit::take_back(&self.node, jid, index, stanza.clone(), OtherReceivers::Broadcast);
        }
        self.has_moved()
    }

    /// Forwards an event if the session has moved.
    pub(super) fn forward_event(&mut self, event: UserEvent) {
        if self.has_moved()
            && let Some(shutdown) = self.shutdown.clone()
        {
            let node = Arc::clone(&self.node);
            let jid = self.state.jid().clone();
            actix_rt::spawn(async move {
                shutdown.await;
                account_events::notify_session(&node, &jid, &event).await;
            });
        }
    }

    /// Forwards the stanzas for the client if the session has moved. Returns all other effects.
    pub(super) fn forward_deliveries(&mut self, mut effects: Effects) -> Effects {
        effects.retain(|effect| !matches!(effect, Effect::Deliver(stanza) if self.forward_if_moved(stanza)));
        effects
    }
}
