//! PURE: what a reader may see of an event, and its form as a CloudEvent (version 1.0, JSON format).

use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use althing_base::config::Config;
use althing_base::rules::own_xml;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::xml::Element;
use althing_storage::{AuditedAction, EventCursor, EventKind, EventKinds, Fact, LoggedEvent, PresenceStatus};

use super::Filter;
use crate::conditions::SENDER_RESOURCE;
use crate::values::{Time, payload_of};

/// Marks the entries of [`AuditedAction::targets`] that say what has changed. Earlier releases can thus read the row.
pub const AUDIT_CHANGE_PREFIX: &str = "change:";

/// An event, in the JSON format of CloudEvents 1.0.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Event {
    /// Always `1.0`.
    pub specversion: String,
    /// A unique id that stays the same each time the event is read.
    pub id: String,
    /// Always `althing`.
    pub source: String,
    /// The event type, such as `message.stored`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The account or the room. For a message outside of rooms, it is the recipient. Absent in the audit log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// When it happened.
    pub time: Time,
    /// Always `application/json`.
    pub datacontenttype: String,
    /// The value of `after` that reads the events after this one.
    pub cursor: String,
    /// The name of the API key that caused it, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub apikey: Option<String>,
    /// The fields specific to its type.
    pub data: Map<String, Value>,
}

impl Event {
    /// `epoch` is the present one of the log, and `xml` the stanza that the event refers to.
    pub(super) fn new(event: LoggedEvent, epoch: u64, xml: Option<&Bytes>) -> Self {
        let LoggedEvent { id, time, cause, fact } = event;
        let (subject, data) = describe(&fact);
        let data = [data].into_iter().chain(xml.map(content)).filter_map(|part| match part {
            Value::Object(fields) => Some(fields),
            _ => None,
        });
        Event {
            specversion: "1.0".to_owned(),
            id: id.to_string(),
            source: "althing".to_owned(),
            kind: fact.kind().name().to_owned(),
            subject: subject.map(|subject| subject.to_string()),
            time: Time(time),
            datacontenttype: "application/json".to_owned(),
            cursor: EventCursor { epoch, ..id }.to_string(),
            apikey: cause,
            data: data.flatten().collect(),
        }
    }
}

/// The fields of a message, with the names that they have in the archives of the API.
fn content(xml: &Bytes) -> Value {
    let stanza = own_xml::read_stanza(xml);
    let element = stanza.as_ref().map(|stanza| stanza.element());
    json!({
        "type": element.and_then(|element| element.attr("type")).unwrap_or("normal"),
        "body": element.and_then(|element| element.get_child("body", ns::CLIENT)).map(Element::text),
        "json": element.and_then(payload_of),
        "xml": String::from_utf8_lossy(xml),
    })
}

/// The subject and the data of an event.
fn describe(fact: &Fact) -> (Option<BareJid>, Value) {
    let list = |users: &[BareJid]| Vec::from_iter(users.iter().map(BareJid::to_string));
    let optional = |jid: &Option<BareJid>| jid.as_ref().map(BareJid::to_string);
    let (subject, data) = match fact {
        Fact::AccountCreated(user)
        | Fact::AccountDeleted(user)
        | Fact::AccountDisabled(user)
        | Fact::AccountEnabled(user)
        | Fact::PasswordChanged(user) => (user.clone(), json!({ "user": user.as_str() })),
        Fact::RosterChanged { user, contact, subscription, is_pending_out, is_pending_in } => (
            user.clone(),
            json!({
                "user": user.as_str(),
                "contact": contact.as_str(),
                "subscription": subscription.map(|subscription| subscription.as_str()),
                "pending_out": is_pending_out,
                "pending_in": is_pending_in,
            }),
        ),

        Fact::MessageStored { id, from, to, users } => (
            to.to_bare(),
            json!({ "id": id.to_string(), "from": from.as_str(), "to": to.as_str(), "users": list(users) }),
        ),
        Fact::MessageRetracted { id, from, users } => (
            users.last().unwrap_or(from).clone(),
            json!({ "id": id.to_string(), "from": from.as_str(), "users": list(users) }),
        ),
        Fact::MessageUndelivered { id, from, room, users } => (
            room.as_ref().or(users.first()).cloned().unwrap_or_else(|| from.to_bare()),
            json!({ "id": id.to_string(), "from": from.as_str(), "room": optional(room), "users": list(users) }),
        ),

        Fact::RoomCreated(room) | Fact::RoomDestroyed(room) => {
            (room.clone(), json!({ "room": room.as_str() }))
        }
        Fact::RoomMessage { room, id, author, nick } => (
            room.clone(),
            json!({
                "room": room.as_str(),
                "id": id.to_string(),
                "from": author.as_ref().unwrap_or(room).as_str(),
                "nick": Some(nick).filter(|nick| !nick.is_empty()),
            }),
        ),
        Fact::RoomRetracted { room, id, author } => (
            room.clone(),
            json!({ "room": room.as_str(), "id": id.to_string(), "from": author.as_ref().unwrap_or(room).as_str() }),
        ),
        Fact::RoomAffiliation { room, user, affiliation } => (
            room.clone(),
            json!({ "room": room.as_str(), "user": user.as_str(), "affiliation": affiliation.name() }),
        ),
        Fact::RoomJoined { room, user, nick } | Fact::RoomLeft { room, user, nick } => {
            (room.clone(), json!({ "room": room.as_str(), "user": user.as_str(), "nick": nick }))
        }

        Fact::ReportFiled { id, reporter, reported, reason, .. } => (
            reported.to_bare(),
            json!({ "id": id, "reporter": optional(reporter), "reported": reported.as_str(), "reason": reason }),
        ),
        Fact::AccountPresence { user, status } => {
            let status = match status {
                PresenceStatus::Connected => "connected",
                PresenceStatus::Sleeping => "sleeping",
                PresenceStatus::Offline => "offline",
            };
            (user.clone(), json!({ "user": user.as_str(), "status": status }))
        }
        Fact::Audit(action) => return (None, audited(action, "ok")),
        Fact::AuditFailure(action, outcome) => return (None, audited(action, outcome)),
    };
    (Some(subject), data)
}

fn audited(AuditedAction { operation, role, caller, node, targets }: &AuditedAction, outcome: &str) -> Value {
    let changes = Vec::from_iter(targets.iter().filter_map(|entry| entry.strip_prefix(AUDIT_CHANGE_PREFIX)));
    let targets = Vec::from_iter(targets.iter().filter(|entry| !entry.starts_with(AUDIT_CHANGE_PREFIX)));
    json!({
        "operation": operation, "role": role, "caller": caller, "node": node,
        "targets": targets, "changes": changes, "outcome": outcome,
    })
}

impl Filter {
    /// The kinds that the reader asks for and may see.
    pub fn visible_kinds(&self) -> EventKinds {
        if self.domains.is_empty() { self.kinds } else { self.kinds.without(EventKind::Audit.into()) }
    }

    /// The event without the accounts of other domains; `None` if it belongs to none of the reader's.
    pub(super) fn restrict(&self, config: &Config, mut event: LoggedEvent) -> Option<LoggedEvent> {
        if self.domains.is_empty() {
            return Some(event);
        }

        let has = |domain: &str| self.domains.iter().any(|own| own == domain);
        let has_service = |domain: &str| config.rooms_host(domain).is_some_and(has);
        let is_visible = match &mut event.fact {
            Fact::AccountCreated(user)
            | Fact::AccountDeleted(user)
            | Fact::AccountDisabled(user)
            | Fact::AccountEnabled(user)
            | Fact::PasswordChanged(user)
            | Fact::AccountPresence { user, .. }
            | Fact::RosterChanged { user, .. } => has(user.domain().as_str()),
            // A message from a hosted domain itself, such as an abuse report, belongs to that domain. A health notification
            // belongs to the whole server.
            Fact::MessageStored { from, .. } | Fact::MessageUndelivered { room: None, from, .. }
                if from.node().is_none()
                    && config.serves(from.domain().as_str())
                    && (!has(from.domain().as_str())
                        || from.resource().is_some_and(|it| it.as_str() == SENDER_RESOURCE)) =>
            {
                false
            }
            Fact::MessageStored { users, .. }
            | Fact::MessageRetracted { users, .. }
            | Fact::MessageUndelivered { room: None, users, .. } => {
                users.retain(|user| has(user.domain().as_str()));
                !users.is_empty()
            }
            Fact::MessageUndelivered { room: Some(room), .. }
            | Fact::RoomCreated(room)
            | Fact::RoomDestroyed(room)
            | Fact::RoomMessage { room, .. }
            | Fact::RoomRetracted { room, .. }
            | Fact::RoomAffiliation { room, .. }
            | Fact::RoomJoined { room, .. }
            | Fact::RoomLeft { room, .. } => has_service(room.domain().as_str()),
            Fact::ReportFiled { domain, .. } => has(domain.as_str()) || has_service(domain.as_str()),
            Fact::Audit(_) | Fact::AuditFailure(..) => false,
        };
        is_visible.then_some(event)
    }
}
