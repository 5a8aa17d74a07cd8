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
use althing_engine::core::why::{Party, Reason, Record, Topic};
use althing_proto::stanza::{Kind, MessageType};
use althing_proto::time::Timestamp;

use super::access::{Viewer, domain_of};
use super::{MAX_RECORDS, WhyRecord};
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
    pub(super) incomplete_until: Option<Timestamp>,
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
        let recalled = node.recall(|record| is_recent(record.last) && self.is_about(record));

        // The peer is compared after access control, so that it cannot reveal a hidden party.
        let config = node.config();
        let visible = recalled.records.into_iter().filter_map(|record| self.viewer.view(&config, record));
        let has_peer = |record: &Record| self.peer.as_deref().is_none_or(|peer| involves(record, peer));
        let selected: Vec<Record> = visible.filter(has_peer).collect();
        let omitted = selected.len().saturating_sub(MAX_RECORDS);

        let retention_s = config.why.retention().as_secs();
        let oldest = Timestamp::from_millis(now.as_millis().saturating_sub(retention_s.saturating_mul(1000)));
        Recollection {
            records: selected[omitted..]
                .iter()
                .map(|record| self.describe(record, &config.node.name))
                .collect(),
            is_truncated: omitted > 0,
            started: node.started,
            retention_s,
            since: oldest.max(node.started),
            incomplete_until: recalled.incomplete_until.filter(|until| *until > oldest && is_recent(*until)),
        }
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

    fn describe(&self, record: &Record, node: &str) -> WhyRecord {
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
            explanation: reason.explanation().replace("{}", detail),
            fix: reason.fix().replace("{}", detail),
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
            Topic::Stanza => format!("{}{}{}", noun_of(record.kind), name("from", from), name("to", to)),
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
