//! The session actor. It performs the effects that the modules and `session::state` return, one stanza at a time.
//!
//! While a stanza of the session's own client waits for something, the actor continues to process its mailbox.

pub mod attachment;
pub mod background;
pub mod client;
mod filters;
pub mod handlers;
mod inline;
mod occupants;
pub mod offline_messages;
pub mod order;
mod pacing;
mod privacy;
pub mod receipts;
mod remote;
mod resumption;
mod rooms;
mod shared_chats;
mod sleep;
mod unacknowledged;

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, ActorFutureExt, AsyncContext, Context, WrapFuture};
use futures_util::future::{BoxFuture, FutureExt, Shared};
use minidom::Element;
use tokio::sync::Semaphore;
use tracing::debug;

use althing_base::metrics::{Delivery, Dropped};
use althing_base::rules::copies::OtherReceivers;
use althing_base::rules::published_presence::PublishedPresence;
use althing_base::runtime::throttle::BurstThrottle;
use althing_cluster::routes::BindIndex;
use althing_proto::jid::FullJid;
use althing_proto::sasl::DeviceId;
use althing_proto::stanza::{IqType, Kind, Stanza};
use althing_proto::stream::SessionFeatures;
use althing_proto::time::Timestamp;

use super::account_rates::{AccountRate, AccountRates};
use super::announcements::RowWriter;
use super::credit::Credit;
use super::outbox::Outbox;
use super::{logouts, workload};
use crate::core::context::NodeContext;
use crate::core::effect::{Effect, Later, SessionChange, effects_after_close, stanza_span};
use crate::core::pipeline;
use crate::core::pipeline::{Effects, Packet, Pass, View};
use crate::core::screening::Screening;
use crate::routing;
use crate::routing::nodes::account_events;
use crate::routing::presence::{broadcast, probes};
use crate::routing::router::Origin;
use crate::routing::{Next, bounce};
use crate::session::handle::{
    ClientConnection, EndReason, Pacing, Progress, SessionHandle, SessionStart, Work,
};
use crate::session::state::SessionState;
use crate::session::state::occupants::KnownOccupants;
use crate::session::state::remote::is_room_ping_answer;
use crate::session::stream_management::acknowledgements::{AckGuard, ReceivedStanzas};
use crate::session::stream_management::handover::UnacknowledgedStanza;
use background::{IncomingStanza, SenderQueues};
use receipts::PendingReceipts;
use resumption::Resumption;

/// How many times in a row effects may lead to further effects before the session yields to other tasks.
const MAX_CHAINED_EFFECTS: usize = 256;

/// One bound resource.
pub struct Session {
    node: Arc<NodeContext>,
    state: SessionState,
    outbox: Rc<Outbox>,
    /// The presence that the session publishes to others.
    shown: Arc<PublishedPresence>,
    /// How often the node had lost its lease when the session started. After another loss, the session is over.
    losses: u64,
    /// The device with tokens (XEP-0484) that the session belongs to.
    device: Option<DeviceId>,
    /// The grant of the connection that has started the actor.
    grant: Option<althing_storage::AccessGrant>,
    /// One permit for each running background job of the session's client. Created for the first job.
    background_jobs: Option<Arc<Semaphore>>,
    /// Paces the client's requests.
    credit: Credit,
    /// Stanzas that wait because a background job is processing an earlier stanza of the same sender.
    sender_queues: SenderQueues,
    /// On a stream with XEP-0198: counts the stanzas of the client.
    received: Option<Arc<ReceivedStanzas>>,
    /// While the effects of a finished background job are performed: delays the acknowledgement of the client's stanza.
    job_ack_guard: Option<AckGuard>,
    /// Whether no other session has received the stanza that is being delivered.
    alone: bool,
    /// Stanzas that the client has not received and that are delivered elsewhere when the session ends.
    unsent: Vec<UnacknowledgedStanza>,
    /// Whether and how the stream can be resumed.
    resumption: Resumption,
    sleep: sleep::Sleep,
    calls: unacknowledged::CallWatch,
    occupants: KnownOccupants,
    draining: offline_messages::OfflineDelivery,
    /// Messages for the client, in the order of their numbers in the store.
    order: order::Order,
    /// Messages for which the client owes a receipt, if it sends receipts.
    receipts: PendingReceipts,
    /// Until this time at most, stanzas of the client wait for its earlier stanzas to chat rooms.
    room_deadline: Option<tokio::time::Instant>,
    /// Writes the receivers on other servers to the store. Created for the first of them.
    row_writer: Option<Arc<RowWriter>>,
    /// Set when the session ends. Completes when the contacts are notified and the route is removed.
    shutdown: Option<Shutdown>,
}

/// Where an effect comes from.
#[derive(Clone, Copy)]
enum EffectOrigin {
    /// A stanza that the session's own client has sent.
    Client,
    /// A stanza from others, or an event. If an effect has to wait, the whole mailbox waits.
    Mailbox,
}

type Shutdown = Shared<BoxFuture<'static, ()>>;

impl Session {
    fn new(node: Arc<NodeContext>, state: SessionState, outbox: Rc<Outbox>) -> Self {
        node.metrics.session_started();
        let losses = node.lease.losses();
        let (shown, sender_queues) = (Arc::default(), SenderQueues::default());
        Session {
            node,
            state,
            outbox,
            shown,
            losses,
            device: None,
            grant: None,
            background_jobs: None,
            credit: Credit::default(),
            sender_queues,
            received: None,
            job_ack_guard: None,
            alone: false,
            unsent: Vec::new(),
            resumption: Resumption::default(),
            sleep: sleep::Sleep::default(),
            calls: unacknowledged::CallWatch::default(),
            occupants: KnownOccupants::default(),
            draining: offline_messages::OfflineDelivery::default(),
            order: order::Order::default(),
            receipts: PendingReceipts::default(),
            room_deadline: None,
            row_writer: None,
            shutdown: None,
        }
    }

    /// Starts the session after a new bind, on the current arbiter. It loads the roster before it processes its mailbox, so it
    /// misses no change.
    #[must_use]
    pub fn begin(
        node: &Arc<NodeContext>,
        jid: FullJid,
        index: BindIndex,
        outbox: &Rc<Outbox>,
        connection: Option<ClientConnection>,
    ) -> Arc<SessionHandle> {
        Session::begin_with(node, jid, index, outbox, connection, SessionFeatures::default()).0
    }

    /// As [`begin`](Self::begin), with features that are enabled from the start (XEP-0386). Also returns the `<enabled/>` element
    /// of stream management, which the caller has to send before anything of the outbox.
    #[must_use]
    pub fn begin_with(
        node: &Arc<NodeContext>,
        jid: FullJid,
        index: BindIndex,
        outbox: &Rc<Outbox>,
        connection: Option<ClientConnection>,
        features: SessionFeatures,
    ) -> (Arc<SessionHandle>, Option<Element>) {
        let state = SessionState::new(jid.clone(), index, 0, Vec::new());
        let mut session = Session::new(Arc::clone(node), state, Rc::clone(outbox));
        let enabled = session.enable_inline(features);
        (session.start_actor((jid, index), (node.now(), connection)), enabled)
    }

    /// Starts the actor.
    fn start_actor(
        mut self,
        (jid, index): (FullJid, BindIndex),
        (since, connection): (Timestamp, Option<ClientConnection>),
    ) -> Arc<SessionHandle> {
        self.grant = connection.and_then(|connection| connection.grant);
        self.device = connection.map_or(self.device, |connection| connection.device);
        let rights = self.state.rights().resumed_by(connection.map(|it| it.rights).unwrap_or_default());
        self.state.set_rights(rights);
        let start = SessionStart { jid, index, losses: self.losses, since, connection, device: self.device };
        let (pressure, shown) = (Arc::clone(self.outbox.pressure()), Arc::clone(&self.shown));
        shown.set_last_active(since);
        let actor = Session::create(|ctx| {
            // Stanzas that have waited for the session arrive before the actor runs for the first time.
            ctx.set_mailbox_capacity(self.node.config().limits.mailbox_stanzas);
            self
        });
        let mut handle = SessionHandle::new(start, actor.clone(), pressure, shown);
        handle.rights = rights;
        handle.address = Some(Box::new(actor.clone()));
        Arc::new(handle.with_counter(actor.recipient()))
    }

    /// Processes work of the client until it is done or has to wait.
    fn advance(&mut self, mut work: Work) -> Progress {
        let mut followed = 0;
        loop {
            if self.over().is_some() {
                routing::spawn_effects(&self.node, effects_after_close(work.effects, self.state.jid()));
                return Progress::Ended;
            }
            if !self.node.lease.holds() {
                let lease = self.node.lease.clone();
                let serving = async move {
                    // The result does not matter: if the lease is lost, the session is ended anyway.
                    lease.serving().await;
                    Vec::new()
                };
                return Progress::Waiting(Box::pin(serving), work);
            }
            let next = if let Some(effect) = work.effects.pop_front() {
                match effect {
                    Effect::Background(job) => self.submit_for_client(job),
                    effect => {
                        self.charge_work(workload::of_effect(&self.node, &effect));
                        self.mark_last(&effect, work.effects.iter().all(Effect::stores_nothing));
                        // Credit already limits these responses, so they need not delay the client's later stanzas.
                        let has_credit = work.pacing != Pacing::Off
                            && matches!(&effect, Effect::Deliver(stanza) if matches!(stanza.kind(), Kind::Iq(IqType::Result | IqType::Error)));
                        self.perform(
                            effect,
                            if has_credit { EffectOrigin::Mailbox } else { EffectOrigin::Client },
                        )
                    }
                }
            } else if self.resumption.handing {
                // The stream continues elsewhere. The current stanza is complete and counts as handled; the client sends the
                // later ones again.
                self.state.replace_ack_guard(None);
                return Progress::Ended;
            } else if let Some(room) = self.next_stanza(&work) {
                return Progress::Waiting(room, work);
            } else if let Some(pause) = work.elements.front().and_then(|next| self.pace_for_room(next)) {
                // The pauses can add up to minutes, so the connection keeps reading.
                if work.pacing != Pacing::Off && self.outbox.is_open() {
                    work.pacing = Pacing::Held;
                }
                return Progress::Waiting(pause, work);
            } else if let Some(handled) = work.elements.front().and_then(|next| self.wait_behind_rooms(next))
            {
                return Progress::Waiting(handled, work);
            } else if let Some(verdict) = self.wait_for_filters(&mut work) {
                return Progress::Waiting(verdict, work);
            } else if !self.reserve_credit(&work) {
                return self.hold_request(work);
            } else if let Some(element) = work.elements.pop_front() {
                followed = 0;
                let screening = work.screenings.pop_front().unwrap_or(Screening::PASS);
                let element = if work.is_early { Some(element) } else { self.counted(element) };
                Next::Effects(element.map(|element| self.on_client(element, screening)).unwrap_or_default())
            } else {
                return Progress::Done;
            };
            match next {
                Next::Effects(effects) => {
                    followed += usize::from(!effects.is_empty());
                    for effect in effects.into_iter().rev() {
                        work.effects.push_front(effect);
                    }
                }
                Next::Wait(future) => return Progress::Waiting(future, work),
            }
            if followed > MAX_CHAINED_EFFECTS {
                return Progress::Waiting(Box::pin(std::future::ready(Vec::new())), work);
            }
        }
    }

    /// Counts work that the client has caused.
    fn charge_work(&self, work: Duration) {
        if !work.is_zero()
            && let Some(rate) = self.account_rate()
        {
            rate.charge_work(work, self.node.state(), tokio::time::Instant::now());
        }
    }

    /// Looked up for each use, so that a sleeping session keeps no rate in memory.
    fn account_rate(&self) -> Option<Arc<AccountRate>> {
        self.node.state::<AccountRates>().get(self.state.account())
    }

    /// Performs one effect. Returns what has to be performed next.
    fn perform(&mut self, effect: Effect, lane: EffectOrigin) -> Next {
        if matches!((lane, &effect), (EffectOrigin::Client, Effect::Deliver(_) | Effect::Probe { .. }))
            && self.outbox.pressure().is_congested()
            && !self.outbox.pressure().is_ending()
        {
            // Answers to requests of the client are created no faster than the client reads them.
            let pressure = Arc::clone(self.outbox.pressure());
            return Next::Wait(Box::pin(async move {
                pressure.relieved().await;
                vec![effect]
            }));
        }
        let span = effect.span(Some(self.state.jid()));
        let _in_span = span.enter();
        if !pipeline::filter(&self.node.modules, &effect, &self.view()) {
            self.node.metrics.dropped(Dropped::Filter);
            return Next::NOTHING;
        }
        if let Effect::Route(stanza) = &effect {
            bounce::count_error(&self.node, stanza, Some(self.state.jid()));
        }
        if self.track_receivers(&effect) {
            return self.record_before(effect);
        }
        match effect {
            Effect::Deliver(stanza) if is_room_ping_answer(&stanza) => {
                return Next::Effects(self.state.on_room_ping_answer(&stanza));
            }
            Effect::Deliver(stanza) => match self.remember_room_message(&stanza) {
                true => self.write(&stanza),
                false => self.node.metrics.dropped(Dropped::Twice),
            },
            Effect::Copies(stanzas) => stanzas.iter().for_each(|stanza| self.write_copy(stanza)),
            Effect::Session(change) => return self.change(change),
            // A stanza from the session to itself needs no router.
            Effect::Route(stanza)
                if stanza.to().is_some_and(|to| to.as_str() == self.state.jid().as_str()) =>
            {
                self.node.metrics.delivery(Delivery::Delivered);
                return Next::Effects(
                    self.receive(IncomingStanza { stanza, share: OtherReceivers::Broadcast }),
                );
            }
            Effect::Route(stanza) => {
                let origin = match lane {
                    EffectOrigin::Client => Origin::Client(&self.state),
                    EffectOrigin::Mailbox => Origin::Session(&self.state),
                };
                return routing::route(&self.node, stanza, origin);
            }
            Effect::FanOut { stanza, to, hidden } => {
                if to.len() > 1 && matches!(stanza.kind(), Kind::Presence(_)) {
                    // Silent contacts feel it too, and no commit limits its rate.
                    self.node.state::<workload::HeavyShare>().mark_contended(tokio::time::Instant::now());
                    if let Some(rate) = self.account_rate() {
                        rate.suspend_borrowing();
                    }
                }
                broadcast::to_accounts(&self.node, stanza, &to, hidden.as_deref());
            }
            Effect::Probe { from, asker, targets, here } => {
                targets.iter().for_each(|target| self.watch_server_of(target));
                let here = probes::ask(&self.node, &from, asker, &targets, here);
                if !here.is_empty() {
                    // The answers are in the mailbox and are processed first. The remaining sessions are asked when the client
                    // has read enough.
                    let rest = Effect::Probe { from, asker, targets: Vec::new(), here };
                    return Next::Wait(Box::pin(std::future::ready(vec![rest])));
                }
            }
            Effect::Notify { account, event } => account_events::notify(&self.node, &account, &event),
            Effect::Later(Later(future)) => return Next::Wait(future),
            Effect::Background(job) => return Next::Effects(self.submit(job)),
            Effect::Resume(resumed) => {
                return Next::Effects(pipeline::resume(&self.node.modules, &resumed, &self.view()));
            }
        }
        Next::NOTHING
    }

    fn change(&mut self, change: SessionChange) -> Next {
        let next = match &change {
            SessionChange::Presence(_) | SessionChange::Left(_) => {
                let priority = match &change {
                    SessionChange::Presence(presence) => presence.priority(),
                    _ => None,
                };
                let before = self.state.presence().and_then(Stanza::priority);
                let unchanged = before == priority;
                if before < Some(0) && priority >= Some(0) {
                    self.schedule_drain();
                } else if priority < Some(0) {
                    self.skip_drain();
                }
                match &change {
                    _ if unchanged => Next::NOTHING,
                    SessionChange::Left(word) if self.state.invisible().is_none() => {
                        Next::Wait(self.commit_leaving(word))
                    }
                    _ => Next::Wait(self.commit_priority(priority)),
                }
            }
            SessionChange::Interested { version } => match self.state.roster_sent(*version) {
                Some(since) => Next::Wait(self.missing_pushes(since)),
                None => Next::NOTHING,
            },
            SessionChange::Drain => {
                self.request_drain();
                Next::NOTHING
            }
            SessionChange::GivesReceipts if !self.state.gives_receipts() => {
                self.start_receipt_check();
                Next::NOTHING
            }
            SessionChange::Receipt(receipt) => {
                self.take_receipt(receipt);
                Next::NOTHING
            }
            SessionChange::GroupsSent(groups) => Next::Effects(self.state.groups_sent(groups.clone())),
            SessionChange::MissingPush { since } => Next::Wait(self.missing_pushes(*since)),
            SessionChange::Invisible(invisible) => return self.change_visibility(*invisible),
            SessionChange::Privacy(_)
            | SessionChange::ActiveList(_)
            | SessionChange::ReloadPrivacy
            | SessionChange::PrivacyLoaded(_)
            | SessionChange::ReloadBlocks
            | SessionChange::BlocksLoaded(_) => return self.change_privacy(change),
            SessionChange::Arrive => {
                let turn = BurstThrottle::here(&self.node.metrics.turns).next();
                Next::Wait(Box::pin(async move {
                    turn.await;
                    [SessionChange::Broadcast, SessionChange::Probe].map(Effect::Session).into()
                }))
            }
            SessionChange::Broadcast => self.broadcast_presence(),
            SessionChange::Probe => Next::Effects(self.state.probes().into_iter().collect()),
            SessionChange::Shutdown => Next::Effects(self.state.take_untold()),
            SessionChange::Close(error) => {
                drop(self.end(&EndReason::Error(error.clone())));
                Next::NOTHING
            }
            _ => Next::NOTHING,
        };
        let shows =
            matches!(change, SessionChange::Presence(_) | SessionChange::Left(_) | SessionChange::Fetches);
        self.state.apply(change);
        if shows {
            self.show();
        }
        next
    }

    /// Passes a stanza for this session through the modules, unless it has to wait for earlier stanzas of its sender.
    fn receive(&mut self, incoming: IncomingStanza) -> Effects {
        self.alone = matches!(incoming.share, OtherReceivers::Alone);
        self.queue_behind_background_jobs(incoming).map_or_else(Vec::new, |stanza| self.pass_once(stanza))
    }

    fn pass(&self, stanza: Stanza) -> Effects {
        let span = stanza_span(&stanza, Some(self.state.jid()));
        let _in_span = span.enter();
        debug!(stop = "session.actor", pass = "inbound", from = stanza.from().map(tracing::field::display));
        if self.state.rights().hides(&stanza) {
            self.node.metrics.dropped(Dropped::Filter);
            return Effects::new();
        }
        let packet = Packet::new(stanza, Pass::Inbound);
        pipeline::run(&self.node.modules, &packet, &self.view())
    }

    /// Performs effects until one has to wait. Returns a future with the remaining effects.
    fn perform_all(&mut self, effects: Effects) -> Option<BoxFuture<'static, Effects>> {
        // These effects do not belong to the client's current stanza, which may be waiting for something.
        let ack_guard = self.state.replace_ack_guard(self.job_ack_guard.clone());
        let rest = self.perform_some(effects);
        self.state.replace_ack_guard(ack_guard);
        rest
    }

    fn perform_some(&mut self, effects: Effects) -> Option<BoxFuture<'static, Effects>> {
        let (mut effects, mut followed) = (VecDeque::from(effects), 0);
        while let Some(effect) = effects.pop_front() {
            let future = match self.perform(effect, EffectOrigin::Mailbox) {
                Next::Effects(next) => {
                    followed += usize::from(!next.is_empty());
                    for effect in next.into_iter().rev() {
                        effects.push_front(effect);
                    }
                    if followed <= MAX_CHAINED_EFFECTS {
                        continue;
                    }
                    Box::pin(std::future::ready(Vec::new()))
                }
                Next::Wait(future) => future,
            };
            return Some(Box::pin(async move {
                let mut next = future.await;
                next.extend(effects);
                next
            }));
        }
        None
    }

    /// Performs effects of a delivery or an event, then calls `then`. If an effect has to wait, the mailbox waits too.
    fn perform_then(
        &mut self,
        effects: Effects,
        ctx: &mut Context<Self>,
        then: impl FnOnce(&mut Self, &mut Context<Self>) + 'static,
    ) {
        match self.perform_all(effects) {
            None => then(self, ctx),
            Some(future) => ctx.wait(future.into_actor(self).map(|effects, session, ctx| {
                session.perform_then(effects, ctx, then);
            })),
        }
    }

    /// Returns the shutdown if the session has ended. If the node has lost its lease since the session started, the session ends
    /// here: it no longer owns its address, even if the node has a lease again.
    fn over(&mut self) -> Option<Shutdown> {
        if self.shutdown.is_none() && self.node.lease.losses() != self.losses {
            drop(self.end(&EndReason::LeaseLost));
        }
        self.shutdown.clone()
    }

    /// Ends the session: closes the stream, removes the route and notifies the contacts. A second call has no effect.
    fn end(&mut self, reason: &EndReason) -> Shutdown {
        if let Some(shutdown) = &self.shutdown {
            return shutdown.clone();
        }
        self.outbox.pressure().set_ending();
        let error = match reason {
            _ if self.node.lease.losses() != self.losses => return self.cut_off(),
            EndReason::ClientGone | EndReason::Known => None,
            EndReason::Error(error) => {
                self.node.metrics.stream_error(error.condition);
                Some(error)
            }
            EndReason::LeaseLost => return self.cut_off(),
        };
        let condition = error.map(|error| error.condition.name());
        debug!(jid = %self.state.jid(), condition, "session ends");
        let recorded = self.end_record(reason);
        let mut left = std::mem::take(&mut self.unsent);
        left.extend(self.outbox.take_undelivered());
        let remaining = self.release_waiting();
        self.outbox.close(self.outbox.closing_bytes(error));
        for _ in 0..self.outbox.discard_burst() {
            self.node.metrics.dropped(Dropped::SessionGone);
        }
        let mut effects = self.state.shutdown();
        self.end_announcement(&mut effects);
        // An invisible session (XEP-0186) was recorded as logged out when it became invisible.
        let logout = self.state.invisible().is_none();
        let logout =
            logout.then(|| logouts::logout(self.state.jid(), self.node.now(), &self.state.final_presence()));
        let pressure = Arc::clone(self.outbox.pressure());
        self.show();
        let (node, jid, index) = (Arc::clone(&self.node), self.state.jid().clone(), self.state.index());
        let turn = BurstThrottle::here(&self.node.metrics.turns).next();
        let rooms = self.state.wait_for_rooms(0);
        // The route is removed before the contacts are notified, so nothing is sent to a session that seems unavailable.
        let shutdown: BoxFuture<'static, ()> = Box::pin(async move {
            if let Some(recorded) = recorded {
                recorded.await;
            }
            if let Some(rooms) = rooms {
                // A room removes an occupant without a route, and would then refuse its last messages.
                let _ = tokio::time::timeout(rooms::ORDER_TIMEOUT, rooms).await;
            }
            remaining.flush_acks(&node, &jid.to_bare()).await;
            // Wait before the address is free. Otherwise the presence of a successor could arrive before the end of this session.
            turn.await;
            logouts::unbind(&node, &jid, index, logout).await;
            if pressure.is_displaced() {
                // The successor notifies the contacts of the address.
                effects.retain(|effect| !matches!(effect, Effect::FanOut { .. }));
            }
            routing::drive(&node, effects).await;
            node.sessions.remove(index);
            remaining.notify_others(&node, &jid, &pressure);
        });
        let shutdown = shutdown.shared();
        // The shutdown continues even if no caller waits for it.
        actix_rt::spawn(shutdown.clone());
        self.shutdown = Some(shutdown.clone());
        if let Some(own) = self.node.sessions.get(index).filter(|_| self.resumption.is_detached()) {
            // There is no connection that would stop the actor.
            actix_rt::spawn(async move { own.end(EndReason::Known).await });
        }
        self.give_up_unacknowledged(left);
        self.reroute_queued();
        shutdown
    }

    /// Calls `then` as soon as the node has its lease, usually at once. Until that moment, the mailbox waits.
    fn when_serving(
        &mut self,
        ctx: &mut Context<Self>,
        then: impl FnOnce(&mut Self, &mut Context<Self>) + 'static,
    ) {
        if self.node.lease.holds() {
            return then(self, ctx);
        }
        let lease = self.node.lease.clone();
        let serving = async move { lease.serving().await };
        ctx.wait(serving.into_actor(self).map(|_, session, ctx| {
            if session.over().is_none() {
                then(session, ctx);
            }
        }));
    }

    fn view(&self) -> View<'_> {
        View { node: &self.node, session: Some(&self.state), now: self.node.now() }
    }
}
