//! Finds the receivers of a stanza: the server itself, an account, sessions on any node, a chat room, or a component.
//!
//! A message that is to be stored goes to `stored_messages.rs`, any other stanza to `deliver.rs`. A stanza waits here for earlier
//! messages of the same client if their order matters, and for receivers that do not keep up.

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tracing::debug;

use althing_base::metrics::{Delivery, Dropped};
use althing_base::rules::copies::OtherReceivers;
use althing_base::rules::delivery_rules;
use althing_base::rules::delivery_rules::{Presence, Rule};
use althing_cluster::routes::BindIndex;
use althing_cluster::task::AnswerIq;
use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_proto::stanza::{IqType, Kind, Stanza};
use althing_storage::StorageError;

use super::components::to_component;
use super::deliver::{Receiver, Slow};
use super::messages::in_flight::StorePermit;
use super::messages::stored_messages::PreparedMessage;
use super::messages::turns::{Sender, Turn};
use super::messages::{stored_messages, waiting_messages};
use super::nodes::address_queues::Congested;
use super::nodes::transit;
use super::nodes::transit::InFlightStanza;
pub use super::origin::{Brake, Origin, ServerOrigin};
use super::servers::{failures, sending};
use super::slow::Pace;
use super::{Next, bounce, deliver, new_accounts, rooms};
use crate::core::context::NodeContext;
use crate::core::effect::Effect;
use crate::core::message_entry::CopyDirection;
use crate::core::own_requests::is_answer_for_domain;
use crate::core::pipeline::{Effects, Packet, Pass, View};
use crate::core::{message_entry, pipeline};
use crate::session::state::SessionState;
use crate::session::stream_management::acknowledgements::AckGuard;

/// Routes a stanza.
pub fn route(node: &Arc<NodeContext>, stanza: Stanza, origin: Origin<'_>) -> Next {
    let attempt = RoutingAttempt { node, origin, is_first: true, excluded: None };
    attempt.route(attempt.prepare(stanza))
}

/// Routes a stanza again, because its receiver has ended. The session `excluded` counts as absent.
pub fn reroute(node: &Arc<NodeContext>, stanza: Stanza, excluded: Option<BindIndex>) -> Next {
    let attempt = RoutingAttempt { node, origin: Origin::Elsewhere, is_first: false, excluded };
    attempt.route(attempt.prepare(stanza))
}

/// One attempt to route a stanza.
struct RoutingAttempt<'a> {
    node: &'a Arc<NodeContext>,
    origin: Origin<'a>,
    /// Whether this is the first attempt. Later ones store nothing and create no carbon copies.
    is_first: bool,
    /// A session that is in the route table, but does not exist.
    excluded: Option<BindIndex>,
}

impl RoutingAttempt<'_> {
    fn route(&self, mut routable: RoutableStanza) -> Next {
        let stanza = &routable.stanza;
        let target = classify(stanza.to(), stanza.from(), &self.node.config().xmpp.domains);
        debug!(stop = "router", to = stanza.to().map(tracing::field::display));
        // Others do not wait for a source of accounts: a room, for example, would delay all its occupants.
        if matches!(self.origin, Origin::Client(_) | Origin::Server(_))
            && let Some(wait) = new_accounts::wait_for_recipient(self.node, stanza, routable.is_stored)
        {
            return wait;
        }
        if let Some(wait) = self.wait_for_earlier(&routable, &target) {
            return wait;
        }
        if let Some(wait) = self.take_turn(&mut routable) {
            return wait;
        }
        let stanza = &routable.stanza;
        if self.is_first
            && matches!(
                (stanza.kind(), &target),
                (Kind::Presence(_), Target::Account(_) | Target::Resource(_))
            )
            && stanza.from().is_some_and(|from| self.node.is_remote(from))
        {
            self.node.modules.modules().for_each(|module| module.on_remote_presence(self.node, stanza));
        }
        match target {
            Target::Server => self.for_receiver(routable.stanza, Pass::Server),
            Target::Account(account) => self.to_account(routable, account),
            Target::Resource(full) => self.to_resource(routable, &full),
            // A stream of a component's domain asks for confirmations in the name of that domain.
            Target::Remote
                if is_answer_for_domain(stanza)
                    && stanza.from().is_some_and(|from| self.node.is_remote(from)) =>
            {
                self.for_receiver(routable.stanza, Pass::Server)
            }
            Target::Remote if let Some(service) = pipeline::service(self.node, stanza) => {
                self.for_receiver(routable.stanza, service)
            }
            Target::Remote if let Some(to) = stanza.to().filter(|to| rooms::is_room(self.node, to)) => {
                self.to_room(to.to_bare(), routable)
            }
            Target::Remote => match to_component::find(self.node, stanza) {
                Some(connection) => self.to_component(routable, connection),
                None if sending::is_outbound(self.node, stanza) => self.to_server(routable),
                None => self.refuse(routable, |stanza| remote(self.node, stanza)),
            },
        }
    }

    fn to_room(&self, room: BareJid, mut routable: RoutableStanza) -> Next {
        if let Origin::Client(session) = self.origin {
            rooms::count(self.node, session.account(), &room, &routable.stanza);
        }
        // The archive of the sender stores a private message.
        let plan = match routable.is_stored.then(|| self.plan(&mut routable, None)).transpose() {
            Ok(plan) => plan,
            Err(instead) => return instead,
        };
        let (session, ack_guard) = (self.origin.session(), self.ack_guard(&routable));
        let sent = match self.origin {
            Origin::Server(server) => {
                rooms::backlog::submit(self.node, room, &routable.stanza, server.ack_guard)
            }
            _ => rooms::requests::send_stanza(self.node, room, &routable.stanza, session, ack_guard),
        };
        if let Err(error) = sent {
            return Next::Effects(routable.stanza.error(error).map(Effect::Route).into_iter().collect());
        }
        self.store_for_sender(routable, plan);
        match session.and_then(|session| session.wait_for_rooms(rooms::requests::MAX_UNHANDLED_PER_SESSION)) {
            Some(handled) => self.brake(vec![Slow::Elsewhere(Box::pin(handled))]),
            None => Next::NOTHING,
        }
    }

    fn to_component(&self, mut routable: RoutableStanza, connection: Receiver) -> Next {
        debug!(stop = "router.component", to = %connection.jid);
        // The archive of the sender stores the message.
        let plan = match routable.is_stored.then(|| self.plan(&mut routable, None)).transpose() {
            Ok(plan) => plan,
            Err(instead) => return instead,
        };
        let Ok(slow) = self.deliver(&routable.stanza, &[connection]) else {
            return Next::Effects(bounce::congested(self.node, &routable.stanza));
        };
        self.store_for_sender(routable, plan);
        self.brake(slow)
    }

    fn to_server(&self, mut routable: RoutableStanza) -> Next {
        debug!(stop = "router.server");
        let node = self.node;
        let is_archived = routable.is_stored && stored_messages::is_stored(node, &routable.stanza);
        let pair = match sending::admit(node, &routable.stanza) {
            Ok(pair) => pair,
            Err(error) => {
                routable.is_stored = is_archived;
                return self.refuse(routable, |stanza| Next::Effects(failures::refuse(node, stanza, &error)));
            }
        };
        // With a full disk, users can still enter a room and read.
        if !sending::is_durable(&routable.stanza)
            || sending::is_join(&routable.stanza) && node.storage.engine.is_full()
        {
            return match sending::send_unstored(node, &pair, &routable.stanza) {
                Ok(slow) => self.brake(slow.into_iter().collect()),
                Err(error) => Next::Effects(failures::refuse(node, &routable.stanza, &error)),
            };
        }
        let plan = match self.plan(&mut routable, None) {
            Ok(plan) if is_archived => plan,
            Ok(plan) => plan.without_archive(),
            Err(instead) => return instead,
        };
        let slow = sending::send_stored(node, &pair, plan, self.take_ack_guard(routable), self.origin);
        self.brake(slow.into_iter().collect())
    }

    /// Runs the modules for a receiver that is not a session: the server or an account.
    fn for_receiver(&self, stanza: Stanza, pass: Pass) -> Next {
        let node = self.node;
        node.metrics.delivery(Delivery::Handled);
        if matches!(stanza.kind(), Kind::Iq(IqType::Result | IqType::Error)) {
            // R11, RFC 6120 §8.2.3 rule 4: this answers a request of the server, or it is dropped.
            match node.requests.asked_elsewhere(&stanza) {
                // If the link is full, the request of the other node runs into its timeout.
                Some(asker) => {
                    drop(node.links.post(asker, &AnswerIq { xml: stanza.to_standalone().into() }.into()))
                }
                None => node.requests.answered(&stanza),
            }
            return Next::NOTHING;
        }
        let packet = Packet::new(stanza, pass);
        let view = View { node, session: self.origin.session(), now: node.now() };
        Next::Effects(pipeline::run(&node.modules, &packet, &view))
    }

    fn deliver(&self, stanza: &Stanza, receivers: &[Receiver]) -> Result<Vec<Slow>, Congested> {
        deliver::deliver_before_ack(self.node, stanza, receivers, self.server_guard(stanza))
    }

    /// The guard of a stanza from another server. That server can continue on any node as soon as it has the acknowledgement.
    fn server_guard(&self, stanza: &Stanza) -> Option<&AckGuard> {
        let Origin::Server(server) = self.origin else { return None };
        stanza.from().is_some_and(|from| self.node.is_remote(from)).then_some(server.ack_guard)
    }

    fn sessions_of(&self, account: &BareJid) -> Vec<Receiver> {
        let mut sessions = Receiver::of_account(self.node, account);
        sessions.retain(|session| Some(session.route.index) != self.excluded);
        sessions
    }

    fn to_account(&self, routable: RoutableStanza, account: BareJid) -> Next {
        // IQs are handled for the account, whether or not a session is available.
        if matches!(routable.stanza.kind(), Kind::Iq(_)) {
            return self.for_receiver(routable.stanza, Pass::Account(account));
        }
        let sessions = self.sessions_of(&account);
        let there = Presence::Account { reachable: reachable(&sessions) };
        self.apply_rule(routable, sessions, there, account)
    }

    fn to_resource(&self, routable: RoutableStanza, full: &FullJid) -> Next {
        if matches!(routable.stanza.kind(), Kind::Presence(presence) if presence.is_subscription()) {
            return self.absent(routable, full);
        }
        let (node, account, stanza) = (self.node, full.to_bare(), &routable.stanza);
        let route = node.routes.locate(full).filter(|route| Some(route.index) != self.excluded);
        let delivered = match route.map(|route| Receiver { jid: full.clone(), route }) {
            Some(receiver) if routable.is_stored => return self.store(routable, &account, &[receiver]),
            Some(receiver) => self.deliver(stanza, &[receiver]),
            // A stanza that is routed again is the first of this queue.
            None if self.is_first && !routable.is_stored && node.routing().transit.must_wait(full, None) => {
                let item = InFlightStanza::new(node, stanza.clone(), OtherReceivers::Alone);
                transit::queue_behind(node, full, item.with_ack_guard(self.server_guard(stanza)))
                    .map(Vec::from_iter)
            }
            None => return self.absent(routable, full),
        };
        match delivered {
            Ok(slow) => self.brake(slow).and(self.copies(stanza, &account, |jid, _| jid == full)),
            Err(Congested) => Next::Effects(bounce::congested(node, stanza)),
        }
    }

    fn absent(&self, routable: RoutableStanza, full: &FullJid) -> Next {
        if message_entry::copied(&routable.stanza).is_some() {
            self.node.metrics.dropped(Dropped::Rule);
            return Next::NOTHING;
        }
        let account = full.to_bare();
        let sessions = self.sessions_of(&account);
        let there = Presence::ResourceAbsent { reachable: reachable(&sessions) };
        self.apply_rule(routable, sessions, there, account)
    }

    /// Looks up the rule for the stanza and applies it.
    fn apply_rule(
        &self,
        routable: RoutableStanza,
        sessions: Vec<Receiver>,
        there: Presence,
        account: BareJid,
    ) -> Next {
        let (node, stanza) = (self.node, &routable.stanza);
        let rule = delivery_rules::rule(stanza.kind(), there);
        debug!(stop = "router.rules", ?rule);
        let is_stored = routable.is_stored;
        match rule {
            Rule::ToAccount => return self.for_receiver(routable.stanza, Pass::Account(account)),
            Rule::StoreForLater if is_stored && stored_messages::is_stored_offline(node, stanza) => {
                return self.store(routable, &account, &[]);
            }
            Rule::StoreForLater | Rule::Bounce | Rule::Ignore => {
                let copies = match rule {
                    Rule::StoreForLater => self.copies(stanza, &account, |_, _| false),
                    _ => Effects::new(),
                };
                let refusal =
                    |stanza: &Stanza| waiting_messages::no_recipient(node, stanza, &account).and(copies);
                return self.refuse(routable, refusal);
            }
            _ => {}
        }
        let receivers = select_receivers(rule, sessions).unwrap_or_default();
        if is_stored {
            return self.store(routable, &account, &receivers);
        }
        let is_receiver = |_: &FullJid, index| receivers.iter().any(|receiver| receiver.route.index == index);
        let next = match self.deliver(stanza, &receivers) {
            Ok(_) if receivers.is_empty() => waiting_messages::no_recipient(node, stanza, &account),
            Ok(slow) => self.brake(slow),
            // `receivers.rs` closes a session that has no space for presence.
            Err(Congested) if matches!(stanza.kind(), Kind::Presence(_)) => Next::NOTHING,
            Err(Congested) => return Next::Effects(bounce::congested(node, stanza)),
        };
        next.and(self.copies(stanza, &account, is_receiver))
    }

    /// The carbon copies for the sessions that do not get the message itself (XEP-0280 §7). Only the first attempt makes them.
    fn copies(
        &self,
        stanza: &Stanza,
        account: &BareJid,
        gets_it: impl Fn(&FullJid, BindIndex) -> bool,
    ) -> Effects {
        if !self.is_first || !message_entry::is_eligible(stanza, CopyDirection::Received) {
            return Effects::new();
        }
        message_entry::copies(&*self.node.routes, stanza, CopyDirection::Received, account, gets_it)
    }
}

/// The sessions of an account that a rule selects. `None` if the rule delivers to no session.
pub(super) fn select_receivers(rule: Rule, mut sessions: Vec<Receiver>) -> Option<Vec<Receiver>> {
    let least = delivery_rules::least_priority(rule, priorities(&sessions))?;
    sessions.retain(|receiver| receiver.route.priority >= Some(least));
    Some(sessions)
}

fn priorities(sessions: &[Receiver]) -> impl Iterator<Item = i8> {
    sessions.iter().filter_map(|receiver| receiver.route.priority)
}

pub(super) fn reachable(sessions: &[Receiver]) -> bool {
    delivery_rules::top_priority(priorities(sessions)).is_some()
}

fn remote(node: &Arc<NodeContext>, stanza: &Stanza) -> Next {
    debug!(stop = "router.remote");
    let domain = stanza.to().map(|to| to.domain().as_str());
    let config = node.config();
    let mut components = config.components.external.iter();
    Next::Effects(if components.any(|component| Some(component.domain.as_str()) == domain) {
        bounce::detached(node, stanza)
    } else {
        bounce::remote(node, stanza)
    })
}

/// The kind of address that a stanza is sent to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// A domain that is served here, with or without a resource.
    Server,
    /// An account of a domain that is served here.
    Account(BareJid),
    /// A resource of such an account.
    Resource(FullJid),
    /// Another server's domain, or an address in it.
    Remote,
}

/// Classifies the recipient `to` of a stanza. `domains` are the domains served here. A stanza without a recipient is for the
/// sender's own account (RFC 6120 §10.3).
#[must_use]
pub fn classify(to: Option<&Jid>, from: Option<&Jid>, domains: &[String]) -> Target {
    let Some(to) = to else {
        return match from {
            Some(from) if from.node().is_some() => Target::Account(from.to_bare()),
            _ => Target::Server,
        };
    };
    if !domains.iter().any(|domain| domain == to.domain().as_str()) {
        return Target::Remote;
    }
    match (to.node(), to.try_as_full()) {
        (None, _) => Target::Server,
        (Some(_), Ok(full)) => Target::Resource(full.clone()),
        (Some(_), Err(bare)) => Target::Account(bare.clone()),
    }
}

/// Routes a message that had to wait before it could be stored.
fn route_after_waiting(
    node: &Arc<NodeContext>,
    stanza: Stanza,
    permit: Option<StorePermit>,
    turn: Option<Turn>,
    ack_guard: Option<AckGuard>,
) -> Next {
    let attempt = RoutingAttempt { node, origin: Origin::Elsewhere, is_first: true, excluded: None };
    attempt.route(RoutableStanza { permit, turn, ack_guard, ..attempt.prepare(stanza) })
}

/// A stanza that is being routed.
struct RoutableStanza {
    stanza: Stanza,
    /// Whether the stanza is stored before it is delivered.
    is_stored: bool,
    /// The sender's turn to store the stanza.
    turn: Option<Turn>,
    /// The permit to store the stanza, if it had to wait for one.
    permit: Option<StorePermit>,
    /// Delays the acknowledgement of the stanza (XEP-0198) while it waits.
    ack_guard: Option<AckGuard>,
}

impl RoutingAttempt<'_> {
    /// Wraps a stanza for routing. After a failed attempt, a stanza is not stored.
    fn prepare(&self, stanza: Stanza) -> RoutableStanza {
        let is_for_outbox = || sending::is_outbound(self.node, &stanza) && sending::is_durable(&stanza);
        let is_stored = self.is_first && (stored_messages::is_stored(self.node, &stanza) || is_for_outbox());
        RoutableStanza { stanza, is_stored, turn: None, permit: None, ack_guard: None }
    }

    /// Holds a stanza back until earlier messages of the same client are stored (RFC 6120 §10.1). The store orders messages
    /// itself, so only other stanzas wait: for messages to the same account, or for all messages if the stanza is for the server
    /// or the client's own account, such as a query of the archive.
    fn wait_for_earlier(&self, routable: &RoutableStanza, target: &Target) -> Option<Next> {
        let session = match self.origin {
            Origin::Client(session) => Some(session),
            Origin::Server(_) => None,
            Origin::Session(_) | Origin::AfterTurn(_) | Origin::Elsewhere => return None,
        };
        let (sender, in_flight) = (routable.stanza.from()?, &self.node.routing().in_flight);
        if routable.is_stored
            && let Some(session) = session
            && let Some(ack_guard) = session.ack_guard()
        {
            let must_wait = !ack_guard.is_ready_to_commit() || in_flight.is_retrying(Some(sender));
            return must_wait.then(|| {
                let (node, losses) = (Arc::clone(self.node), self.node.lease.losses());
                Self::route_when_ready(
                    node,
                    losses,
                    routable.stanza.clone(),
                    session.index(),
                    ack_guard.clone(),
                )
            });
        }
        if !in_flight.contains(Some(sender), None) {
            return None;
        }
        let receiver = match target {
            Target::Account(account) if Some(account) == session.map(SessionState::account) => None,
            Target::Server => None,
            Target::Account(_) | Target::Resource(_) | Target::Remote => {
                routable.stanza.to().map(Jid::to_bare)
            }
        };
        let must_wait = match routable.is_stored {
            true => in_flight.is_retrying(Some(sender)),
            false => in_flight.contains(Some(sender), receiver.as_ref()),
        };
        must_wait.then(|| {
            let (node, sender, stanza) = (Arc::clone(self.node), sender.clone(), routable.stanza.clone());
            Next::Wait(Box::pin(async move {
                node.routing().in_flight.wait_until_clear(Some(&sender), receiver.as_ref()).await;
                vec![Effect::Route(stanza)]
            }))
        })
    }

    /// Gives a message that is to be stored the turn of its sender. Returns a future that routes it if it has to wait.
    fn take_turn(&self, routable: &mut RoutableStanza) -> Option<Next> {
        let stanza = &routable.stanza;
        if !routable.is_stored {
            return None;
        }
        let (sender, session) = match self.origin {
            Origin::Client(session) => (Sender::Account(stanza.from()?), Some(session.index())),
            Origin::Server(_) => (Sender::Domain(stanza.from()?), None),
            Origin::Session(_) | Origin::AfterTurn(_) | Origin::Elsewhere => return None,
        };
        // A private message in a room can only be routed by its session, to which no turn can be handed. So it needs none if
        // its session has no other message on the way. Otherwise it could ask for a turn again and again while a flood lasts.
        let is_for_room = stanza.to().is_some_and(|to| rooms::is_room(self.node, to));
        if is_for_room && !self.node.routing().in_flight.contains(stanza.from(), None) {
            return None;
        }
        let granted = match self.node.routing().turns.take(sender, stanza.to_bytes().len()) {
            Ok(turn) => {
                routable.turn = Some(turn);
                return None;
            }
            Err(granted) => granted,
        };
        let (node, stanza, ack_guard) =
            (Arc::clone(self.node), stanza.clone(), self.ack_guard(routable).cloned());
        let (brake, losses) = (self.origin.brake(), node.lease.losses());
        if is_for_room {
            return Some(Next::Wait(Box::pin(async move {
                drop(granted.await);
                node.routing().in_flight.wait_until_clear(stanza.from(), None).await;
                vec![Effect::Route(stanza)]
            })));
        }
        Some(Next::Wait(Box::pin(async move {
            // The node keeps the queue, so the turn always comes.
            let turn = granted.await.ok();
            // The store may have failed meanwhile. The message must then not overtake earlier ones of its sender.
            let is_undisturbed = node.lease.holds()
                && node.lease.losses() == losses
                && !node.routing().in_flight.is_retrying(stanza.from());
            let next = match (session, ack_guard) {
                (Some(session), Some(ack_guard))
                    if !is_undisturbed
                        || !ack_guard.is_ready_to_commit()
                        || node.sessions.get(session).is_none() =>
                {
                    drop(turn);
                    RoutingAttempt::route_when_ready(node, losses, stanza, session, ack_guard)
                }
                // The session has ended with the lease, and its address may have another owner.
                (Some(_), None) if node.lease.losses() != losses => return Effects::new(),
                (None, Some(ack_guard)) if ack_guard.is_stream_abandoned() => {
                    return vec![Effect::Route(stanza)];
                }
                _ if !is_undisturbed => return vec![Effect::Route(stanza)],
                (_, ack_guard) => {
                    let origin = Origin::AfterTurn(brake);
                    let attempt = RoutingAttempt { node: &node, origin, is_first: true, excluded: None };
                    attempt.route(RoutableStanza { turn, ack_guard, ..attempt.prepare(stanza) })
                }
            };
            next.resolve().await
        })))
    }

    /// Routes a message of the session `sender` as soon as its commit can count it as handled (XEP-0198). `losses` is how often
    /// the node had lost its lease when the message arrived.
    fn route_when_ready(
        node: Arc<NodeContext>,
        losses: u64,
        stanza: Stanza,
        sender: BindIndex,
        ack_guard: AckGuard,
    ) -> Next {
        Next::Wait(Box::pin(async move {
            let has_record = ack_guard.wait_for_record().await;
            node.routing().in_flight.wait_until_clear(stanza.from(), None).await;
            ack_guard.wait_for_earlier_stanzas().await;
            let turns = &node.routing().turns;
            let turn =
                match stanza.from().map(|from| turns.take(Sender::Account(from), stanza.to_bytes().len())) {
                    Some(Ok(turn)) => Some(turn),
                    Some(Err(granted)) => granted.await.ok(),
                    None => None,
                };
            let is_serving = node.lease.serving().await && node.lease.losses() == losses;
            if !is_serving || node.sessions.get(sender).is_none() {
                // The session has ended or moved without counting the message, so the client sends it again.
                ack_guard.never_acknowledge();
                return Effects::new();
            }
            if !has_record {
                let error = StorageError::Unavailable { why: "it has no record of the stream".to_owned() };
                return bounce::not_stored(&node, &stanza, &error);
            }
            route_after_waiting(&node, stanza, None, turn, Some(ack_guard)).resolve().await
        }))
    }

    /// Stores a message for those sessions of an account, or for the next one that connects. They receive it once it is
    /// committed. The sender is slowed down if they cannot keep up.
    fn store(&self, mut routable: RoutableStanza, account: &BareJid, receivers: &[Receiver]) -> Next {
        let pace = self.node.routing().slow.pace(account, Instant::now()).filter(|_| !receivers.is_empty());
        if pace == Some(Pace::Refuse) {
            return Next::Effects(bounce::congested(self.node, &routable.stanza));
        }
        match self.plan(&mut routable, Some(account)) {
            Ok(plan) => {
                plan.store(self.node, receivers, self.take_ack_guard(routable), self.origin);
                let here =
                    receivers.iter().filter_map(|receiver| self.node.sessions.get(receiver.route.index));
                let mut slow: Vec<_> =
                    here.filter(|own| own.pressure().is_congested()).map(Slow::Here).collect();
                if let (Some(Pace::Pause(pause)), true) = (pace, slow.is_empty()) {
                    slow.push(Slow::Elsewhere(Box::pin(sleep(pause))));
                }
                self.brake(slow)
            }
            Err(instead) => instead,
        }
    }

    /// Stores a message for its sender only. Its receiver is not an account of this server.
    fn store_for_sender(&self, routable: RoutableStanza, plan: Option<PreparedMessage>) {
        if let Some(plan) = plan {
            plan.store(self.node, &[], self.take_ack_guard(routable), self.origin);
        }
    }

    /// Refuses a stanza that has no receiver. A message is stored for its sender first (XEP-0313 §6.1.1), so the other devices
    /// get its carbon copy before that of the error.
    fn refuse(&self, mut routable: RoutableStanza, refusal: impl FnOnce(&Stanza) -> Next) -> Next {
        if !routable.is_stored {
            return refusal(&routable.stanza);
        }
        match self.plan(&mut routable, None) {
            // The commit must not count the stanza as handled: the error precedes the acknowledgement.
            Ok(plan) => plan.store(self.node, &[], None, self.origin),
            Err(instead) => return instead,
        }
        let (node, refusal) = (Arc::clone(self.node), refusal(&routable.stanza));
        let stanza = routable.stanza;
        Next::Wait(Box::pin(async move {
            let receiver = stanza.to().map(Jid::to_bare);
            node.routing().in_flight.wait_until_clear(stanza.from(), receiver.as_ref()).await;
            refusal.resolve().await
        }))
    }

    /// Prepares a message for the store. If it cannot be stored now, `Err` contains what happens instead.
    fn plan(
        &self,
        routable: &mut RoutableStanza,
        account: Option<&BareJid>,
    ) -> Result<PreparedMessage, Next> {
        let (node, stanza) = (self.node, &routable.stanza);
        let policy = stored_messages::storage_policy(node, stanza);
        if node.storage.engine.is_full()
            && stored_messages::needs_durable_commit(node, stanza, account, policy.archive)
        {
            // A message that cannot be stored is not delivered either.
            return Err(Next::Effects(bounce::storage_full(node, stanza)));
        }
        if let Some(permit) = routable.permit.take().or_else(|| node.routing().permits.free(stanza.from())) {
            return Ok(PreparedMessage::new(
                node,
                stanza,
                policy,
                account.cloned(),
                (self.ack_guard(routable), permit),
            )
            .with_turn(routable.turn.take()));
        }
        let turn = routable.turn.take();
        let (node, stanza, ack_guard) = (Arc::clone(node), stanza.clone(), self.ack_guard(routable).cloned());
        Err(Next::Wait(Box::pin(async move {
            let permit = node.routing().permits.next(stanza.from()).await;
            route_after_waiting(&node, stanza, permit, turn, ack_guard).resolve().await
        })))
    }

    /// The guard that delays the acknowledgement until the stanza is stored. A stanza that has waited gives away its own guard
    /// and not a clone: the commit records a stanza as handled only if no other guard of it exists.
    fn take_ack_guard(&self, routable: RoutableStanza) -> Option<AckGuard> {
        match self.origin {
            Origin::Client(session) | Origin::Session(session) => session.ack_guard().cloned(),
            Origin::Server(server) => Some(server.ack_guard.clone()),
            Origin::AfterTurn(_) | Origin::Elsewhere => routable.ack_guard,
        }
    }

    /// The same guard, borrowed.
    fn ack_guard<'b>(&'b self, routable: &'b RoutableStanza) -> Option<&'b AckGuard> {
        match self.origin {
            Origin::Client(session) | Origin::Session(session) => session.ack_guard(),
            Origin::Server(server) => Some(server.ack_guard),
            Origin::AfterTurn(_) | Origin::Elsewhere => routable.ack_guard.as_ref(),
        }
    }

    /// Slows down the client that has sent the stanza: the server reads its next stanza when all these receivers keep up again,
    /// or after a timeout. The lane of another server waits likewise. Stanzas of any other origin do not wait.
    fn brake(&self, slow: Vec<Slow>) -> Next {
        let brake = self.origin.brake();
        if brake == Brake::Off {
            return Next::NOTHING;
        }
        let own = |slow: &Slow| matches!(slow, Slow::Here(session) if brake == Brake::Except(session.index));
        let pauses: Vec<_> = slow.into_iter().filter(|slow| !own(slow)).map(Slow::pause).collect();
        if pauses.is_empty() {
            return Next::NOTHING;
        }
        Next::Wait(Box::pin(async move {
            join_all(pauses).await;
            Vec::new()
        }))
    }
}

#[cfg(test)]
mod address_tests {
    use super::*;

    #[test]
    fn addresses_are_told_apart() {
        let domains = ["example.net".to_owned(), "example.org".to_owned()];
        let from = Jid::new("a@example.net/x").unwrap();
        let target = |to: Option<&str>| {
            let to = to.map(|to| Jid::new(to).unwrap());
            classify(to.as_ref(), Some(&from), &domains)
        };
        let account = |jid: &str| Target::Account(BareJid::new(jid).unwrap());
        assert_eq!(target(None), account("a@example.net"));
        assert_eq!(target(Some("example.net")), Target::Server);
        assert_eq!(target(Some("example.org/echo")), Target::Server);
        assert_eq!(target(Some("b@example.org")), account("b@example.org"));
        assert_eq!(
            target(Some("b@example.org/r")),
            Target::Resource(FullJid::new("b@example.org/r").unwrap())
        );
        assert_eq!(target(Some("b@sub.example.net")), Target::Remote);
        assert_eq!(target(Some("example.com")), Target::Remote);
        let server = Jid::new("example.net").unwrap();
        assert_eq!(classify(None, Some(&server), &domains), Target::Server);
    }
}
