//! Sends and retracts messages in the name of users, rooms and domains.

mod retract;
mod send;

use serde_json::Value;

use althing_engine::core::context::NodeContext;
use althing_engine::routing::messages::stored_messages::random_id;
use althing_engine::routing::messages::submission::{SendError, Sent};
use althing_engine::routing::rooms::is_room;
use althing_proto::jid::Jid;
use althing_proto::stanza::StanzaCondition;
use althing_proto::stanza_id::StanzaId;
use althing_storage::{GetSend, SendKey};

use super::parse_address;
use crate::operations::prelude::*;

pub use retract::RetractMessage;
pub(crate) use send::SendStanza;
pub use send::{SendMessage, SendType};

pub(super) const TABLE: &[Entry] = &[Entry::of::<SendMessage>(), Entry::of::<RetractMessage>()];

const ERRORS: &[ErrorKind] = &[ErrorKind::Conflict, ErrorKind::Full, ErrorKind::KeyReused];
const MAX_IDEMPOTENCY_KEY_BYTES: usize = 255;
const ONLY_TO_OCCUPANTS: &str = "a room can only send to its occupants: from and to must be the same, unless a user of this \
                                 server is sent a MucSub event";

/// A message that is committed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SentMessage {
    /// Its id in the archives of this server. Clients see it as its stanza-id (XEP-0359).
    pub id: String,
    /// When the server accepted it.
    pub time: Time,
    /// True if an earlier request with this `Idempotency-Key` has sent it. Nothing was sent again.
    pub repeated: bool,
}

impl From<Sent> for SentMessage {
    fn from(sent: Sent) -> Self {
        SentMessage { id: sent.id.to_string(), time: Time(sent.stamp), repeated: sent.is_repeated }
    }
}

impl From<SendError> for Error {
    fn from(error: SendError) -> Self {
        let kind = match &error {
            SendError::Store(error) => return error.clone().into(),
            SendError::NoAccount(_) => ErrorKind::NotFound,
            SendError::Disabled(_) | SendError::Blocked | SendError::Offline => ErrorKind::Conflict,
            SendError::NoReceiver => ErrorKind::Invalid,
            SendError::TooLarge => ErrorKind::TooLarge,
            SendError::Full => ErrorKind::Full,
            SendError::KeyReused => ErrorKind::KeyReused,
            SendError::Unavailable(_) => ErrorKind::Unavailable,
            SendError::Filtered(error) if error.condition == StanzaCondition::PolicyViolation => {
                ErrorKind::Conflict
            }
            SendError::Filtered(_) => ErrorKind::Unavailable,
            SendError::Refused(error) => match error.condition {
                StanzaCondition::ItemNotFound | StanzaCondition::Gone => ErrorKind::NotFound,
                StanzaCondition::BadRequest => ErrorKind::Invalid,
                StanzaCondition::PolicyViolation => ErrorKind::TooLarge,
                StanzaCondition::ResourceConstraint => ErrorKind::Unavailable,
                _ => ErrorKind::Conflict,
            },
        };
        Error::new(kind, error)
    }
}

/// The sender and the receiver of a message, on which the caller may act.
struct Parties {
    from: Jid,
    to: Jid,
    is_for_room: bool,
    /// Whether a room sends to one user of this server. Such a message has to be an event for subscribers (MucSub).
    is_room_event: bool,
}

impl Parties {
    async fn parse(call: &Call<'_>, from: &str, to: &str) -> Result<Self, Error> {
        let sender = parse_address(from)?;
        let is_from_room = is_room(call.node, &sender);
        let from: Jid = if is_from_room {
            call.room(from)?.into()
        } else if sender.node().is_none() {
            call.domain(from)?;
            call.need_account(&sender.to_bare())?;
            sender
        } else {
            call.account_to_change(from).await?.into()
        };

        let receiver = parse_address(to)?;
        let is_for_room = is_room(call.node, &receiver);
        if is_for_room {
            call.room(to)?;
        } else if call.node.serves(receiver.domain().as_str()) {
            call.caller.need_domain(receiver.domain().as_str())?;
        }

        let is_for_local_user = receiver.node().is_some() && call.node.serves(receiver.domain().as_str());
        let is_room_event = is_from_room && is_for_local_user;
        if is_from_room && from != receiver && !is_room_event {
            return Err(Error::invalid(ONLY_TO_OCCUPANTS));
        }
        if is_for_room && from.node().is_none() {
            return Err(Error::invalid("a domain cannot send to a room: send as a user, or as the room"));
        }

        Ok(Parties { from, to: receiver, is_for_room, is_room_event })
    }
}

/// The number of the caller's API key; 0 for other callers.
fn application(call: &Call<'_>) -> u64 {
    call.caller.key().unwrap_or(0)
}

/// Identifies a request by its `Idempotency-Key`, and by `content`, which has all its other fields.
fn send_key(call: &Call<'_>, text: Option<&str>, content: &Value) -> Result<Option<SendKey>, Error> {
    let Some(text) = text.map(str::as_bytes) else { return Ok(None) };
    if !(1..=MAX_IDEMPOTENCY_KEY_BYTES).contains(&text.len()) {
        return Err(Error::invalid(format!(
            "an Idempotency-Key must have 1 to {MAX_IDEMPOTENCY_KEY_BYTES} characters"
        )));
    }
    Ok(Some(SendKey {
        name: send_name(application(call), text),
        content: StanzaId::derived(text, &[b"content", content.to_string().as_bytes()]),
    }))
}

fn send_name(application: u64, idempotency_key: &[u8]) -> StanzaId {
    StanzaId::derived(idempotency_key, &[b"name", &application.to_be_bytes()])
}

/// The message that an application has sent with this `Idempotency-Key`, whatever its content.
pub(crate) async fn find_by_key(
    node: &NodeContext,
    application: u64,
    key: &str,
) -> Result<SentMessage, Error> {
    let record = node.storage.ask(GetSend { name: send_name(application, key.as_bytes()) }).await?;
    let record =
        record.ok_or_else(|| Error::unavailable("the record of the earlier send has just expired"))?;
    Ok(Sent { id: record.id, stamp: record.stamp, is_repeated: true }.into())
}

fn new_id(call: &Call<'_>) -> Result<StanzaId, Error> {
    random_id(call.node).ok_or_else(|| Error::unavailable("the system's random number generator failed"))
}
