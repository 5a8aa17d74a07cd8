//! The client's connection: gives [`Lifecycle`](crate::session::lifecycle::Lifecycle) its events, and performs its actions.
//!
//! A resumption (XEP-0198 §5) normally attaches the new connection to the running actor, so route and stream record stay as they
//! are. The actor declines every unusual case, and if it [follows its client](crate::session::following). The caller then moves the
//! session, which rebuilds it from the store or names the error.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout};
use tracing::{debug, info};

use althing_cluster::node_id::NodeId;
use althing_proto::stream::error::{StreamCondition, StreamError};
use althing_proto::stream::management::Count;
use althing_storage::InboxQuota;

use super::client::add_delivery_time;
use super::{Session, respond};
use crate::core::why::Reason;
use crate::routing::failover;
use crate::routing::messages::{stored_messages, waiting_messages};
use crate::session::credit::Credit;
use crate::session::distribution::Distribution;
use crate::session::following::Arrival;
use crate::session::handle::{Attach, ClientConnection, EndReason, Prepare, Reply};
use crate::session::lifecycle::{Action, Event, Phase, Whereabouts};
use crate::session::outbox::Attachment;
use crate::session::stream::acknowledgements::ReceivedStanzas;
use crate::session::transfer::handover::{Claim, TransferError};
use crate::session::{ending, sleepers};

/// How long the old connection may take to let go of the session. It takes longer if its socket is full.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for a session with a buffered burst, which may be too large to move. It outlasts the last write to a full socket.
const BURST_RELEASE_TIMEOUT: Duration = Duration::from_secs(8);

/// How long a transfer waits until all stanzas of the client are handled and stored. After that, the client gets a lower number
/// and sends the others again.
const HANDLED_TIMEOUT: Duration = Duration::from_secs(5);

/// The same, if the node stops and the common deadline of all its sessions has passed: then the store does not answer.
const HANDLED_TIMEOUT_AT_STOP: Duration = Duration::from_millis(100);

/// How long a transfer waits until all stanzas of the session are delivered, in addition to `cluster.close_ms`: for so long a
/// node can pause without losing its sessions (T2). A receiver that is notified later reads the messages from the store, in
/// order.
const DELIVERED_TIMEOUT: Duration = Duration::from_secs(2);

impl Session {
    /// Applies an event to the life cycle, publishes the result, and performs the actions.
    pub(super) fn transition(&mut self, event: Event) {
        let before = self.lifecycle.whereabouts();
        let actions = self.lifecycle.handle(event, &self.node.config(), Instant::now());
        if before != self.lifecycle.whereabouts() {
            self.publish_whereabouts(before);
            self.node.sessions.note_change(self.state.jid());
        }
        for action in actions {
            self.perform_transition(action);
        }
    }

    fn publish_whereabouts(&self, before: Whereabouts) {
        let now = self.lifecycle.whereabouts();
        let count = |it| usize::from(it != Whereabouts::Present);
        self.node.metrics.streams.detached().changed(count(before), count(now));
        if now == Whereabouts::Present {
            self.node.sleepers().set_held(self.outbox.pressure(), 0, 0);
            return self.shown.set_attached();
        }
        self.shown.set_detached();
        if now == Whereabouts::Returning {
            self.shown.set_resuming();
        }
    }

    fn perform_transition(&mut self, action: Action) {
        let node = Arc::clone(&self.node);
        let jid = self.state.jid().clone();
        match action {
            Action::Disconnect => {
                debug!(%jid, "session is waiting for resumption");
                self.outbox.detach(Bytes::new());
            }
            Action::Displace if self.outbox.is_open() => {
                let error = StreamError::new(StreamCondition::Conflict, "the stream was resumed elsewhere");
                node.metrics.stream_error(error.condition);
                self.outbox.note_disconnect(Reason::ResumedElsewhere);
                self.outbox.detach(self.outbox.closing_bytes(Some(&error)));
            }
            Action::Displace => {}
            Action::AnnounceUnreceived => {
                self.push_unacknowledged(self.outbox.end_watch());
                if self.outbox.has_unreceived() || self.delivery.has_pending() || !self.receipts.is_empty() {
                    self.offer_chats(&[self.state.index()]);
                }
            }
            Action::Rest => {
                self.check_held_bytes();
                self.overtake_messages(None);
            }
            Action::ShareChats => waiting_messages::notify_available_now(&node, self.state.account()),
            Action::CheckWake => {
                self.spawn(async move { sleepers::can_wake(&node, &jid).await }, |session, can_wake| {
                    let jid = session.state.jid();
                    let can_wake = can_wake.inspect_err(
                        |error| debug!(%jid, %error, "cannot determine whether the device can be woken"),
                    );
                    session.transition(Event::WakeChecked(can_wake.ok()));
                })
            }
            Action::Wake => drop(actix_rt::spawn(sleepers::wake(node, jid))),
            Action::Expire
                if self.lifecycle.phase() == Phase::Detached
                    && !failover::has_expired(&node, Instant::now()) =>
            {
                self.transition(Event::ExpiryDeferred);
            }
            Action::Expire => {
                debug!(%jid, "session was not resumed in time");
                self.recorded_device().record(&node, Reason::ResumptionExpired, None);
                if let Some(handle) = node.sessions.get(self.state.index()) {
                    // Through the handle, which closes the mailbox behind this input.
                    actix_rt::spawn(async move { handle.end(EndReason::ClientGone).await });
                }
            }
        }
    }

    /// Publishes the memory that a session without a connection holds, for the budget of the node.
    pub(super) fn check_held_bytes(&mut self) {
        if !self.lifecycle.is_detached() {
            return;
        }
        let sleepers = self.node.sleepers();
        sleepers.set_held(self.outbox.pressure(), self.outbox.held_bytes(), self.outbox.backlog_bytes());
        self.outbox.freeze_backlog(sleepers.is_short_of_memory());
        if self.outbox.is_crowded() {
            self.transition(Event::Crowded);
        }
    }

    /// The connection is lost. Returns whether the stream can continue on another one.
    pub(super) fn detach(&mut self) -> bool {
        if !self.check_over() {
            self.transition(Event::ConnectionLost);
        }
        !matches!(self.lifecycle.phase(), Phase::Connected | Phase::Ended)
    }

    /// Closes the connection if the client is idle and can resume its stream. Returns whether it was closed.
    pub(super) fn close_if_idle(&mut self) -> bool {
        let closes =
            !self.check_over() && self.may_close_for_balance() && !self.shown.is_used(self.node.now());
        if closes {
            self.outbox.note_disconnect(Reason::Rebalanced);
            self.transition(Event::ClosedForBalance);
        }
        closes
    }

    /// Agrees to a move for balance if the stream is quiet and the hourly limit permits it. The caller then transfers the session.
    pub(super) fn begin_rebalancing(&mut self) -> bool {
        let now = self.node.now();
        if self.check_over()
            || !self.may_close_for_balance()
            || !self.shown.may_rebalance(now)
            || !self.is_quiet()
        {
            return false;
        }
        self.shown.set_rebalanced(now);
        self.is_rebalancing = true;
        true
    }

    /// Whether the client could resume its stream, and has all its stored messages.
    fn may_close_for_balance(&self) -> bool {
        self.outbox.is_open()
            && self.lifecycle.may_close_for_balance()
            && !self.outbox.has_unreceived()
            && self.outbox.can_resend()
            && !self.outbox.is_miscounting()
    }

    /// Whether no stanza is on its way in either direction, and the client is waiting for no response and no call.
    fn is_quiet(&self) -> bool {
        self.received.as_ref().is_some_and(|received| received.is_all_handled())
            && !self.delivery.has_pending()
            && !self.credit.is_reserved(Instant::now())
            && !self.outbox.is_writing()
            && !self.outbox.is_setting_up_call()
    }

    pub(super) fn can_move(&mut self) -> bool {
        !self.check_over() && self.lifecycle.ticket.is_some() && self.outbox.can_resend()
    }

    /// Stops counting the stanzas of the current connection, because of `event`. Returns the counter.
    fn interrupt_stream(
        &mut self,
        claim: Option<Claim>,
        opened: Option<Instant>,
        event: Event,
    ) -> Result<Arc<ReceivedStanzas>, TransferError> {
        if !self.node.lease.holds() {
            return Err(TransferError::Unavailable);
        }
        self.check_over();
        self.lifecycle.check_claim(claim)?;

        let received = self.received.clone().ok_or(TransferError::Unknown)?;
        let is_count_outdated = claim.is_some_and(|claim| self.outbox.is_outdated(claim.handled));
        if self.outbox.is_open() && self.lifecycle.is_superseded(opened, is_count_outdated) {
            debug!(jid = %self.state.jid(), "resumption refused: the client has resumed on a newer connection");
            // After `<failed/>`, a pipelined bind would replace the session. This error closes the claiming stream instead.
            return Err(TransferError::Unavailable);
        }

        if let Some(claim) = claim {
            // §5: `h` counts like an `<a/>`.
            self.outbox.acknowledged(claim.handled).map_err(TransferError::TooHigh)?;
            if !self.outbox.can_resend() {
                info!(jid = %self.state.jid(), "resumption refused: the client's count is behind the resend buffer");
                self.transition(Event::ClaimFailed);
                return Err(TransferError::Moving);
            }
        }

        self.transition(event);
        Ok(received)
    }

    /// Attaches a connection once the old one has finished. Responds with the number of the client's stanzas that are handled.
    pub(super) fn attach(&mut self, attach: Box<Attach>, reply: Reply<Option<Count>>) {
        let claim = Some(attach.request.claim);
        let event = Event::Claimed { moves: false };
        if !self.can_attach(&attach) || self.follows_client(attach.accepted_by) {
            return respond(reply, None);
        }
        let Ok(received) = self.interrupt_stream(claim, attach.opened, event) else {
            return respond(reply, None);
        };

        let outbox = Rc::clone(&self.outbox);
        let release_timeout = if self.has_burst() { BURST_RELEASE_TIMEOUT } else { RELEASE_TIMEOUT };
        let settled = async move {
            timeout(release_timeout, outbox.released()).await.ok()?;
            // §5: the client resends everything after `h`, so `h` has to cover all that the counter has seen.
            timeout(HANDLED_TIMEOUT, received.all_recorded()).await.ok()?;
            Some(received.answer_request())
        };

        self.spawn(settled, |session, handled| {
            if handled.is_some() && !session.check_over() && session.can_attach(&attach) {
                session.finish_attach(*attach);
                respond(reply, handled);
            } else {
                session.transition(Event::AttachFailed);
                respond(reply, None);
            }
        });
    }

    fn can_attach(&self, Attach { handle, request, .. }: &Attach) -> bool {
        // Revocations find a session by its device and rights. If these stay, none can miss the new connection.
        let ClientConnection { device, rights, framing, .. } = request.connection;
        let is_same_login = device == self.device && rights == self.state.rights();
        // Only the store knows which of these messages were meanwhile refused, retracted or given to another session.
        let needs_store =
            !self.receipts.is_empty() || self.delivery.has_pending() && self.leaves_messages_in_store();
        is_same_login
            && framing == self.outbox.framing()
            && !needs_store
            && !self.outbox.pressure().is_ending()
            && self.node.lease.holds()
            && ending::overtaken(&self.node, handle).is_none()
    }

    fn has_burst(&self) -> bool {
        self.outbox.held_bytes() > self.node.bounds.outbox_bytes.get()
    }

    fn follows_client(&self, accepted_by: NodeId) -> bool {
        let arrival = Arrival {
            owner: self.node.node_id,
            accepted_by,
            was_sent_away: self.lifecycle.was_sent_away(),
            is_rebalanced: self.shown.rebalanced(self.node.now()).is_some(),
            has_burst: self.has_burst(),
        };
        self.following.follows(arrival, &|| Distribution::current(&self.node))
    }

    fn finish_attach(&mut self, Attach { handle, request, accepted_by, opened, serve }: Attach) {
        self.following.record(accepted_by);
        *handle.attached.lock() = Some(Box::new(request.connection));
        self.transition(Event::Attached { opened });
        self.outbox.reopen(|stanza| add_delivery_time(stanza, self.state.jid(), self.node.now()));
        self.credit = Credit::default();
        self.inbox_space = InboxQuota::default();
        // XEP-0352 §5.2: a resumed stream starts as active.
        self.set_client_state(false);
        // A pass also records that the device is still in use.
        self.delivery.on_resumed(self.device().is_some());
        serve(handle, Attachment::new(&self.outbox), request);
    }

    /// The first step of a move. Responds when the client's stanzas are handled and delivered, or after a timeout.
    pub(super) fn prepare_transfer(
        &mut self,
        prepare: &Prepare,
        opened: Option<Instant>,
        reply: Reply<Result<(), TransferError>>,
    ) {
        let (claim, handled_timeout, delivery_timeout) = match *prepare {
            Prepare::Resumed(claim) => {
                (Some(claim), HANDLED_TIMEOUT, self.node.config().cluster.close() + DELIVERED_TIMEOUT)
            }
            Prepare::Stopping(deadline) => {
                let time_left = deadline.saturating_duration_since(Instant::now());
                (None, time_left.max(HANDLED_TIMEOUT_AT_STOP), DELIVERED_TIMEOUT)
            }
        };
        let event = if claim.is_some() { Event::Claimed { moves: true } } else { Event::Offered };
        let received = match self.interrupt_stream(claim, opened, event) {
            Ok(received) => received,
            Err(why) => return respond(reply, Err(why)),
        };

        // Held pings count as handled, so the client does not resend them.
        let responses = self.delivery.end_catch_up();
        let effects = self.release_responses(responses);
        self.perform_in_order(effects);

        let node = Arc::clone(&self.node);
        let jid = self.state.jid().clone();
        let flushed = async move {
            if timeout(handled_timeout, received.all_recorded()).await.is_err() {
                debug!("timed out storing the received stanzas of a stream that is being resumed");
            }
            stored_messages::flush_sender(&node, &jid, delivery_timeout).await;
        };
        self.spawn(flushed, |_, ()| respond(reply, Ok(())));
    }
}
