//! PURE: an event, and the record that is remembered of it.

use std::hash::{Hash, Hasher};
use std::net::IpAddr;

use althing_base::metrics::Dropped;
use althing_proto::jid::Jid;
use althing_proto::stanza::{IqType, Kind, MessageType, PresenceType, Stanza};
use althing_proto::time::Timestamp;

use super::reasons::{Reason, Topic};
use super::stanzas::is_routine;

/// Peers choose these texts, so longer ones are cut.
const MAX_BARE_JID_BYTES: usize = 160;
const MAX_RESOURCE_BYTES: usize = 64;
const MAX_ID_BYTES: usize = 64;
const MAX_DETAIL_BYTES: usize = 200;

/// Something that has just happened. It only borrows, so an event that is merged or not remembered allocates nothing.
#[derive(Debug, Clone, Copy)]
#[must_use = "pass it to `NodeContext::record`"]
pub struct Event<'a> {
    reason: Reason,
    from: Option<&'a Jid>,
    to: Option<&'a Jid>,
    actor: Option<&'a Jid>,
    kind: Option<Kind>,
    id: Option<&'a str>,
    detail: Option<&'a str>,
    address: Option<IpAddr>,
    is_answered: bool,
    is_routine: bool,
    metric: Option<Dropped>,
}

impl<'a> Event<'a> {
    /// An event that concerns no known account, such as a failed handshake.
    pub fn new(reason: Reason) -> Self {
        Event {
            reason,
            from: None,
            to: None,
            actor: None,
            kind: None,
            id: None,
            detail: None,
            address: None,
            is_answered: false,
            is_routine: false,
            metric: reason.counted_as(),
        }
    }

    /// An event of an account, a session or a room.
    pub fn of(reason: Reason, subject: &'a Jid) -> Self {
        Event::new(reason).from(subject)
    }

    /// A stanza was dropped or refused. Routine stanzas, such as chat states, receipts and ordinary presence, are only counted.
    pub fn stanza(reason: Reason, stanza: &'a Stanza) -> Self {
        Event {
            from: stanza.from(),
            to: stanza.to(),
            kind: Some(stanza.kind()),
            id: stanza.id(),
            is_routine: is_routine(stanza),
            ..Event::new(reason)
        }
    }

    /// A stanza was refused, and only the `error` that answers it is known.
    pub(crate) fn answered_by(reason: Reason, error: &'a Stanza) -> Self {
        let kind = match error.kind() {
            Kind::Message(_) => Kind::Message(MessageType::Normal),
            Kind::Presence(_) => Kind::Presence(PresenceType::Available),
            Kind::Iq(_) => Kind::Iq(IqType::Set),
        };
        Event { from: error.to(), to: error.from(), kind: Some(kind), id: error.id(), ..Event::new(reason) }
            .answered()
    }

    /// Sets the sender, or the subject of the event.
    pub fn from(self, sender: &'a Jid) -> Self {
        Event { from: Some(sender), ..self }
    }

    /// Sets the recipient, or the other party.
    pub fn to(self, recipient: &'a Jid) -> Self {
        Event { to: Some(recipient), ..self }
    }

    /// Sets the account that has made the change, such as a room's moderator.
    pub fn actor(self, actor: &'a Jid) -> Self {
        Event { actor: Some(actor), ..self }
    }

    /// Names the rule, plug-in, list, limit or error. This must never be a user's text or a secret.
    pub fn detail(self, detail: &'a str) -> Self {
        Event { detail: Some(detail), ..self }
    }

    /// Sets the IP address of the connection.
    pub fn address(self, address: IpAddr) -> Self {
        Event { address: Some(address), ..self }
    }

    /// The sender gets an error, so the stanza does not count as dropped.
    pub fn answered(self) -> Self {
        Event { is_answered: true, ..self }
    }

    /// As [`answered`](Self::answered), if the sender gets an error.
    pub fn answered_if(self, is_answered: bool) -> Self {
        Event { is_answered, ..self }
    }

    /// Counts an unanswered stanza under this label, in place of that of its reason.
    pub fn counted(self, dropped: Dropped) -> Self {
        Event { metric: Some(dropped), ..self }
    }

    /// The event is also only counted if this is true.
    pub fn routine_if(self, is_routine: bool) -> Self {
        Event { is_routine: self.is_routine || is_routine, ..self }
    }

    pub(super) fn reason(&self) -> Reason {
        self.reason
    }

    pub(super) fn sender(&self) -> Option<&'a Jid> {
        self.from
    }

    pub(super) fn recipient(&self) -> Option<&'a Jid> {
        self.to
    }

    pub(super) fn id(&self) -> Option<&'a str> {
        self.id
    }

    pub(super) fn detail_text(&self) -> Option<&'a str> {
        self.detail
    }

    pub(super) fn peer_address(&self) -> Option<IpAddr> {
        self.address
    }

    pub(super) fn is_routine(&self) -> bool {
        self.is_routine
    }

    pub(super) fn counted_as(&self) -> Option<Dropped> {
        if self.is_answered { None } else { self.metric }
    }

    /// Feeds `hasher` with the properties that events must share to become one record.
    pub(super) fn hash_identity(&self, hasher: &mut impl Hasher) {
        let kind = self.kind.map(Kind::element_name);
        (self.reason, self.from.map(bare), self.to.map(bare), kind, self.detail, self.is_answered)
            .hash(hasher);
        self.actor.map(bare).hash(hasher);

        // A help desk asks about one device.
        if matches!(self.reason.topic(), Topic::Stream | Topic::Call) {
            self.from.map(Jid::as_str).hash(hasher);
        }
    }
}

/// An address in a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Party {
    /// The account, room or domain.
    pub bare: String,
    /// The resource, or the nickname in a room. Empty if there is none.
    pub resource: String,
}

impl Party {
    pub(super) fn new(jid: &Jid) -> Party {
        Party { bare: cut(bare(jid), MAX_BARE_JID_BYTES).to_owned(), resource: resource(jid).to_owned() }
    }

    /// Whether the address is so long that its end may be missing.
    pub fn may_be_cut(&self) -> bool {
        // A character has up to four bytes.
        self.bare.len() + 4 > MAX_BARE_JID_BYTES
    }

    /// Whether this is the account, room or domain `bare`.
    pub fn is(&self, bare: &str) -> bool {
        self.bare == cut(bare, MAX_BARE_JID_BYTES)
    }
}

/// Events with the same parties, reason and detail. Resources, id and address are those of the latest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// Why it happened.
    pub reason: Reason,
    /// When it first happened.
    pub first: Timestamp,
    /// When it last happened.
    pub last: Timestamp,
    /// How often it has happened.
    pub count: u32,
    /// The sender, or the subject of the event.
    pub from: Option<Party>,
    /// The recipient, or the other party.
    pub to: Option<Party>,
    /// The account that has made the change.
    pub actor: Option<Party>,
    /// The type of the stanza, if the event concerns one.
    pub kind: Option<Kind>,
    /// The stanza's id. Empty if there is none.
    pub id: String,
    /// The rule, plug-in, list, limit or error. Empty if there is none.
    pub detail: String,
    /// The IP address of the connection.
    pub address: Option<IpAddr>,
    /// Whether the sender got an error.
    pub is_answered: bool,
}

impl Record {
    pub(super) fn new(event: &Event<'_>, now: Timestamp) -> Record {
        Record {
            reason: event.reason,
            first: now,
            last: now,
            count: 1,
            from: event.from.map(Party::new),
            to: event.to.map(Party::new),
            actor: event.actor.map(Party::new),
            kind: event.kind,
            id: cut(event.id.unwrap_or_default(), MAX_ID_BYTES).to_owned(),
            detail: cut(event.detail.unwrap_or_default(), MAX_DETAIL_BYTES).to_owned(),
            address: event.address,
            is_answered: event.is_answered,
        }
    }

    /// Adds another event with the same identity.
    pub(super) fn merge(&mut self, event: &Event<'_>, now: Timestamp) {
        self.last = now;
        self.count = self.count.saturating_add(1);
        self.kind = event.kind;
        self.address = event.address;
        cut(event.id.unwrap_or_default(), MAX_ID_BYTES).clone_into(&mut self.id);

        for (party, jid) in [(&mut self.from, event.from), (&mut self.to, event.to)] {
            if let (Some(party), Some(jid)) = (party, jid) {
                resource(jid).clone_into(&mut party.resource);
            }
        }
    }

    /// Whether the account, room or domain `bare` is one of the parties.
    pub fn involves(&self, bare: &str) -> bool {
        self.from.iter().chain(&self.to).chain(&self.actor).any(|party| party.is(bare))
    }
}

pub(super) fn bare(jid: &Jid) -> &str {
    jid.as_str().split_once('/').map_or(jid.as_str(), |(bare, _)| bare)
}

pub(super) fn resource(jid: &Jid) -> &str {
    cut(jid.resource().map_or("", |resource| resource.as_str()), MAX_RESOURCE_BYTES)
}

fn cut(text: &str, max_bytes: usize) -> &str {
    &text[..text.floor_char_boundary(max_bytes)]
}
