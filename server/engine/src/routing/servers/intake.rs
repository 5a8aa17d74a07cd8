//! Routes the stanzas of one stream from another server or from a component.
//!
//! Such a stream carries many conversations. A stanza that has to wait delays only the later ones of its sender to its receiver,
//! which form a *lane*. A lane exists only while a stanza waits. Each stanza has an [`AckGuard`], so the stream counts it as handled
//! when its effects are committed, or its receiver's session has it.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasher;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use althing_base::metrics::Dropped;
use althing_base::runtime::wait;
use althing_cluster::lease::LeaseState;
use althing_proto::jid::Jid;
use althing_proto::stanza::{IqType, Kind, Stanza};
use althing_proto::stream::management::Count;

use super::strangers::StrangerFilter;
use super::{refusals, room_pace};
use crate::core::background::Job;
use crate::core::context::NodeContext;
use crate::core::effect::{Effect, Later};
use crate::core::pipeline::Effects;
use crate::core::screening::Screening;
use crate::routing::components::privileges::{self, RepeatedCopies};
use crate::routing::filters::{self, Entrance};
use crate::routing::router::{Origin, ServerOrigin};
use crate::routing::{MAX_CHAIN, Next, admission, failover, from_peer, perform};
use crate::session::stream::acknowledgements::{AckGuard, ReceivedStanzas};

/// With this many bytes of stanzas in its lanes, a stream is not read.
const MAX_LANE_BYTES: usize = 4 << 20;

/// Most background jobs for the requests of one stream. Further requests wait in their lanes, and not in the queue of a module,
/// where those of local users would wait behind them.
const MAX_REQUEST_JOBS: usize = 64;

/// A stanza that has waited for this long no longer waits for a slow receiver. Acknowledgements are cumulative, so one account
/// would otherwise set the pace for its whole stream.
const MAX_BACKPRESSURE_DELAY: Duration = Duration::from_secs(1);

/// The stanzas of one stream that are not handled yet. It must stay on the arbiter of its connection.
pub struct Intake(Rc<Shared>);

struct Shared {
    node: Arc<NodeContext>,
    /// How often the node had lost its lease when the stream began.
    losses: u64,
    /// The limits for strangers. `None` for a component, which is trusted.
    stranger_filter: Option<StrangerFilter>,
    received: Arc<ReceivedStanzas>,
    /// For each lane, the stanzas behind the one that is being routed.
    lanes: RefCell<HashMap<u64, VecDeque<Routing>>>,
    lane_bytes: Cell<usize>,
    /// Notified when `lane_bytes` has fallen.
    progress: Notify,
    /// One permit for each background job of a request, and for each subscription stanza of a component.
    request_jobs: Arc<Semaphore>,
    repeated_copies: RefCell<RepeatedCopies>,
}

/// A stanza with the effects that remain to be performed for it.
struct Routing {
    stanza: Stanza,
    ack_guard: AckGuard,
    since: Instant,
    is_started: bool,
    /// Whether the stanza has passed the limits for strangers.
    is_admitted: bool,
    /// Whether the modules have seen the stanza.
    is_prepared: bool,
    /// The verdict of the operator's filters, until it is performed.
    screening: Screening,
    /// Whether the filters have yet to see the stanza, because it arrived during a failover.
    is_held: bool,
    effects: VecDeque<Effect>,
    performed: usize,
}

impl Intake {
    /// The intake for a stream from another server.
    pub fn of_server(node: &Arc<NodeContext>) -> Self {
        Intake::new(node, Some(StrangerFilter::default()))
    }

    /// The intake for a component. It is not slowed down by receivers, and the limits for strangers do not apply.
    pub fn of_component(node: &Arc<NodeContext>) -> Self {
        Intake::new(node, None)
    }

    fn new(node: &Arc<NodeContext>, stranger_filter: Option<StrangerFilter>) -> Self {
        Intake(Rc::new(Shared {
            node: Arc::clone(node),
            losses: node.lease.losses(),
            stranger_filter,
            received: ReceivedStanzas::new(Count(0), Arc::default()),
            lanes: RefCell::default(),
            lane_bytes: Cell::new(0),
            progress: Notify::new(),
            request_jobs: Arc::new(Semaphore::new(MAX_REQUEST_JOBS)),
            repeated_copies: RefCell::default(),
        }))
    }

    /// The count of the stanzas. A stanza that is not submitted is counted with [`ReceivedStanzas::begin`].
    pub fn received(&self) -> &Arc<ReceivedStanzas> {
        &self.0.received
    }

    /// Routes a stanza whose addresses are checked, now or after the earlier ones of its lane.
    pub fn submit(&self, stanza: Stanza) {
        let shared = &self.0;
        let node = &self.0.node;
        if shared.stranger_filter.is_none() && shared.repeated_copies.borrow_mut().record(&stanza) {
            return node.metrics.dropped(Dropped::Rule);
        }

        let stanza = match (&shared.stranger_filter, stanza.from()) {
            // A component may name itself.
            (None, Some(from)) => {
                let sender = from.clone();
                stanza.without_forgeries(|named| {
                    named != sender.domain().as_str() && node.config().is_own_domain(named)
                })
            }
            _ => stanza.without_forgeries(|named| node.config().is_own_domain(named)),
        };

        let lane = lane_of(node, &stanza);
        let ack_guard = shared.received.begin();
        let since = Instant::now();
        let is_held = admission::is_held(node, &stanza);
        let mut routing = Routing {
            screening: if is_held { Screening::PASS } else { filters::screen(node, &stanza, Entrance::Peer) },
            is_held,
            stanza,
            ack_guard,
            since,
            is_started: false,
            is_admitted: false,
            is_prepared: false,
            effects: VecDeque::new(),
            performed: 0,
        };

        if let Some(queue) = shared.lanes.borrow_mut().get_mut(&lane) {
            shared.lane_bytes.set(shared.lane_bytes.get() + routing.bytes());
            return queue.push_back(routing);
        }

        let Some(waiting) = shared.advance(&mut routing) else { return };
        shared.lane_bytes.set(shared.lane_bytes.get() + routing.bytes());
        shared.lanes.borrow_mut().insert(lane, VecDeque::new());
        actix_rt::spawn(Rc::clone(shared).empty_lane(lane, routing, waiting));
    }

    /// Whether more of the stream may be read.
    pub fn has_capacity(&self) -> bool {
        self.0.lane_bytes.get() < MAX_LANE_BYTES && self.0.received.has_capacity()
    }

    /// Waits until more of the stream may be read.
    pub async fn wait_for_capacity(&self) {
        self.0.received.room().await;
        wait::until(&self.0.progress, || self.0.lane_bytes.get() < MAX_LANE_BYTES).await;
    }
}

impl Shared {
    async fn empty_lane(self: Rc<Self>, lane: u64, mut routing: Routing, first: BoxFuture<'static, Effects>) {
        let mut waiting = Some(first);
        loop {
            while let Some(future) = waiting {
                routing.prepend(future.await);
                waiting = self.advance(&mut routing);
            }
            self.lane_bytes.set(self.lane_bytes.get() - routing.bytes());
            self.progress.notify_waiters();
            let next = self.lanes.borrow_mut().get_mut(&lane).and_then(VecDeque::pop_front);
            let Some(next) = next else { break };
            routing = next;
            waiting = self.advance(&mut routing);
        }
        self.lanes.borrow_mut().remove(&lane);
    }

    /// Performs effects until one has to wait. Returns its future, or `None` when the stanza needs nothing more.
    fn advance(&self, routing: &mut Routing) -> Option<BoxFuture<'static, Effects>> {
        let node = &self.node;
        while !routing.is_started || !routing.effects.is_empty() {
            let holds_lease = node.lease.holds();
            let is_lost =
                node.lease.losses() != self.losses || !holds_lease && node.lease.state() == LeaseState::Lost;
            if is_lost || self.received.is_abandoned() {
                // The peer sends the stanza again, on another stream.
                routing.ack_guard.clone().never_acknowledge();
                return None;
            }
            if !holds_lease {
                let node = Arc::clone(node);
                return Some(Box::pin(async move {
                    node.lease.serving().await;
                    Effects::new()
                }));
            }

            routing.performed += 1;
            let next = match routing.effects.pop_front() {
                None => self.start(routing),
                Some(_) if routing.performed > MAX_CHAIN => {
                    node.metrics.dropped(Dropped::Loop);
                    Next::NOTHING
                }
                Some(effect) => self.perform(effect, routing),
            };
            match next {
                Next::Effects(effects) => routing.prepend(effects),
                Next::Wait(future) => return Some(future),
            }
        }
        None
    }

    /// Waits for the end of a failover. An abandoned stream frees its stanzas immediately.
    fn hold(&self, may_bounce: bool) -> BoxFuture<'static, Effects> {
        let ended = failover::ended(&self.node, may_bounce);
        let received = Arc::clone(&self.received);
        Box::pin(async move {
            tokio::select! {
                effects = ended => effects,
                () = received.abandoned() => Effects::new(),
            }
        })
    }

    fn start(&self, routing: &mut Routing) -> Next {
        if admission::is_held(&self.node, &routing.stanza) {
            let may_bounce = !self.received.is_repeatable();
            if may_bounce && let Some(error) = failover::bounce_if_giving_up(&self.node, &routing.stanza) {
                routing.is_started = true;
                return Next::Effects(error);
            }
            return Next::Wait(self.hold(may_bounce));
        }

        if routing.is_held {
            routing.screening = filters::screen(&self.node, &routing.stanza, Entrance::Peer);
        }
        routing.is_started = true;
        let stanza = routing.stanza.clone();
        self.node.record_call(&stanza);

        let is_request = matches!(stanza.kind(), Kind::Iq(IqType::Get | IqType::Set));
        let is_for_domain =
            |to: &Jid| to.node().is_none() && self.node.config().is_own_domain(to.domain().as_str());
        let received = &self.received;
        let number = routing.ack_guard.number();
        if is_request && stanza.to().is_some_and(is_for_domain) && received.handled().next() != number {
            // Peers without XEP-0198 take the answer to a ping as the confirmation of all earlier stanzas.
            let received = Arc::clone(received);
            let node = Arc::clone(&self.node);
            // A component would reconnect without a response.
            let is_keepalive = self.stranger_filter.is_none() && failover::is_ping(stanza.element());
            return Next::Wait(Box::pin(async move {
                tokio::select! {
                    () = failover::begun(&node), if is_keepalive => {}
                    () = received.handled_before(number) => {}
                    () = node.lease.lost() => {}
                }
                vec![Effect::Route(stanza)]
            }));
        }

        match &self.stranger_filter {
            Some(_) if refusals::may_refuse_own_message(&self.node, &stanza) => {
                let node = Arc::clone(&self.node);
                let ack_guard = routing.ack_guard.clone();
                Next::Wait(Box::pin(refusals::receive(node, stanza, ack_guard)))
            }
            Some(stranger_filter) => stranger_filter.check(&self.node, stanza),
            // A gateway sends all contacts of a user at once. The events of so many roster changes would overflow a mailbox.
            None if matches!(stanza.kind(), Kind::Presence(kind) if kind.is_subscription()) => {
                let permit = Arc::clone(&self.request_jobs).acquire_owned();
                Next::Wait(Box::pin(permit.map(|permit| {
                    let release = Later(Box::pin(async move {
                        drop(permit);
                        Effects::new()
                    }));
                    vec![Effect::Route(stanza), Effect::Later(release)]
                })))
            }
            None => Next::Effects(vec![Effect::Route(stanza)]),
        }
    }

    fn perform(&self, effect: Effect, routing: &mut Routing) -> Next {
        match effect {
            // The stanza itself, also after it has waited, and not an answer to it.
            Effect::Route(stanza) if stanza.from() == routing.stanza.from() => {
                routing.is_admitted = true;
                if let Some(verdict) = routing.screening.pending() {
                    return Next::Wait(verdict.map(|()| vec![Effect::Route(stanza)]).boxed());
                }
                let is_paced = room_pace::is_paced(&self.node, &stanza);
                if is_paced && let Some(pause) = room_pace::pause_before(&self.node, &stanza, routing.since) {
                    return Next::Wait(pause.map(|()| vec![Effect::Route(stanza)]).boxed());
                }

                let screening = std::mem::replace(&mut routing.screening, Screening::PASS);
                let stanza = match filters::enforce(&self.node, stanza, screening) {
                    Ok(stanza) => stanza,
                    Err(error) => return Next::Effects(error.map(Effect::Route).into_iter().collect()),
                };
                if !std::mem::replace(&mut routing.is_prepared, true)
                    && let Some(preparation) = self.prepare(&stanza)
                {
                    return Next::Wait(preparation.map(|()| vec![Effect::Route(stanza)]).boxed());
                }

                let is_braked = !is_paced
                    && self.stranger_filter.is_some()
                    && routing.since.elapsed() < MAX_BACKPRESSURE_DELAY;
                let origin = ServerOrigin { ack_guard: &routing.ack_guard, is_braked };
                from_peer(&self.node, stanza, Origin::Server(origin))
            }

            // The lane does not wait for the commit. Strangers above their limit cause none.
            Effect::Route(answer)
                if routing.is_admitted && refusals::is_refusal(&self.node, &routing.stanza, &answer) =>
            {
                let node = Arc::clone(&self.node);
                let message = routing.stanza.clone();
                let ack_guard = routing.ack_guard.clone();
                actix_rt::spawn(async move {
                    refusals::refuse(&node, &message, vec![Effect::Route(answer)], Some(&ack_guard)).await;
                });
                Next::NOTHING
            }

            // Other jobs may wait for an answer on this very stream, so they must not delay it.
            Effect::Background(job)
                if matches!(routing.stanza.kind(), Kind::Iq(IqType::Get | IqType::Set)) =>
            {
                self.submit_request(job, routing)
            }
            effect => perform(&self.node, effect),
        }
    }

    /// The work that modules do before a message is routed, if any.
    fn prepare(&self, stanza: &Stanza) -> Option<BoxFuture<'static, ()>> {
        let Kind::Message(_) = stanza.kind() else { return None };
        let modules = self.node.modules.modules();
        let work: Vec<_> =
            modules.filter_map(|module| module.before_peer_message(&self.node, stanza)).collect();
        if work.is_empty() {
            return None;
        }
        let node = Arc::clone(&self.node);
        let from = stanza.from().cloned();
        let to = stanza.to().map(Jid::to_bare);
        Some(Box::pin(async move {
            node.routing().in_flight.wait_until_clear(from.as_ref(), to.as_ref()).await;
            for future in work {
                future.await;
            }
        }))
    }

    /// Submits the job of a request as soon as the stream has fewer than [`MAX_REQUEST_JOBS`].
    fn submit_request(&self, mut job: Job, routing: &Routing) -> Next {
        job.permit = job.permit.or_else(|| Arc::clone(&self.request_jobs).try_acquire_owned().ok());
        if job.permit.is_none() {
            let permit = Arc::clone(&self.request_jobs).acquire_owned();
            return Next::Wait(Box::pin(async move {
                // The semaphore is never closed.
                job.permit = permit.await.ok();
                vec![Effect::Background(job)]
            }));
        }
        if routing.stanza.kind() == Kind::Iq(IqType::Set) {
            // A change is committed before it is acknowledged.
            let ack_guard = routing.ack_guard.clone();
            job.future = Box::pin(job.future.inspect(move |_| drop(ack_guard)));
        }
        perform(&self.node, Effect::Background(job))
    }
}

impl Routing {
    fn prepend(&mut self, effects: Effects) {
        effects.into_iter().rev().for_each(|effect| self.effects.push_front(effect));
    }

    fn bytes(&self) -> usize {
        self.stanza.to_bytes().len()
    }
}

/// The lane of a stanza: a hash of the bare addresses, so that the stanzas of a room stay in order too. Answers to requests of
/// this server have a lane of their own, because an earlier stanza may be waiting for them. A message in a user's name
/// (XEP-0356 §5) has the lane of its receiver's messages to the user, so that both sides of a conversation stay in order.
fn lane_of(node: &NodeContext, stanza: &Stanza) -> u64 {
    let is_answer = matches!(stanza.kind(), Kind::Iq(IqType::Result | IqType::Error))
        && stanza.to().is_some_and(Jid::is_bare);
    let conversation = privileges::conversation(stanza);
    let addresses = conversation.as_ref().map_or([stanza.from(), stanza.to()], |it| it.each_ref().map(Some));
    let [from, to] = addresses.map(|jid| jid.map(|jid| (jid.node(), jid.domain())));
    node.seen_keys.hash_one((from, to, is_answer))
}
