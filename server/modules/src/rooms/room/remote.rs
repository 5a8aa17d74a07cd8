//! PURE: occupants on other servers: how many a room takes, what they cost a step, and how it finds those that are gone (§18.1.2).
//!
//! Silence proves little, because a server keeps the session of a sleeping phone without an answer. An error of the client's own
//! server does. So the room pings idle clients to cause such errors, and waits much longer for an answer than streams can be resumed.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use althing_base::rules::room_events::Event;
use althing_engine::routing::rooms::rates::{Cost, Rates, Traffic};
use althing_engine::routing::servers::sending;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::muc::Status;
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, PresenceType, Stanza, StanzaCondition, StanzaError};
use althing_proto::time::Timestamp;
use althing_proto::xml::Element;

use super::forwarding::DELIVERY_ERRORS;
use super::occupants::{Cause, Occupant, Review};
use super::{Handled, Incoming, Room, limit_size, require};

/// Maximum size of one event in the outboxes, in bytes. The stanzas of a larger one are routed after the commit.
pub(crate) const MAX_OUTBOX_EVENT_BYTES: usize = 256 << 10;
/// A step takes no further request when it writes this many rows or bytes to outboxes.
const STEP_OUTBOX_ROWS: usize = 512;
const STEP_OUTBOX_BYTES: usize = 1 << 20;
/// The same for stanzas to components. They have to fit into the free half of a component's queue.
const STEP_COMPONENT_STANZAS: usize = 1_024;
/// Maximum size of the copies of one message in all outboxes, in bytes.
const MAX_COPIES_BYTES: usize = 4 << 20;
/// Maximum size of a message for a remote occupant, in bytes. With the room's additions, it is still sent to other servers.
pub(super) const MAX_FEDERATED_BYTES: usize = sending::MAX_STANZA_BYTES - (16 << 10);
/// Maximum size of the addresses of all remote clients of a room, in bytes. Each commit contains them.
const MAX_ADDRESSES_BYTES: usize = 256 << 10;
/// A client counts towards `rooms.remote_clients_per_domain` once for each of this many bytes of its address.
const ADDRESS_UNIT_BYTES: usize = 128;
/// The beginning of the id of a ping.
const PING_ID: &str = "room-ping-";

/// The clients of other servers in a room.
#[derive(Default)]
pub(super) struct RemoteClients {
    by_domain: BTreeMap<String, BTreeSet<Jid>>,
    address_bytes: usize,
    /// The other clients without a session.
    of_components: BTreeSet<Jid>,
    /// Only in memory: after a takeover, the times begin again.
    activity: HashMap<Jid, Activity>,
}

/// The room's record of the activity of a remote client.
struct Activity {
    /// When it has sent its last stanza.
    seen: Timestamp,
    /// When it was pinged last, if that was after `seen`.
    pinged: Option<Timestamp>,
    /// When its server could first not be reached, if that was after `seen`.
    failed: Option<Timestamp>,
}

impl Activity {
    fn at(now: Timestamp) -> Self {
        Activity { seen: now, pinged: None, failed: None }
    }
}

/// The rows that a step writes to outboxes, and its stanzas for components.
#[derive(Default)]
pub(super) struct OutboxLoad {
    rows: usize,
    bytes: usize,
    component_stanzas: usize,
}

impl OutboxLoad {
    pub(super) fn is_full(&self) -> bool {
        self.rows >= STEP_OUTBOX_ROWS
            || self.bytes >= STEP_OUTBOX_BYTES
            || self.component_stanzas >= STEP_COMPONENT_STANZAS
    }

    /// Whether even the current request has to leave further events to the next step.
    pub(super) fn is_overfull(&self) -> bool {
        self.rows >= 2 * STEP_OUTBOX_ROWS || self.bytes >= 2 * STEP_OUTBOX_BYTES
    }
}

fn units(client: &Jid) -> usize {
    client.as_str().len().div_ceil(ADDRESS_UNIT_BYTES)
}

impl Room {
    pub(super) fn is_remote(&self, jid: &Jid) -> bool {
        let config = &self.facts.config;
        config.federation.enabled && !config.is_own_domain(jid.domain().as_str())
    }

    pub(super) fn add_remote_clients(&mut self, occupant: &Occupant) {
        for device in occupant.devices.iter().filter(|device| device.session.is_none()) {
            let client = &device.jid;
            let domain = device.jid.domain().as_str();
            if !self.is_remote(client) {
                self.remote.of_components.insert(client.clone());
            } else if self.remote.by_domain.entry(domain.to_owned()).or_default().insert(client.clone()) {
                self.remote.address_bytes += client.as_str().len();
            }
        }
    }

    pub(super) fn take_remote_clients(&mut self, occupant: &Occupant) {
        for client in occupant.clients() {
            let domain = client.domain().as_str();
            self.remote.of_components.remove(client);
            let Some(clients) = self.remote.by_domain.get_mut(domain) else { continue };
            if clients.remove(client) {
                self.remote.address_bytes -= client.as_str().len();
            }
            if clients.is_empty() {
                self.remote.by_domain.remove(domain);
            }
        }
    }

    /// One client of each other server that has users in the room, sorted by domain.
    pub(crate) fn client_of_each_remote_domain(&self) -> impl Iterator<Item = &Jid> {
        self.remote.by_domain.values().filter_map(BTreeSet::first)
    }

    /// Adds an event to the load of the step.
    pub(super) fn count_outbox_load(&mut self, event: &Event) {
        self.draft.outbox_load.component_stanzas += match event {
            Event::Broadcast { .. } => self.remote.of_components.len(),
            Event::Direct { to, notice, .. } if self.remote.of_components.contains(to) => {
                notice.stanzas().len()
            }
            Event::Direct { .. } => 0,
        };
        let (rows, bytes) = match event {
            Event::Broadcast { .. } => {
                let domains = self.remote.by_domain.len();
                (domains, domains * event.bytes() + self.remote.address_bytes)
            }
            Event::Direct { to, .. } if !self.is_remote(to) => return,
            // An oversized event ends the step, so that no later one overtakes it.
            Event::Direct { .. } if event.bytes() > MAX_OUTBOX_EVENT_BYTES => (STEP_OUTBOX_ROWS, 0),
            Event::Direct { to, notice, .. } => {
                let rows = notice.stanzas().len();
                (rows, event.bytes() + rows * to.as_str().len())
            }
        };
        self.draft.outbox_load.rows += rows;
        self.draft.outbox_load.bytes += bytes;
    }

    /// Refuses a message whose copies for all other servers would hold the store for long, or would not reach them.
    pub(super) fn limit_copies(&self, incoming: &Incoming<'_>) -> Handled {
        let Some(share) = MAX_COPIES_BYTES.checked_div(self.remote.by_domain.len()) else { return Ok(()) };
        let limit = share.min(MAX_FEDERATED_BYTES);
        limit_size("a message in a room with users of this many servers", incoming.bytes, limit)
    }

    /// Refuses a further client of another server if the room or the node has enough of them.
    pub(super) fn check_remote_capacity(&self, client: &Jid) -> Handled {
        if !self.is_remote(client) {
            return Ok(());
        }
        let limits = &self.facts.config.rooms;
        let condition = StanzaCondition::ResourceConstraint;
        let has_capacity = !self.facts.is_node_half_full || !self.occupants.is_empty();
        require(has_capacity, condition, "the server has too many rooms in use (half of rooms.per_node)")?;
        let others = self.remote.by_domain.get(client.domain().as_str());
        let used: usize = others.into_iter().flatten().map(units).sum();
        let has_capacity = used + units(client) <= limits.remote_clients_per_domain;
        require(
            has_capacity,
            condition,
            "the room has too many users from your server (rooms.remote_clients_per_domain)",
        )?;
        let has_capacity = (others.is_some() || self.remote.by_domain.len() < limits.remote_domains)
            && self.remote.address_bytes + client.as_str().len() <= MAX_ADDRESSES_BYTES;
        require(
            has_capacity,
            condition,
            "the room has too many users from other servers (rooms.remote_domains)",
        )
    }

    /// Limits the stanzas of another server that no rate of an occupant covers: those of users outside the room, whose names cost
    /// the server nothing, and requests and errors of occupants. They share the rate of one user's requests.
    pub(super) fn limit_remote_rate(&mut self, incoming: &Incoming<'_>) -> Handled {
        let Incoming { stanza, sender, bytes, .. } = incoming;
        if sender.session.is_some() || incoming.is_repeated || !self.is_remote(&sender.jid) {
            return Ok(());
        }

        let is_occupant = self.nicks.contains_key(&sender.jid);
        let is_limited = match stanza.kind() {
            Kind::Iq(IqType::Get | IqType::Set) => !is_occupant || incoming.nick().is_none(),
            // The room passes the errors of an occupant on, unless they remove it.
            Kind::Message(MessageType::Error) => {
                is_occupant && !stanza.error_condition().is_some_and(|it| DELIVERY_ERRORS.contains(&it))
            }
            Kind::Message(_) => !is_occupant,
            kind => !is_occupant && kind == Kind::Presence(PresenceType::Available),
        };

        let mut cost = Cost::of(stanza, *bytes);
        cost.traffic = Traffic::Requests;
        let payer =
            if is_occupant { sender.user.clone() } else { BareJid::from_parts(None, sender.jid.domain()) };
        let admit = if is_occupant { Rates::admit_paced } else { Rates::admit };
        if !is_limited || admit(&mut self.rates, payer, cost, &self.facts.config.rooms, self.facts.uptime) {
            return Ok(());
        }
        let text = "this room is receiving too many stanzas from your server: try again later";
        Err(StanzaError::new(StanzaCondition::ResourceConstraint, text))
    }

    /// Records what a stanza of a remote occupant says about its presence. Returns whether nothing else is to be done with it.
    pub(super) fn observe_remote(&mut self, incoming: &Incoming<'_>) -> bool {
        let stanza = incoming.stanza;
        let client = &incoming.sender.jid;
        if incoming.sender.session.is_some() || !self.is_remote(client) {
            return false;
        }
        if !self.nicks.contains_key(client) {
            self.remote.activity.remove(client);
            return false;
        }

        let is_pong = matches!(stanza.kind(), Kind::Iq(IqType::Result | IqType::Error))
            && incoming.nick().is_none()
            && stanza.id().is_some_and(|id| id.starts_with(PING_ID));
        let now = self.facts.now;
        match stanza.error_condition() {
            // This server has given up a stanza. A message is given up only after minutes, and the client has missed it for good.
            Some(StanzaCondition::RemoteServerNotFound | StanzaCondition::RemoteServerTimeout)
                if !matches!(stanza.kind(), Kind::Message(_)) =>
            {
                let activity = self.remote.activity.entry(client.clone()).or_insert(Activity::at(now));
                let failing = now.since(*activity.failed.get_or_insert(now));
                if failing >= Duration::from_secs(self.facts.config.federation.lost_after_s) {
                    self.reviews.push_back(Review::Ended(client.clone()));
                }
                return is_pong || matches!(stanza.kind(), Kind::Presence(_));
            }
            // The session has ended, or its client knows no pings (XEP-0199 §4.4). Only the former causes an error for a message.
            Some(StanzaCondition::ServiceUnavailable) if is_pong => {
                let probe = self.own_message(MessageType::Groupchat, [Element::bare("no-store", ns::HINTS)]);
                self.draft.routed.push(probe.with_to(client.clone()));
            }
            Some(condition) if is_pong && DELIVERY_ERRORS.contains(&condition) => {
                self.reviews.push_back(Review::Ended(client.clone()));
            }
            _ => {}
        }

        self.remote.activity.insert(client.clone(), Activity::at(now));
        is_pong
    }

    /// Pings the remote clients that are idle, and removes those that stay silent or whose server is not permitted any more.
    pub(crate) fn check_remote_clients(&mut self) {
        let config = &self.facts.config;
        let now = self.facts.now;
        let interval = Duration::from_secs(config.rooms.remote_ping_s);
        let answer_timeout = Duration::from_secs(config.rooms.remote_timeout_s.max(config.limits.resume_s));
        let lost_after = Duration::from_secs(config.federation.lost_after_s);
        let is_federated = config.settings_of(self.jid.domain().as_str()).federation;

        self.remote.activity.retain(|client, _| self.nicks.contains_key(client));
        for (domain, clients) in &self.remote.by_domain {
            if !is_federated || !config.federation.permits(domain) {
                self.reviews.push_back(Review::Domain(domain.clone()));
                continue;
            }
            for client in clients {
                let activity = self.remote.activity.entry(client.clone()).or_insert(Activity::at(now));
                let is_due = match (activity.pinged, activity.failed) {
                    (Some(pinged), Some(_)) => now.since(pinged) >= lost_after,
                    (None, Some(failed)) => now.since(failed) >= lost_after,
                    // The pause doubles, since the pings fill the queue of a sleeping phone.
                    (Some(pinged), None) => now.since(pinged) >= pinged.since(activity.seen),
                    (None, None) => now.since(activity.seen) >= interval,
                };
                if activity.pinged.is_some() && now.since(activity.seen) >= interval + answer_timeout {
                    self.reviews.push_back(Review::Ended(client.clone()));
                } else if is_due {
                    activity.pinged = Some(now);
                    self.draft.routed.push(ping(&self.jid, client, now));
                }
            }
        }
    }

    /// Removes all users of another server, before the next request.
    pub(crate) fn remove_domain(&mut self, domain: &str) {
        if self.remote.by_domain.contains_key(domain) && !self.is_removing(domain) {
            self.reviews.push_front(Review::Domain(domain.to_owned()));
        }
    }

    /// Whether [`remove_domain`](Self::remove_domain) is not yet complete.
    pub(crate) fn is_removing(&self, domain: &str) -> bool {
        self.reviews.iter().any(|review| matches!(review, Review::Domain(other) if other == domain))
    }

    /// Removes one client of a domain, since all may not fit into the step.
    pub(super) fn review_domain(&mut self, domain: String) {
        let Some(client) = self.remote.by_domain.get(&domain).and_then(BTreeSet::first).cloned() else {
            return;
        };
        self.remove_client(&client, &Cause::default().with(Status::Failure));
        self.reviews.push_front(Review::Domain(domain));
    }
}

/// XEP-0199 §4.4.
fn ping(room: &BareJid, client: &Jid, now: Timestamp) -> Stanza {
    let id = format!("{PING_ID}{}", now.as_millis());
    let ping = Element::bare("ping", ns::PING);
    Stanza::iq(IqType::Get, &id, Some(room.clone().into()), Some(client.clone()), ping)
}
