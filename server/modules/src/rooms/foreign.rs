//! PURE: applies the events of a room for its occupants without a session here: users of other servers and of components.

use std::collections::{BTreeMap, HashMap};

use althing_base::rules::room_events::{Event, Notice, Publication};
use althing_base::rules::shared_stanza::SharedStanza;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::stream::server::Pair;
use althing_storage::{RoomCopies, RoomCopy};

use super::room::{MAX_OUTBOX_EVENT_BYTES, Room};

/// The foreign clients in a room by domain, each with whether it is a moderator.
#[derive(Default)]
pub(super) struct ForeignOccupants(BTreeMap<String, BTreeMap<Jid, bool>>);

/// A stanza for clients of one domain.
pub(super) struct Delivery {
    pub(super) stanza: SharedStanza,
    /// Never empty.
    pub(super) to: Vec<Jid>,
    /// Whether it tells the client that it has left the room.
    is_last: bool,
    /// Whether it belongs to an event that is too large for a commit.
    pub(super) is_oversized: bool,
}

impl ForeignOccupants {
    pub(super) fn new(room: &Room, is_foreign: impl Fn(&Jid) -> bool) -> Self {
        let mut occupants = ForeignOccupants::default();
        for (jid, state) in room.occupancies().filter(|(jid, _)| is_foreign(jid)) {
            occupants.insert(jid, state.identity.is_moderator);
        }
        occupants
    }

    fn insert(&mut self, jid: &Jid, is_moderator: bool) {
        self.0.entry(jid.domain().as_str().to_owned()).or_default().insert(jid.clone(), is_moderator);
    }

    fn remove(&mut self, jid: &Jid) {
        let domain = jid.domain().as_str();
        if self.0.get_mut(domain).is_some_and(|clients| clients.remove(jid).is_some() && clients.is_empty()) {
            self.0.remove(domain);
        }
    }

    /// The stanzas of new events, in order.
    pub(super) fn apply(
        &mut self,
        publication: &Publication,
        is_foreign: impl Fn(&Jid) -> bool,
    ) -> Vec<Delivery> {
        let mut deliveries = Vec::new();
        for event in &publication.events {
            match event {
                Event::Broadcast { stanza, for_moderators, except } => {
                    for clients in self.0.values() {
                        let (moderators, others): (Vec<_>, Vec<_>) = clients
                            .iter()
                            .filter(|(jid, _)| !except.contains(*jid))
                            .partition(|(_, is_moderator)| **is_moderator && for_moderators.is_some());
                        for (stanza, to) in [(for_moderators.as_ref(), moderators), (Some(stanza), others)] {
                            if to.is_empty() {
                                continue;
                            }
                            let Some(stanza) = stanza.cloned() else { continue };
                            let to = to.into_iter().map(|(jid, _)| jid.clone()).collect();
                            deliveries.push(Delivery { stanza, to, is_last: false, is_oversized: false });
                        }
                    }
                }
                Event::Direct { to, notice, .. } if is_foreign(to) => {
                    let is_oversized = event.bytes() > MAX_OUTBOX_EVENT_BYTES;
                    if !self.apply_notice(to, notice) {
                        continue;
                    }
                    deliveries.extend(notice.stanzas().iter().map(|stanza| Delivery {
                        stanza: stanza.clone(),
                        to: vec![to.clone()],
                        is_last: matches!(notice, Notice::Left(_)),
                        is_oversized,
                    }));
                }
                Event::Direct { .. } => {}
            }
        }
        deliveries
    }

    /// Returns whether the client gets the stanzas of the notice.
    fn apply_notice(&mut self, to: &Jid, notice: &Notice) -> bool {
        let is_present = self.0.get(to.domain().as_str()).is_some_and(|clients| clients.contains_key(to));
        match notice {
            Notice::Stanzas(_) => {}
            // The first notice was committed with the entry, unless it was too large.
            Notice::Entered { is_repeated: true, stanzas, .. } if is_present => {
                return stanzas.iter().map(|it| it.xml().len()).sum::<usize>() > MAX_OUTBOX_EVENT_BYTES;
            }
            Notice::Entered { identity, .. } => self.insert(to, identity.is_moderator),
            Notice::Updated(identity, _) if is_present => self.insert(to, identity.is_moderator),
            Notice::Left(_) if is_present => self.remove(to),
            _ => return false,
        }
        true
    }
}

/// The deliveries of a step in the form of [`CommitRoomAndSend`](althing_storage::CommitRoomAndSend).
#[derive(Default)]
pub(super) struct Outbound {
    pub(super) stanzas: Vec<bytes::Bytes>,
    pub(super) outboxes: Vec<RoomCopies>,
}

impl Outbound {
    pub(super) fn new(room: &BareJid, deliveries: &[Delivery]) -> Self {
        let mut outbound = Outbound::default();
        // The copies of a stanza share its buffer.
        let mut stanza_at = HashMap::new();
        let mut outbox_at = HashMap::new();
        let mut receiver_at = HashMap::new();

        for delivery in deliveries {
            let Some(domain) = delivery.to.first().map(|first| first.domain()) else { continue };
            let xml = delivery.stanza.xml();
            let stanza = *stanza_at.entry(xml.as_ptr()).or_insert_with(|| {
                outbound.stanzas.push(xml.clone());
                outbound.stanzas.len() - 1
            });
            let at = *outbox_at.entry(domain.as_str()).or_insert_with(|| {
                let pair = Pair::new(room.domain().to_owned(), domain.to_owned());
                outbound.outboxes.push(RoomCopies { pair, receivers: Vec::new(), rows: Vec::new() });
                outbound.outboxes.len() - 1
            });

            let outbox = &mut outbound.outboxes[at];
            let mut copy = RoomCopy { stanza, to: Vec::new(), is_last: delivery.is_last };
            for jid in &delivery.to {
                let index = *receiver_at.entry(jid).or_insert_with(|| {
                    outbox.receivers.push(jid.clone());
                    outbox.receivers.len() - 1
                });
                match copy.to.last_mut() {
                    Some(range) if range.end == index => range.end += 1,
                    _ => copy.to.push(index..index + 1),
                }
            }
            outbox.rows.push(copy);
        }
        outbound
    }
}
