//! One node's answer to a query: the selected records with their texts.
//!
//! Queries and answers travel as JSON, and the node that decided writes the texts. So the asking node can show a reason that
//! only a later release knows.

use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use althing_base::runtime::rate_limit::network;
use althing_engine::core::context::NodeContext;
use althing_engine::core::why::{Party, Reason, Recalled, Record, Topic};
use althing_proto::jid::{self, Jid};
use althing_proto::stanza::{Kind, MessageType};
use althing_proto::time::Timestamp;

use super::WhyRecord;
use super::access::{Viewer, domain_of};
use super::limits::Limits;
use super::timeline::truncate;
use crate::operations::values::Time;

/// The subject of a query.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum About {
    /// A bare JID, or a domain with all its addresses.
    Jid(String),
    /// An IPv4 address, or the /64 network of an IPv6 address.
    Network(IpAddr),
    /// Failed handshakes and logins.
    Failures,
}

/// The records that a caller wants.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Query {
    pub(super) about: About,
    /// A bare JID or a domain that must be a party too.
    pub(super) peer: Option<String>,
    pub(super) since_s: Option<u64>,
    /// When the account was created. Records that began earlier belong to an earlier owner of the name.
    pub(super) created: Option<Timestamp>,
    pub(super) viewer: Viewer,
}

/// The answer of one node.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Recollection {
    /// The newest records, oldest first.
    pub(super) records: Vec<WhyRecord>,
    pub(super) is_truncated: bool,
    pub(super) started: Timestamp,
    pub(super) retention_s: u64,
    /// The node has no records from before this time.
    pub(super) since: Timestamp,
    /// The latest of `gaps`.
    pub(super) incomplete_until: Option<Timestamp>,
    /// A node of 0.9.0 omits this and `departed`.
    #[serde(default)]
    pub(super) gaps: Vec<Discarded>,
    #[serde(default)]
    pub(super) departed: Vec<Departed>,
}

/// Records of one type that a node has discarded for lack of space.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Discarded {
    pub(super) what: String,
    pub(super) until: Timestamp,
}

/// A node that has left the cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Departed {
    pub(super) id: String,
    /// The id, if the name was no longer known.
    pub(super) name: String,
    pub(super) time: Timestamp,
}

/// Executes the task `RecallRecords`.
///
/// # Errors
/// The query is malformed.
pub fn respond(node: &NodeContext, query: &[u8]) -> Result<Bytes, serde_json::Error> {
    let query: Query = serde_json::from_slice(query)?;
    serde_json::to_vec(&query.answer(node)).map(Bytes::from)
}

impl Query {
    pub(super) fn answer(&self, node: &NodeContext) -> Recollection {
        let now = node.now();
        let is_recent =
            |time: Timestamp| self.since_s.is_none_or(|since| now.since(time) <= Duration::from_secs(since));
        let mut recalled = node.recall(|record| is_recent(record.last) && self.is_about(record));
        for arrivals in self.recall_arrivals(node, &is_recent) {
            recalled.records.extend(arrivals.records);
            recalled.gaps.extend(arrivals.gaps);
        }
        recalled.records.sort_by_key(|record| record.last);
        recalled.gaps.dedup();

        // The peer is compared after access control, so that it cannot reveal a hidden party.
        let config = node.config();
        let visible = recalled.records.into_iter().filter_map(|record| self.viewer.view(&config, record));
        let has_peer = |record: &Record| self.peer.as_deref().is_none_or(|peer| involves(record, peer));
        let mut selected: Vec<Record> = visible.filter(has_peer).collect();
        let is_truncated = truncate(&mut selected, |record| record.reason.is_everyday());

        let retention_s = config.why.retention().as_secs();
        let oldest = Timestamp::from_millis(now.as_millis().saturating_sub(retention_s.saturating_mul(1000)));
        let gaps = recalled.gaps.into_iter().filter(|gap| gap.until > oldest && is_recent(gap.until));
        let gaps = Vec::from_iter(gaps.map(|gap| Discarded { what: gap.what.to_owned(), until: gap.until }));
        let departures = node.departures().into_iter().filter(|departure| is_recent(departure.time));
        let departed =
            departures.map(|it| Departed { id: it.node.to_string(), name: it.name, time: it.time });

        let limits = Limits::of(&config);
        Recollection {
            records: selected
                .iter()
                .map(|record| self.describe(record, &config.node.name, &limits))
                .collect(),
            is_truncated,
            started: node.started,
            retention_s,
            since: oldest.max(node.started),
            incomplete_until: gaps.iter().map(|gap| gap.until).max(),
            gaps,
            departed: departed.collect(),
        }
    }

    /// The messages that have reached the subject's devices and, from the subject, those of the peer.
    fn recall_arrivals(&self, node: &NodeContext, is_recent: &dyn Fn(Timestamp) -> bool) -> Vec<Recalled> {
        let About::Jid(subject) = &self.about else { return Vec::new() };
        let Ok(subject) = jid::parse(subject) else { return Vec::new() };
        let peer = self.peer.as_deref().and_then(|peer| jid::parse(peer).ok());

        let is_wanted = |first, last| is_recent(last) && self.created.is_none_or(|created| first >= created);
        let is_account = |jid: &Jid| jid.node().is_some() && node.serves(jid.domain().as_str());
        let mut recalled = Vec::new();
        if is_account(&subject) {
            recalled.push(node.recall_arrivals(&subject, peer.as_ref(), &is_wanted));
        }
        if let Some(peer) = peer.filter(|peer| is_account(peer) && *peer != subject) {
            recalled.push(node.recall_arrivals(&peer, Some(&subject), &is_wanted));
        }
        recalled
    }

    fn is_about(&self, record: &Record) -> bool {
        match &self.about {
            About::Jid(jid) => {
                involves(record, jid) && self.created.is_none_or(|created| record.first >= created)
            }
            About::Network(address) => record.address.map(network) == Some(network(*address)),
            About::Failures => record.reason.topic().is_unauthenticated(),
        }
    }

    fn describe(&self, record: &Record, node: &str, limits: &Limits) -> WhyRecord {
        let reason = record.reason;
        let detail = if record.detail.is_empty() { "(unknown)" } else { record.detail.as_str() };
        WhyRecord {
            reason: reason.name().to_owned(),
            topic: reason.topic().name().to_owned(),
            detail: record.detail.clone(),
            from: record.from.as_ref().map(full_name),
            to: record.to.as_ref().map(full_name),
            actor: record.actor.as_ref().map(full_name),
            kind: record.kind.map(|kind| kind.element_name().to_owned()),
            id: record.id.clone(),
            address: record.address.map(|address| address.to_string()),
            answered: record.is_answered,
            count: record.count,
            first: Time(record.first),
            last: Time(record.last),
            node: node.to_owned(),
            summary: self.summarize(record),
            explanation: limits.annotate(&reason.explanation().replace("{}", detail)),
            fix: limits.annotate(&reason.fix().replace("{}", detail)),
        }
    }

    /// Whether `party` is the account or room that the caller has asked about.
    fn is_subject(&self, party: &Party) -> bool {
        matches!(&self.about, About::Jid(jid) if jid.contains('@') && party.is(jid))
    }

    /// Says what happened, such as "phone: chat to ann@example.org was refused". The subject appears only as its device.
    fn summarize(&self, record: &Record) -> String {
        let name = |preposition: &str, party: Option<&Party>| match party {
            Some(party) if !self.is_subject(party) => format!(" {preposition} {}", full_name(party)),
            _ => String::new(),
        };
        let from = record.from.as_ref();
        let to = record.to.as_ref();

        let what = match record.reason.topic() {
            Topic::Stanza if record.reason == Reason::UploadFailed => format!("upload{}", name("of", from)),
            Topic::Stanza | Topic::Delivery => {
                format!("{}{}{}", noun_of(record.kind), name("from", from), name("to", to))
            }
            Topic::Call => {
                let device = from.map(|device| format!(" by {}", full_name(device))).unwrap_or_default();
                return format!("call{} {}{device}", name("with", to), record.reason.outcome());
            }
            Topic::Stream => format!("session{}", name("of", from)),
            // The requested domain matters only if the account is unknown.
            Topic::Login if from.is_some() => format!("login{}", name("of", from)),
            Topic::Login => format!("login{}", name("to", to)),
            Topic::Connection => format!("connection{}{}", name("of", from), name("to", to)),
            Topic::Push => format!("{}{}{}", push_noun_of(record.reason), name("for", from), name("via", to)),
            Topic::Room => describe_occupant(record),
        };
        let outcome = record.reason.outcome();

        let own =
            from.into_iter().chain(to).find(|party| self.is_subject(party) && !party.resource.is_empty());
        match own {
            Some(own) if record.reason.topic() == Topic::Stream => format!("{}: {outcome}", own.resource),
            Some(own) if record.reason.topic() != Topic::Room => {
                format!("{}: {what} {outcome}", own.resource)
            }
            _ => match &record.actor {
                Some(actor) => format!("{what} {outcome} (by {})", actor.bare),
                None => format!("{what} {outcome}"),
            },
        }
    }
}

/// Whether a party is this bare JID, or belongs to this domain.
fn involves(record: &Record, jid: &str) -> bool {
    record.from.iter().chain(&record.to).any(|party| party.is(jid) || domain_of(party) == jid)
}

fn full_name(party: &Party) -> String {
    match party.resource.is_empty() {
        true => party.bare.clone(),
        false => format!("{}/{}", party.bare, party.resource),
    }
}

fn noun_of(kind: Option<Kind>) -> &'static str {
    match kind {
        Some(Kind::Message(MessageType::Chat)) => "chat",
        Some(Kind::Message(_)) | None => "message",
        Some(Kind::Presence(_)) => "presence",
        Some(Kind::Iq(_)) => "request",
    }
}

fn push_noun_of(reason: Reason) -> &'static str {
    match reason {
        Reason::PushRemoved | Reason::PushDisplaced | Reason::PushUnregistered | Reason::PushRevoked => {
            "push registration"
        }
        _ => "push notification",
    }
}

/// A record of a room is from the room or the occupant's address in it, and to the user.
fn describe_occupant(record: &Record) -> String {
    let place = record.from.as_ref().map(full_name).unwrap_or_default();
    match &record.to {
        Some(user) => format!("{} in {place}", full_name(user)),
        None if record.reason == Reason::AffiliationChanged => format!("a user in {place}"),
        None => place,
    }
}
