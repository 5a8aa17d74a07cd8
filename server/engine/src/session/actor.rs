//! The session actor: the only part of a session that knows actix, starts futures and sets timers.
//!
//! It passes each [`Input`] to the pure parts of the session, and its submodules perform their decisions. While a stanza of the
//! session's own client waits for something, the actor continues to process its mailbox.

mod account;
pub mod background;
pub mod client;
mod connection;
mod effects;
mod end;
mod filters;
mod incoming;
mod messages;
mod occupants;
mod pacing;
mod privacy;
mod push;
pub mod receipts;
mod remote;
mod rooms;
mod start;
mod strangers;

use std::rc::Rc;
use std::sync::Arc;

use actix::{Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, SpawnHandle, WrapFuture};
use futures_util::future::{BoxFuture, FutureExt, LocalBoxFuture, Shared};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until};

use althing_base::rules::published_presence::PublishedPresence;
use althing_cluster::delays::{self, Seam};
use althing_cluster::routes::BindIndex;
use althing_proto::jid::FullJid;
use althing_proto::sasl::DeviceId;
use althing_proto::stream::error::StreamCondition;
use althing_proto::time::Timestamp;
use althing_storage::{AccessGrant, InboxQuota};

use super::announcements::RowWriter;
use super::credit::Credit;
use super::delivery::{Delivery, IncomingStanza};
use super::following::Following;
use super::handle::{ClientConnection, EndReason, Input, Reply, SessionHandle, SessionStart};
use super::lifecycle::{Event, Lifecycle, Phase};
use super::outbox::Outbox;
use super::state::SessionState;
use super::state::occupants::KnownOccupants;
use super::stream::acknowledgements::{AckGuard, ReceivedStanzas};
use super::transfer::handover::{TransferredSession, UnacknowledgedStanza};
use crate::core::context::NodeContext;
use crate::core::pipeline::View;
use background::SenderQueues;
use receipts::PendingReceipts;
use strangers::Share;

/// One bound resource.
pub struct Session {
    node: Arc<NodeContext>,
    lifecycle: Lifecycle,
    delivery: Delivery,
    state: SessionState,
    outbox: Rc<Outbox>,
    /// The presence that the session publishes to others.
    shown: Arc<PublishedPresence>,
    /// When the session began, possibly in another actor.
    since: Timestamp,
    /// How often the node had lost its lease when the session started. After another loss, the session is over.
    losses: u64,
    /// The device with tokens (XEP-0484) that the session belongs to.
    device: Option<DeviceId>,
    /// The grant of the connection that has started the actor.
    grant: Option<AccessGrant>,
    /// The state of the session's previous actor, until this one has loaded the account's data.
    previous: Option<Box<TransferredSession>>,
    /// One permit for each running background job of the session's client. Created for the first job.
    background_jobs: Option<Arc<Semaphore>>,
    /// Paces the client's requests.
    credit: Credit,
    /// The largest share of the outbox that strangers have used up since the client fell behind.
    exhausted_share: Option<Share>,
    /// Stanzas that wait because a background job is processing an earlier stanza of the same sender.
    sender_queues: SenderQueues,
    /// On a stream with XEP-0198: counts the stanzas of the client.
    received: Option<Arc<ReceivedStanzas>>,
    /// While the effects of a finished background job are performed: delays the acknowledgement of the client's stanza.
    job_ack_guard: Option<AckGuard>,
    /// Whether no other session has received the stanza that is being delivered.
    is_sole_recipient: bool,
    /// Stanzas that the client has not received and that are delivered elsewhere when the session ends.
    unsent: Vec<UnacknowledgedStanza>,
    occupants: KnownOccupants,
    /// How much may be left in the store for a disconnected client before the inbox has to be counted again.
    inbox_space: InboxQuota,
    /// Messages for which the client owes a receipt, if it sends receipts, and when they are checked.
    receipts: PendingReceipts,
    receipt_check: Option<Instant>,
    /// Until this time at most, stanzas of the client wait for its earlier stanzas to chat rooms.
    room_deadline: Option<Instant>,
    /// Writes the receivers on other servers to the store. Created for the first of them.
    row_writer: Option<Arc<RowWriter>>,
    /// Whether the session has agreed to be moved for balance while its client is connected.
    is_rebalancing: bool,
    following: Following,
    /// Set when the session ends or moves. Completes when the contacts are notified and the route is changed.
    shutdown: Option<Shutdown>,
    tasks: Tasks,
}

type Shutdown = Shared<BoxFuture<'static, ()>>;

/// The session's handler for the result of a future.
type Continuation = Box<dyn FnOnce(&mut Session)>;

/// A request to the actor's context.
enum ContextRequest {
    Spawn(LocalBoxFuture<'static, Continuation>),
    /// The mailbox, the timer and all other futures wait for this one.
    Wait(LocalBoxFuture<'static, Continuation>),
    Stop,
}

/// The futures and the timer of the actor.
#[derive(Default)]
struct Tasks {
    /// Requested during the current input.
    new: Vec<ContextRequest>,
    /// The number of unfinished [`ContextRequest::Wait`]s.
    waits: u32,
    /// Whether a future waits until messages can be sent again.
    awaits_relief: bool,
    timer: Option<(Instant, SpawnHandle)>,
}

impl Actor for Session {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.load_account();
        self.settle(ctx);
    }
}

impl Drop for Session {
    /// A panic skips [`Input::End`], but the route has to be removed in any case.
    fn drop(&mut self) {
        drop(self.end(&EndReason::Error(StreamCondition::InternalServerError.into())));
        self.node.metrics.streams.detached().changed(usize::from(self.lifecycle.is_detached()), 0);
        self.node.sleepers().set_held(self.outbox.pressure(), 0, 0);
        self.node.metrics.session_ended();
    }
}

impl Handler<Input> for Session {
    type Result = ();

    fn handle(&mut self, input: Input, ctx: &mut Context<Self>) {
        match input {
            Input::Stanza(stanza, share) => {
                self.when_serving(|it| it.on_stanza(IncomingStanza { stanza, share }))
            }
            Input::Presences(presences) => self.when_serving(|it| it.on_presences(presences.into_iter())),
            Input::Occupants(group) => self.when_serving(move |it| it.on_occupants(&group)),
            Input::Message(entry) => self.when_serving(|it| it.on_message(entry)),
            Input::Overflow => {}
            Input::Event(event) => self.when_serving(|it| it.on_event(event)),
            Input::RoomEvents(publication) => self.when_serving(|it| it.on_room_events(publication)),
            Input::Lost(lost) => self.when_serving(move |it| it.on_lost(&lost)),
            Input::Server(event) => self.when_serving(|it| it.on_server_event(event)),

            Input::JobEffects(effects, reply) => respond(reply, self.on_job_effects(effects)),
            Input::Advance(work, reply) => respond(reply, self.advance(work)),
            Input::CountReceived(positions, reply) => respond(reply, self.count_received(&positions)),

            Input::Detach(reply) => respond(reply, self.detach()),
            Input::CloseIfIdle(reply) => respond(reply, self.close_if_idle()),
            Input::BeginRebalancing(reply) => respond(reply, self.begin_rebalancing()),
            Input::CanMove(reply) => respond(reply, self.can_move()),
            Input::Attach(attach, reply) => self.attach(attach, reply),
            Input::Prepare(prepare, opened, reply) => self.prepare_transfer(&prepare, opened, reply),
            Input::HandOver(hand_over) => self.hand_over(hand_over),
            Input::End(reason, reply) => {
                // The actor runs until the shutdown is complete, so that it can reroute stanzas that are still in its mailbox.
                let shutdown = self.end(&reason);
                self.spawn(shutdown, |session, ()| {
                    session.tasks.new.push(ContextRequest::Stop);
                    respond(reply, ());
                });
            }
        }

        self.settle(ctx);
        if let Some(delay) = delays::draw(Seam::Mailbox) {
            ctx.wait(sleep(delay).into_actor(self));
        }
    }
}

fn respond<T>(reply: Reply<T>, response: T) {
    // The caller may have stopped waiting.
    drop(reply.send(response));
}

fn continued<T: 'static>(
    future: impl Future<Output = T> + 'static,
    then: impl FnOnce(&mut Session, T) + 'static,
) -> LocalBoxFuture<'static, Continuation> {
    future.map(|result| -> Continuation { Box::new(|session| then(session, result)) }).boxed_local()
}

impl Session {
    fn new(node: &Arc<NodeContext>, jid: FullJid, index: BindIndex, outbox: &Rc<Outbox>) -> Self {
        node.metrics.session_started();
        let since = node.now();
        let shown = Arc::new(PublishedPresence::default());
        shown.set_last_active(since);

        Session {
            node: Arc::clone(node),
            lifecycle: Lifecycle::default(),
            delivery: Delivery::default(),
            state: SessionState::new(jid, index, 0, Vec::new()),
            outbox: Rc::clone(outbox),
            shown,
            since,
            losses: node.lease.losses(),
            device: None,
            grant: None,
            previous: None,
            background_jobs: None,
            credit: Credit::default(),
            exhausted_share: None,
            sender_queues: SenderQueues::default(),
            received: None,
            job_ack_guard: None,
            is_sole_recipient: false,
            unsent: Vec::new(),
            occupants: KnownOccupants::default(),
            inbox_space: InboxQuota::default(),
            receipts: PendingReceipts::default(),
            receipt_check: None,
            room_deadline: None,
            row_writer: None,
            is_rebalancing: false,
            following: Following::new(node.node_id),
            shutdown: None,
            tasks: Tasks::default(),
        }
    }

    /// Starts the actor on the current arbiter.
    fn start_actor(mut self, connection: Option<ClientConnection>) -> Arc<SessionHandle> {
        self.grant = connection.and_then(|connection| connection.grant);
        self.device = connection.map_or(self.device, |connection| connection.device);
        let rights = self.state.rights().resumed_by(connection.map(|it| it.rights).unwrap_or_default());
        self.state.set_rights(rights);
        let jid = self.state.jid().clone();
        let index = self.state.index();
        let since = self.since;
        let start = SessionStart { jid, index, losses: self.losses, since, connection, device: self.device };
        let pressure = Arc::clone(self.outbox.pressure());
        let shown = Arc::clone(&self.shown);

        let actor = Session::create(|ctx| {
            // Stanzas that have waited for the session arrive before the actor runs for the first time.
            ctx.set_mailbox_capacity(self.node.config().limits.mailbox_stanzas);
            self
        });
        let mut handle = SessionHandle::new(start, Box::new(actor.recipient()), pressure, shown);
        handle.rights = rights;
        Arc::new(handle)
    }

    /// Calls `then` with the result of a future. The session continues meanwhile.
    fn spawn<T: 'static>(
        &mut self,
        future: impl Future<Output = T> + 'static,
        then: impl FnOnce(&mut Self, T) + 'static,
    ) {
        self.tasks.new.push(ContextRequest::Spawn(continued(future, then)));
    }

    /// As [`spawn`](Self::spawn), but the session does nothing else meanwhile.
    fn wait<T: 'static>(
        &mut self,
        future: impl Future<Output = T> + 'static,
        then: impl FnOnce(&mut Self, T) + 'static,
    ) {
        self.tasks.waits += 1;
        self.tasks.new.push(ContextRequest::Wait(continued(future, |session, result| {
            session.tasks.waits -= 1;
            then(session, result);
        })));
    }

    /// Calls `then` as soon as the node has its lease or the session is over, usually immediately. Until then, the mailbox waits.
    fn when_serving(&mut self, then: impl FnOnce(&mut Self) + 'static) {
        if self.node.lease.holds() || self.check_over() {
            return then(self);
        }
        let lease = self.node.lease.clone();
        self.wait(async move { lease.serving().await }, |session, _| then(session));
    }

    /// Whether the session has ended or moved, after [`end_if_lease_lost`](Self::end_if_lease_lost).
    fn check_over(&mut self) -> bool {
        self.end_if_lease_lost();
        self.lifecycle.is_over()
    }

    /// Ends the session if the node has lost its lease since the session started. It no longer owns its address, even if the node
    /// has a lease again.
    fn end_if_lease_lost(&mut self) {
        if !self.lifecycle.is_over() && self.node.lease.losses() != self.losses {
            drop(self.end(&EndReason::LeaseLost));
        }
    }

    fn view(&self) -> View<'_> {
        View { node: &self.node, session: Some(&self.state), now: self.node.now() }
    }

    /// Follows every input and continuation: sends the messages that are due, starts the new futures, and sets the timer.
    fn settle(&mut self, ctx: &mut Context<Self>) {
        let is_active = self.lifecycle.phase() != Phase::Starting && !self.check_over();
        let is_serving = is_active && self.node.lease.holds();
        if is_serving {
            self.send_messages();
        }
        if is_active && (!is_serving || self.delivery.has_pending() && self.is_client_behind()) {
            self.await_relief();
        }

        for task in std::mem::take(&mut self.tasks.new) {
            let resume = |then: Continuation, session: &mut Self, ctx: &mut Context<Self>| {
                then(session);
                session.settle(ctx);
            };
            match task {
                ContextRequest::Spawn(future) => drop(ctx.spawn(future.into_actor(self).map(resume))),
                ContextRequest::Wait(future) => ctx.wait(future.into_actor(self).map(resume)),
                ContextRequest::Stop => ctx.stop(),
            }
        }

        let delivery = if is_serving { self.delivery.deadline() } else { None };
        let watch = self.outbox.watch_deadline();
        let deadline =
            [self.lifecycle.deadline(), delivery, watch, self.receipt_check].into_iter().flatten().min();
        self.set_timer(if self.lifecycle.is_over() { None } else { deadline }, ctx);
    }

    /// Makes the actor settle again when the node has its lease and the client has caught up.
    fn await_relief(&mut self) {
        if std::mem::replace(&mut self.tasks.awaits_relief, true) {
            return;
        }
        let lease = self.node.lease.clone();
        let pressure = Arc::clone(self.outbox.pressure());
        let relief = async move {
            pressure.relieved().await;
            lease.serving().await
        };
        // A node that has lost its lease ends its sessions.
        self.spawn(relief, |session, is_serving| session.tasks.awaits_relief = !is_serving);
    }

    fn set_timer(&mut self, deadline: Option<Instant>, ctx: &mut Context<Self>) {
        if self.tasks.timer.map(|(time, _)| time) == deadline {
            return;
        }
        if let Some((_, timer)) = self.tasks.timer.take() {
            ctx.cancel_future(timer);
        }

        let Some(deadline) = deadline else { return };
        let timer = sleep_until(deadline).into_actor(self).map(move |(), session, ctx| {
            // actix may run a timer once more after it was cancelled.
            session.tasks.timer.take_if(|(time, _)| *time == deadline);
            session.on_timeout(Instant::now());
            session.settle(ctx);
        });
        self.tasks.timer = Some((deadline, ctx.spawn(timer)));
    }

    fn on_timeout(&mut self, now: Instant) {
        self.transition(Event::Timeout);
        self.push_unacknowledged(self.outbox.check_watch());
        if self.receipt_check.take_if(|time| *time <= now).is_some() {
            self.check_receipts();
        }
    }
}
