//! Finds the receivers of a stanza: the server itself, an account, sessions on any node, a chat room, or a component.
//!
//! A message that is to be stored goes to `stored_messages.rs`, any other stanza to `deliver.rs`. It has passed `admission.rs`
//! before, so nothing delays it here. Only its sender waits afterwards, for receivers that do not keep up.

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tracing::debug;

use althing_base::metrics::{Delivery, Dropped};
use althing_base::rules::copies::OtherReceivers;
use althing_base::rules::delivery_rules::{self, Rule};
use althing_base::rules::queues::address_queues::Congested;
use althing_cluster::routes::BindIndex;
use althing_cluster::task::AnswerIq;
use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_proto::pubsub::notified_node;
use althing_proto::stanza::{IqType, Kind, Stanza};

use super::admission::{self, Admitted, Delay};
use super::components::to_component;
use super::deliver::{Receiver, Slow};
use super::messages::stored_messages::PreparedMessage;
use super::messages::{stored_messages, waiting_messages};
use super::nodes::transit;
use super::nodes::transit::InFlightStanza;
pub use super::origin::{Brake, Origin, ServerOrigin};
use super::servers::{failures, sending};
use super::slow::Pace;
use super::{Next, bounce, deliver, isolation, rooms};
use crate::core::context::NodeContext;
use crate::core::effect::Effect;
use crate::core::message_entry::CopyDirection;
use crate::core::own_requests::is_answer_for_domain;
use crate::core::pipeline::{Effects, Packet, Pass, View};
use crate::core::{message_entry, pipeline};
use crate::session::state::sent_messages::SharedSentMessages;
use crate::session::stream::acknowledgements::AckGuard;

/// Routes a stanza as soon as it is admitted.
pub fn route(node: &Arc<NodeContext>, stanza: Stanza, origin: Origin<'_>) -> Next {
    if stanza.to().is_some_and(|to| isolation::stops(node, &stanza, to)) {
        // The error crosses the same boundary, so it skips the check.
        let error = isolation::bounce(node, &stanza, origin);
        return error.map_or(Next::NOTHING, |error| admit_and_route(node, error, Origin::Elsewhere));
    }
    admit_and_route(node, stanza, origin)
}

fn admit_and_route(node: &Arc<NodeContext>, stanza: Stanza, origin: Origin<'_>) -> Next {
    let admitted = match admission::admit(node, stanza, origin) {
        Ok(admitted) => return RoutingAttempt::first(node, origin).route(admitted),
        Err(Delay::Retry(wait)) => return wait,
        Err(Delay::Permit(admitted)) => admitted,
    };
    let brake = matches!(origin, Origin::Client(_) | Origin::Server(_)).then(|| origin.brake());
    let sent_messages = origin.session().map(|session| Arc::clone(&session.sent_messages));
    let node = Arc::clone(node);
    Next::Wait(Box::pin(async move {
        let next = admitted.await.map_or_else(Next::Effects, |admitted| {
            let attempt = RoutingAttempt::first(&node, brake.map_or(Origin::Elsewhere, Origin::AfterTurn));
            RoutingAttempt { sent_messages: sent_messages.as_ref(), ..attempt }.route(admitted)
        });
        next.resolve().await
    }))
}

/// Routes a stanza again, because its receiver has ended. The session `excluded` counts as absent.
pub(crate) fn reroute(node: &Arc<NodeContext>, stanza: Stanza, excluded: Option<BindIndex>) -> Next {
    let attempt =
        RoutingAttempt { node, origin: Origin::Elsewhere, is_first: false, excluded, sent_messages: None };
    attempt.route(Admitted { stanza, permit: None, ack_guard: None })
}

/// One attempt to route a stanza.
struct RoutingAttempt<'a> {
    node: &'a Arc<NodeContext>,
    origin: Origin<'a>,
    /// Whether this is the first attempt. Later ones store nothing and create no carbon copies.
    is_first: bool,
    /// A session that is in the route table, but does not exist.
    excluded: Option<BindIndex>,
    /// The earlier messages of the session that has caused the stanza.
    sent_messages: Option<&'a SharedSentMessages>,
}

impl<'a> RoutingAttempt<'a> {
    fn first(node: &'a Arc<NodeContext>, origin: Origin<'a>) -> Self {
        let sent_messages = origin.session().map(|session| &session.sent_messages);
        RoutingAttempt { node, origin, is_first: true, excluded: None, sent_messages }
    }

    fn route(&self, routable: Admitted) -> Next {
        let stanza = &routable.stanza;
        let target = classify(stanza.to(), stanza.from(), &self.node.config().xmpp.domains);
        debug!(stop = "router", to = stanza.to().map(tracing::field::display));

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
            Target::Remote => {
                if let Some(service) = pipeline::service(self.node, stanza) {
                    return self.for_receiver(routable.stanza, service);
                }
                if let Some(to) = stanza.to().filter(|to| rooms::is_room(self.node, to)) {
                    return self.to_room(to.to_bare(), routable);
                }
                match to_component::find(self.node, stanza) {
                    Some(connection) => self.to_component(routable, connection),
                    None if sending::is_outbound(self.node, stanza) => self.to_server(routable),
                    None => self.refuse(routable, |stanza| remote(self.node, stanza)),
                }
            }
        }
    }

    fn to_room(&self, room: BareJid, mut routable: Admitted) -> Next {
        if let Origin::Client(session) = self.origin {
            rooms::count(self.node, session.account(), &room, &routable.stanza);
        }

        // The archive of the sender stores a private message.
        let plan = match self.plan(&mut routable, None) {
            Ok(plan) => plan,
            Err(refusal) => return refusal,
        };

        let session = self.origin.session();
        let ack_guard = self.ack_guard(&routable);
        let sent = match self.origin {
            Origin::Server(server) => {
                rooms::backlog::submit(self.node, room, &routable.stanza, server.ack_guard)
            }
            _ => rooms::requests::send_stanza(self.node, room, &routable.stanza, session, ack_guard),
        };
        if let Err(error) = sent {
            return Next::Effects(routable.stanza.error(error).map(Effect::Route).into_iter().collect());
        }

        self.submit(routable, plan, &[]);
        match session.and_then(|session| session.wait_for_rooms(rooms::requests::MAX_UNHANDLED_PER_SESSION)) {
            Some(handled) => self.brake(vec![Slow::Elsewhere(Box::pin(handled))]),
            None => Next::NOTHING,
        }
    }

    fn to_component(&self, mut routable: Admitted, connection: Receiver) -> Next {
        debug!(stop = "router.component", to = %connection.jid);
        // The archive of the sender stores the message.
        let plan = match self.plan(&mut routable, None) {
            Ok(plan) => plan,
            Err(instead) => return instead,
        };
        let Ok(slow) = self.deliver(&routable.stanza, &[connection]) else {
            return Next::Effects(bounce::congested(self.node, &routable.stanza));
        };
        self.submit(routable, plan, &[]);
        self.brake(slow)
    }

    fn to_server(&self, mut routable: Admitted) -> Next {
        debug!(stop = "router.server");
        let node = self.node;
        let pair = match sending::admit(node, &routable.stanza) {
            Ok(pair) => pair,
            Err(error) => {
                routable.permit.take_if(|permit| !permit.policy.archive);
                return self.refuse(routable, |stanza| Next::Effects(failures::refuse(node, stanza, &error)));
            }
        };

        // With a full disk, users can still enter a room and read.
        if !sending::is_durable(&routable.stanza)
            || sending::is_join(&routable.stanza) && node.storage.engine.is_full()
        {
            routable.permit = None;
        }

        let plan = match self.plan(&mut routable, None) {
            Ok(Some(plan)) => plan,
            Err(refusal) => return refusal,
            Ok(None) => {
                return match sending::send_unstored(node, &pair, &routable.stanza) {
                    Ok(slow) => self.brake(slow.into_iter().collect()),
                    Err(error) => Next::Effects(failures::refuse(node, &routable.stanza, &error)),
                };
            }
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
                Some(asker) => drop(
                    node.links.send_to_peer(asker, &AnswerIq { xml: stanza.to_standalone().into() }.into()),
                ),
                None => node.requests.answered(&stanza),
            }
            return Next::NOTHING;
        }
        let packet = Packet::new(stanza, pass);
        let view = View { node, session: self.origin.session(), now: node.now() };
        Next::Effects(pipeline::run(&node.modules, &packet, &view))
    }

    fn deliver(&self, stanza: &Stanza, receivers: &[Receiver]) -> Result<Vec<Slow>, Congested> {
        deliver::deliver(self.node, stanza, receivers, self.server_guard(stanza))
    }

    /// The guard of a stanza from another server. That server can continue on any node as soon as it has the acknowledgement.
    fn server_guard(&self, stanza: &Stanza) -> Option<&AckGuard> {
        let Origin::Server(server) = self.origin else { return None };
        stanza.from().is_some_and(|from| self.node.is_remote(from)).then_some(server.ack_guard)
    }

    fn to_account(&self, routable: Admitted, account: BareJid) -> Next {
        // IQs are handled for the account, whether or not a session is available.
        if matches!(routable.stanza.kind(), Kind::Iq(_)) {
            return self.for_receiver(routable.stanza, Pass::Account(account));
        }
        self.apply_rule(routable, account)
    }

    fn to_resource(&self, routable: Admitted, full: &FullJid) -> Next {
        if matches!(routable.stanza.kind(), Kind::Presence(presence) if presence.is_subscription()) {
            return self.absent(routable, full);
        }

        let node = self.node;
        let account = full.to_bare();
        let stanza = &routable.stanza;
        let route = node.routes.locate(full).filter(|route| Some(route.index) != self.excluded);
        let delivered = match route.map(|route| Receiver { jid: full.clone(), route }) {
            Some(receiver) if routable.permit.is_some() => {
                return self.store(routable, &account, &[receiver]);
            }
            Some(receiver) => self.deliver(stanza, &[receiver]),
            // A stanza that is routed again is the first of this queue.
            None if self.is_first
                && routable.permit.is_none()
                && node.routing().transit.must_wait(full, None) =>
            {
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

    fn absent(&self, mut routable: Admitted, full: &FullJid) -> Next {
        if message_entry::copied(&routable.stanza).is_some() {
            self.node.metrics.dropped(Dropped::Rule);
            return Next::NOTHING;
        }
        // The subscribed resource has ended since pubsub chose it. An error would reach nobody, and the event would be lost.
        if self.is_kept_notification(&routable) {
            routable.stanza = routable.stanza.with_to(full.to_bare());
        }
        self.apply_rule(routable, full.to_bare())
    }

    /// Whether the stanza is a notification of this server's pubsub that waits for a subscriber who is offline.
    fn is_kept_notification(&self, Admitted { stanza, permit, .. }: &Admitted) -> bool {
        permit.as_ref().is_some_and(|permit| permit.policy.is_pending)
            && stanza.from().is_some_and(|from| self.node.is_pubsub_service(from))
            && notified_node(stanza).is_some()
    }

    /// Looks up the rule for the stanza and applies it.
    fn apply_rule(&self, routable: Admitted, account: BareJid) -> Next {
        let node = self.node;
        let stanza = &routable.stanza;
        let mut sessions = Receiver::of_account(node, &account);
        sessions.retain(|session| Some(session.route.index) != self.excluded);
        let rule = waiting_messages::rule_for(stanza, reachable(&sessions));
        debug!(stop = "router.rules", ?rule);

        match rule {
            Rule::ToAccount => return self.for_receiver(routable.stanza, Pass::Account(account)),
            Rule::StoreForLater
                if routable.permit.as_ref().is_some_and(|permit| permit.policy.is_pending) =>
            {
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
        if routable.permit.is_some() {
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

    /// Stores a message for those sessions of an account, or for the next one that connects. They receive it once it is
    /// committed. The sender is slowed down if they cannot keep up.
    fn store(&self, mut routable: Admitted, account: &BareJid, receivers: &[Receiver]) -> Next {
        let pace = self.node.routing().slow.pace(account, Instant::now()).filter(|_| !receivers.is_empty());
        if pace == Some(Pace::Refuse) {
            return Next::Effects(bounce::congested(self.node, &routable.stanza));
        }

        match self.plan(&mut routable, Some(account)) {
            Ok(plan) => self.submit(routable, plan, receivers),
            Err(refusal) => return refusal,
        }

        let here = receivers.iter().filter_map(|receiver| self.node.sessions.get(receiver.route.index));
        let mut slow: Vec<_> =
            here.filter(|session| session.pressure().is_congested()).map(Slow::Here).collect();
        if slow.is_empty()
            && let Some(Pace::Pause(pause)) = pace
        {
            slow.push(Slow::Elsewhere(Box::pin(sleep(pause))));
        }
        self.brake(slow)
    }

    /// Submits the prepared message, if any, to the store.
    fn submit(&self, routable: Admitted, plan: Option<PreparedMessage>, receivers: &[Receiver]) {
        if let Some(plan) = plan {
            plan.store(self.node, receivers, self.take_ack_guard(routable), self.origin);
        }
    }

    /// Refuses a stanza that has no receiver. A message is stored for its sender first (XEP-0313 §6.1.1), so the other devices
    /// get its carbon copy before that of the error.
    fn refuse(&self, mut routable: Admitted, refusal: impl FnOnce(&Stanza) -> Next) -> Next {
        match self.plan(&mut routable, None) {
            // The commit must not count the stanza as handled: the error precedes the acknowledgement.
            Ok(Some(plan)) => plan.store(self.node, &[], None, self.origin),
            Ok(None) => return refusal(&routable.stanza),
            Err(instead) => return instead,
        }
        let node = Arc::clone(self.node);
        let refusal = refusal(&routable.stanza);
        let stanza = routable.stanza;
        Next::Wait(Box::pin(async move {
            let receiver = stanza.to().map(Jid::to_bare);
            node.routing().in_flight.wait_until_clear(stanza.from(), receiver.as_ref()).await;
            refusal.resolve().await
        }))
    }

    /// Prepares a stanza for the store if it has a permit. `Err` is its refusal.
    fn plan(
        &self,
        routable: &mut Admitted,
        account: Option<&BareJid>,
    ) -> Result<Option<PreparedMessage>, Next> {
        let Some(permit) = routable.permit.take() else { return Ok(None) };
        let node = self.node;
        let stanza = &routable.stanza;
        if node.storage.engine.is_full()
            && stored_messages::needs_durable_commit(node, stanza, account, permit.policy.archive)
        {
            // A message that cannot be stored is not delivered either.
            return Err(Next::Effects(bounce::storage_full(node, stanza)));
        }
        let ack_guard = self.ack_guard(routable);
        let mut message = permit.prepare(node, stanza, account.cloned(), ack_guard);
        if let Some(sent_messages) = self.sent_messages {
            message.record_in_session(node, sent_messages, ack_guard);
        }
        Ok(Some(message))
    }

    /// The guard that delays the acknowledgement until the stanza is stored. A stanza that has waited gives away its own guard
    /// and not a clone: the commit records a stanza as handled only if no other guard of it exists.
    fn take_ack_guard(&self, routable: Admitted) -> Option<AckGuard> {
        routable.ack_guard.or_else(|| self.origin.ack_guard().cloned())
    }

    /// The same guard, borrowed.
    fn ack_guard<'b>(&'b self, routable: &'b Admitted) -> Option<&'b AckGuard> {
        routable.ack_guard.as_ref().or(self.origin.ack_guard())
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
