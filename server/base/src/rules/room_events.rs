//! PURE: the events that a chat room publishes, and what they mean for one session.
//!
//! A room commits the events of each step under the next number, and then publishes them. A session remembers the last number
//! that it has applied. So it ignores events that a new node of the room publishes again, and notices those that it has missed.
//!
//! Nodes of different releases exchange these types. Their fields never change, and new cases are added at the end.

use serde::{Deserialize, Serialize};

use althing_cluster::routes::BindIndex;
use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_proto::muc;
use althing_proto::stanza::Stanza;
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;

use super::shared_stanza::SharedStanza;

/// The events of one step of a room, on their way to the sessions of a node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Publication {
    /// The room.
    pub room: BareJid,
    /// The number under which the events are stored. If none is stored, it equals `previous`.
    pub number: u64,
    /// The number of the stored events before these.
    pub previous: u64,
    /// Each occupant must have applied this number before. Later events up to `previous` were for single sessions, and the others
    /// were not notified of them: otherwise each join would cost a large room as much as a message.
    pub required: u64,
    /// Whether the events may have been published before.
    pub is_repeated: bool,
    /// The events, in order.
    pub events: Vec<Event>,
}

impl Publication {
    /// Tells all occupants of `room` the number of its last events.
    pub fn position(room: &BareJid, number: u64) -> Self {
        Publication {
            room: room.clone(),
            number,
            previous: number,
            required: number,
            is_repeated: true,
            events: Vec::new(),
        }
    }

    /// Whether all occupants are notified.
    pub fn is_for_all(&self) -> bool {
        self.is_repeated || self.events.iter().any(|event| event.receiver().is_none())
    }
}

/// The events of one step in the store.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StoredEvents {
    /// Their number.
    pub number: u64,
    /// The time of the step.
    pub stamp: Timestamp,
    /// The events that are [stored](Event::is_stored).
    pub events: Vec<Event>,
    /// The messages of the step that their clients may send again, each with the session that has sent it.
    pub fingerprints: Vec<(StanzaId, BindIndex)>,
}

impl StoredEvents {
    /// The events, to be published or applied again.
    pub fn repeated(self, room: &BareJid) -> Publication {
        let number = self.number;
        let previous = self.number.saturating_sub(1);
        let events = self.events;
        Publication { room: room.clone(), number, previous, required: previous, is_repeated: true, events }
    }
}

/// An event in a room.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Event {
    /// A stanza for all occupants.
    Broadcast {
        /// The stanza.
        stanza: SharedStanza,
        /// Replaces it for moderators, who see real addresses (XEP-0045 §7.2.4).
        for_moderators: Option<SharedStanza>,
        /// The sessions that get their own form of it.
        except: Vec<Jid>,
    },
    /// An event for one session.
    Direct {
        /// Its address.
        to: Jid,
        /// The event.
        notice: Notice,
        /// Large answers are not stored. If they are lost, the session's node repeats its request.
        is_stored: bool,
    },
}

impl Event {
    /// The only receiver; `None` for a broadcast.
    pub fn receiver(&self) -> Option<&Jid> {
        match self {
            Event::Broadcast { .. } => None,
            Event::Direct { to, .. } => Some(to),
        }
    }

    /// Whether the event is committed before it is published.
    pub fn is_stored(&self) -> bool {
        !matches!(self, Event::Direct { is_stored: false, .. })
    }

    /// The size of its stanzas in bytes.
    pub fn bytes(&self) -> usize {
        let size = |stanza: &SharedStanza| stanza.xml().len();
        match self {
            Event::Broadcast { stanza, for_moderators, .. } => {
                size(stanza) + for_moderators.as_ref().map_or(0, size)
            }
            Event::Direct { notice, .. } => notice.stanzas().iter().map(size).sum(),
        }
    }
}

/// An event for one session.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Notice {
    /// Stanzas for its client, which need not be an occupant.
    Stanzas(Vec<SharedStanza>),
    /// The session has entered the room.
    Entered {
        /// Its bind index, if it is a client of this server.
        session: Option<BindIndex>,
        /// Its place in the room.
        identity: OccupantIdentity,
        /// The occupants, the history and the subject.
        stanzas: Vec<SharedStanza>,
        /// Whether this only replaces an earlier notice that may be lost.
        is_repeated: bool,
    },
    /// The nickname, role or presence of the session has changed, as this presence says.
    Updated(OccupantIdentity, SharedStanza),
    /// The session has left the room, as this presence says.
    Left(SharedStanza),
    /// The room asks for the [`Attendance`] of the session.
    Check,
    /// The answer to [`Attendance::Joined`]: the room sends its events to the session's node from now on.
    Confirmed,
    /// The answer to [`Attendance::Joined`] if the session is no occupant.
    Unknown,
}

impl Notice {
    /// The stanzas for the client.
    pub fn stanzas(&self) -> &[SharedStanza] {
        match self {
            Notice::Stanzas(stanzas) | Notice::Entered { stanzas, .. } => stanzas,
            Notice::Updated(_, presence) | Notice::Left(presence) => std::slice::from_ref(presence),
            Notice::Check | Notice::Confirmed | Notice::Unknown => &[],
        }
    }
}

/// The place of a session in a room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OccupantIdentity {
    /// The address of the room with the nickname.
    pub address: FullJid,
    /// Whether the occupant is a moderator.
    pub is_moderator: bool,
}

/// Whether a session is in a room, according to the session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Attendance {
    /// It has entered the room.
    Joined,
    /// It waits for the answer to its request to enter.
    Joining,
    /// It is not in the room.
    Absent,
}

/// The state of a session in a room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Occupancy {
    /// Its place in the room.
    pub identity: OccupantIdentity,
    /// The number of the last events that it has applied.
    pub position: u64,
    /// Whether the room knows the session's node. After a resumption it does not, so any event may have gone to the old node.
    #[serde(skip)]
    is_confirmed: bool,
}

impl Occupancy {
    /// A session that has applied the events up to `position`.
    pub fn new(identity: OccupantIdentity, position: u64) -> Self {
        Occupancy { identity, position, is_confirmed: true }
    }

    /// The same state for a session that was resumed.
    pub fn moved(self) -> Self {
        Occupancy { is_confirmed: false, ..self }
    }

    /// Whether the room sends its events to the session's node.
    pub fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    /// Whether the session has to read earlier events from the store before it applies `publication`.
    pub fn is_behind(&self, publication: &Publication) -> bool {
        self.position < if self.is_confirmed { publication.required } else { publication.previous }
    }
}

/// Applies a publication to the state of the session `jid` in the room. Returns the stanzas for its client.
pub fn apply(state: &mut Option<Occupancy>, jid: &Jid, publication: &Publication) -> Vec<Stanza> {
    let is_new = state.as_ref().map_or(!publication.is_repeated, |state| publication.number > state.position);
    let mut stanzas = Vec::with_capacity(publication.events.len());
    for event in publication.events.iter().filter(|event| is_new || !event.is_stored()) {
        match event {
            Event::Broadcast { stanza, for_moderators, except } => {
                if let Some(state) = state.as_ref()
                    && !except.contains(jid)
                {
                    let variant = match for_moderators {
                        Some(variant) if state.identity.is_moderator => variant,
                        _ => stanza,
                    };
                    stanzas.extend(variant.copy_for(jid));
                }
            }
            Event::Direct { to, notice, .. } if to == jid => {
                match (notice, state.as_mut()) {
                    (Notice::Stanzas(_) | Notice::Check, _) => {}
                    (Notice::Entered { identity, .. }, None) => {
                        *state = Some(Occupancy::new(identity.clone(), publication.number));
                    }
                    (Notice::Entered { is_repeated: true, .. }, Some(_)) | (_, None) => continue,
                    (Notice::Entered { identity, .. } | Notice::Updated(identity, _), Some(state)) => {
                        state.identity = identity.clone();
                    }
                    (Notice::Confirmed, Some(state)) => state.is_confirmed = true,
                    (Notice::Left(_), Some(_)) => *state = None,
                    (Notice::Unknown, Some(known)) => {
                        stanzas.push(muc::not_in_room(&known.identity.address).with_to(jid.clone()));
                        *state = None;
                    }
                }
                stanzas.extend(notice.stanzas().iter().filter_map(|stanza| stanza.copy_for(jid)));
            }
            Event::Direct { .. } => {}
        }
    }

    if let Some(state) = state {
        state.position = state.position.max(publication.number);
    }
    stanzas
}
