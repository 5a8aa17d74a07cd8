//! Sends the events of chat rooms to the client, once and in order. Missing ones are read from the store.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::FutureExt;
use minidom::Element;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{info, warn};

use althing_base::metrics::Delivery;
use althing_base::rules::copies::OtherReceivers;
use althing_base::rules::occupant_presence::OccupantPresence;
use althing_base::rules::room_events;
use althing_base::rules::room_events::{Event, Notice, Occupancy, Publication, StoredEvents};
use althing_cluster::wire;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, Stanza};
use althing_storage::{GetRoomHead, ReadRoomRows, RoomPart, StorageError};

use super::Session;
use super::effects::Stop;
use crate::core::context::NodeContext;
use crate::core::pipeline::Effects;
use crate::routing::failover;
use crate::routing::rooms::{MAX_PAUSE, delay_for, is_from_occupant, is_room, requests};
use crate::session::delivery::{IncomingStanza, Surroundings};
use crate::session::handle::{Pacing, Work};

/// How long a session tries to read missing events. After that, it leaves the room.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long a session waits for a room before it continues with other work. The room may be moving to another node.
pub(super) const ORDER_TIMEOUT: Duration = Duration::from_secs(2);
/// A message on a resumable stream waits longer by `cluster.down_ms` and this time, until another node has the room. Its commit
/// could not count it as handled before (XEP-0198), so its client might send it twice.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(8);

impl Session {
    pub(super) fn on_room_events(&mut self, publication: Arc<Publication>) {
        if !self.check_over() {
            return self.receive_room_events(publication);
        }
        let own = publication.events.iter().filter_map(|event| match event {
            Event::Direct { to, notice, .. } if to == self.state.jid() => Some(notice.stanzas()),
            _ => None,
        });
        let is_pending = |stanza: &Stanza| self.inbox_id(stanza).is_some();
        if !self.has_moved() && own.flatten().any(|shared| shared.stanza().is_some_and(is_pending)) {
            // Another session of the account takes the private message from the store.
            self.outbox.pressure().set_missed_message();
        }

        // If the session has moved, it reads the stored events itself, and asks the room whether it has entered.
        let mut answers = Publication::clone(&publication);
        answers.events.retain(|event| {
            matches!(event, Event::Direct { notice: Notice::Stanzas(_), is_stored: false, .. })
        });
        for stanza in room_events::apply(&mut None, self.state.jid(), &answers) {
            self.forward_if_moved(&stanza);
        }
    }

    /// Continues in the rooms of a resumed stream. Each room answers with its last number, which reveals missing events.
    pub(super) fn restore_rooms(&mut self, occupancies: Vec<Occupancy>) {
        self.state.restore_occupancies(occupancies);
        self.report_to_unconfirmed_rooms();
    }

    /// Reports to the rooms whose answer the session waits for. A node that fails can have replied to a request without having sent
    /// its events.
    pub(super) fn report_to_unconfirmed_rooms(&self) {
        for room in self.state.rooms(|jid| is_room(&self.node, jid)) {
            if !self.state.occupancy(&room).is_some_and(Occupancy::is_confirmed) {
                requests::report_attendance(&self.node, &room, &self.state);
            }
        }
    }

    /// Makes the client's next element wait until rooms have handled its earlier stanzas (RFC 6120 §10.1). A direct invitation,
    /// for example, must not overtake the request that opens the room.
    pub(super) fn wait_behind_rooms(&mut self, work: &Work) -> ControlFlow<Stop> {
        let Some(next) = work.elements.front() else { return Continue(()) };
        let Some(handled) = self.state.wait_for_rooms(0) else {
            self.room_deadline = None;
            return Continue(());
        };
        let to = || next.attr("to").and_then(|to| Jid::new(to).ok());
        if !next.has_ns(ns::CLIENT) || to().is_some_and(|to| is_room(&self.node, &to)) {
            return Continue(());
        }

        let mut deadline = *self.room_deadline.get_or_insert_with(|| Instant::now() + ORDER_TIMEOUT);
        if next.name() == "message" && self.lifecycle.ticket.is_some() {
            deadline += Duration::from_millis(self.node.config().cluster.down_ms) + TAKEOVER_TIMEOUT;
        }
        if Instant::now() >= deadline {
            return Continue(());
        }
        Break(Stop::Wait(FutureExt::map(timeout_at(deadline, handled), |_| Effects::new()).boxed()))
    }

    /// Pauses if the client's next element would exceed its rate in a room. The element is not counted for XEP-0198 meanwhile, so
    /// the session can move immediately.
    pub(super) fn pace_for_room(&self, work: &mut Work) -> ControlFlow<Stop> {
        let Some(next) = work.elements.front() else { return Continue(()) };
        let Some(pause) = self.room_delay(next) else { return Continue(()) };

        // The client's acknowledgements are behind the stanzas that wait.
        self.outbox.restart_timeout();
        // The pauses can add up to minutes, so the connection keeps reading.
        if work.pacing != Pacing::Off && self.outbox.is_open() {
            work.pacing = Pacing::Held;
        }
        Break(Stop::Wait(FutureExt::map(sleep(pause.min(MAX_PAUSE)), |()| Effects::new()).boxed()))
    }

    /// How long an element for a room has to wait to stay within the client's rate there.
    fn room_delay(&self, element: &Element) -> Option<Duration> {
        // Most stanzas are for accounts, and need not be parsed twice.
        let to = element.attr("to")?;
        let (_, domain) = to.split('/').next()?.split_once('@')?;
        if self.node.serves(domain) || self.node.config().rooms.messages_per_minute == 0 {
            return None;
        }

        // An invalid stanza is rejected when it has its turn.
        let room = Jid::new(to).ok().filter(|to| is_room(&self.node, to))?.to_bare();
        let stanza = Stanza::received(element.clone(), self.state.jid()).ok()?;
        delay_for(&self.node, self.state.account(), &room, &stanza)
    }

    fn receive_room_events(&mut self, publication: Arc<Publication>) {
        let behind = self.state.occupancy(&publication.room).filter(|state| state.is_behind(&publication));
        let Some(position) = behind.map(|state| state.position) else {
            return self.send_room_events(Vec::new(), &publication);
        };

        self.node.metrics.rooms.catch_ups.inc();
        let missed = read_missed(Arc::clone(&self.node), publication.room.clone(), position);
        self.wait(missed, move |session, missed| {
            session.when_serving(move |session| {
                if !session.check_over() {
                    let earlier = session.apply_missed(missed, &publication);
                    session.send_room_events(earlier, &publication);
                }
            });
        });
    }

    /// Applies the stored events before `next`, or leaves the room if they are not available. Returns the stanzas for the client.
    fn apply_missed(&mut self, missed: Option<Vec<StoredEvents>>, next: &Publication) -> Vec<Stanza> {
        let room = &next.room;
        let Some(missed) = missed else {
            info!(
                jid = %self.state.jid(), from = %room,
                "removing a session from a room: it has missed too many events"
            );
            let presence = self.state.abandon_room(room);
            requests::report_attendance(&self.node, room, &self.state);
            return presence.into_iter().collect();
        };
        let earlier = missed.into_iter().take_while(|stored| stored.number <= next.previous);
        earlier.flat_map(|stored| self.state.apply_room_events(&stored.repeated(room))).collect()
    }

    /// Sends `stanzas` to the client, and then those of the publication.
    fn send_room_events(&mut self, mut stanzas: Vec<Stanza>, publication: &Publication) {
        let mut is_burst = !stanzas.is_empty();
        stanzas.extend(self.state.apply_room_events(publication));
        for event in &publication.events {
            match event {
                Event::Direct { to, notice, is_stored } if to == self.state.jid() => match notice {
                    Notice::Check => requests::report_attendance(&self.node, &publication.room, &self.state),
                    _ => is_burst |= !is_stored,
                },
                _ => {}
            }
        }

        if is_burst {
            let others = stanzas.iter().filter(|stanza| !OccupantPresence::is_of_other(stanza));
            self.outbox.allow_burst(others.map(|stanza| stanza.to_bytes().len()).sum());
        }
        self.node.metrics.deliveries(Delivery::Delivered, stanzas.len() as u64);

        let incoming = |stanza| IncomingStanza { stanza, share: OtherReceivers::Broadcast };
        if !self.outbox.is_open() {
            // One publication can have more private messages than fit into the outbox.
            let mut added = 0;
            stanzas.retain(|stanza| {
                let is_held = self.outbox.is_crowded_after(added) && self.hold_back_private_message(stanza);
                added += if is_held { 0 } else { stanza.to_bytes().len() };
                !is_held
            });
        }

        let effects = stanzas.into_iter().flat_map(|stanza| self.receive(incoming(stanza))).collect();
        self.perform_in_order(effects);
    }

    /// Keeps a private message out of the crowded outbox of a client that has no connection, as any other chat message: it stays
    /// in the store, or its sender gets an error. Returns `false` for other stanzas.
    fn hold_back_private_message(&mut self, stanza: &Stanza) -> bool {
        let is_private = matches!(
            stanza.kind(),
            Kind::Message(MessageType::Chat | MessageType::Normal | MessageType::Headline)
        );
        if !is_private || !is_from_occupant(&self.node, stanza) {
            return false;
        }
        if self.inbox_id(stanza).is_some() && self.around().takes_pending() {
            self.push_if_allowed(stanza);
            self.delivery.require_pass();
            self.leave_in_store(stanza.clone());
        } else {
            self.congested(&IncomingStanza { stanza: stanza.clone(), share: OtherReceivers::Alone });
        }
        true
    }

    /// Keeps the requests of occupants out of a crowded outbox, since every visitor of a room could otherwise
    /// end the session (XEP-0045 §14.6). Returns the stanza for the client.
    pub(super) fn limit_occupant_traffic(&mut self, incoming: IncomingStanza) -> Option<IncomingStanza> {
        let is_request = matches!(incoming.stanza.kind(), Kind::Iq(IqType::Get | IqType::Set));
        if is_request && self.outbox.is_crowded() && is_from_occupant(&self.node, &incoming.stanza) {
            self.congested(&incoming);
            return None;
        }
        Some(incoming)
    }
}

/// Reads the events after `position`. `None` if some have expired, or if the store does not answer.
async fn read_missed(node: Arc<NodeContext>, room: BareJid, position: u64) -> Option<Vec<StoredEvents>> {
    let read = || async {
        let rows = node.storage.list(ReadRoomRows::new(&room, RoomPart::EventsAfter(position))).await?;
        // After the rows, because they can expire while they are read.
        let head = node.storage.ask(GetRoomHead { room: room.clone() }).await?;
        Ok::<_, StorageError>(head.is_some_and(|head| head.expired_events <= position).then_some(rows))
    };

    let attempts = async {
        loop {
            match read().await {
                Ok(rows) => {
                    let events: Result<_, _> = rows?.iter().map(|row| wire::decode(&row.value)).collect();
                    return events
                        .inspect_err(|error| {
                            warn!(jid = %room, %error, "corrupt room events: the session leaves the room")
                        })
                        .ok();
                }
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    };

    tokio::select! {
        missed = attempts => missed,
        () = failover::timed_out(&node, CATCH_UP_TIMEOUT) => None,
        () = node.lease.lost() => None,
    }
}
