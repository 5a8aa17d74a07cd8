//! Retracts a message (XEP-0424), or moderates one in the name of its room (XEP-0425).

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;

use althing_base::rules::own_xml;
use althing_engine::routing::messages::submission::find_sent;
use althing_proto::jid::Jid;
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, Stanza};
use althing_proto::stanza_id::StanzaId;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};
use althing_storage::{ArchiveQuery, ReadArchive};

use super::{ERRORS, Parties, SentMessage, new_id, send_key, submit};
use crate::operations::{Call, Error, Method, Operation, Scope, Spec};

/// XEP-0428.
const FALLBACK: &str = "urn:xmpp:fallback:0";
/// For clients that do not know retractions.
const FALLBACK_TEXT: &str = "An earlier message was retracted.";

/// Retract a message
///
/// The archives of this server keep a tombstone in place of the message, and it is no longer delivered if it still waits.
/// Clients are asked to remove it by a further message, which the result describes.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RetractMessage {
    /// The account that has sent the message, by this API or by a client. A room can retract any message in itself.
    pub from: String,
    /// The user or the room that has got the message.
    pub to: String,
    /// The id of the message in the archive of the sender or of the room.
    pub id: String,
    /// A unique text of up to 255 characters, such as a UUID. For 24 hours, a request with the same text and the same API key
    /// sends nothing and gets the first result, on any node.
    pub idempotency_key: Option<String>,
}

impl Operation for RetractMessage {
    type Output = SentMessage;

    const SPEC: Spec = Spec {
        name: "retract_message",
        method: Method::Post,
        path: "/v1/retractions",
        scope: Scope::MessagesSend,
        errors: ERRORS,
        is_long: false,
        example: r#"{"from": "ann@example.org", "to": "ben@example.org", "id": "5f0c6e1d9a7b4c3e8d2f1a0b9c8d7e6f"}"#,
    };

    async fn run(self, call: &Call<'_>) -> Result<SentMessage, Error> {
        let Parties { from, to, is_for_room } = Parties::parse(call, &self.from, &self.to)?;
        if from.node().is_none() {
            return Err(Error::invalid("a domain has no archive, so its notices cannot be retracted"));
        }
        let content = json!([Self::SPEC.name, from.as_str(), to.as_str(), self.id]);
        let key = send_key(call, self.idempotency_key.as_deref(), &content)?;
        if let Some(key) = key
            && let Some(sent) = find_sent(call.node, key).await?
        {
            return Ok(sent.into());
        }
        let retracted: StanzaId = self.id.parse().map_err(|_| no_message())?;
        // Each attempt has the same `id`, because the tombstone of the first one refers to it.
        let name = StanzaId::derived(b"retraction", &[retracted.as_bytes()]).to_string();
        let (kind, element) = if !is_for_room {
            let original = client_id(call, &from, &to, retracted).await?;
            retraction(MessageType::Chat, &name, &original)
        } else if from == to {
            moderation(&name, &retracted.to_string())
        } else {
            retraction(MessageType::Groupchat, &name, &retracted.to_string())
        };
        let retraction = Stanza::from_parts(kind, Some(from), Some(to), element);
        submit(call, retraction, new_id(call)?, key, false).await
    }
}

fn no_message() -> Error {
    Error::not_found("the archive has no message with this id from this sender to this receiver")
}

/// The `id` attribute of an archived message, by which clients know it.
async fn client_id(call: &Call<'_>, from: &Jid, to: &Jid, id: StanzaId) -> Result<String, Error> {
    if !call.node.config().archive.enabled {
        return Err(Error::conflict("retractions need archive.enabled"));
    }
    let query = ArchiveQuery { ids: vec![id], limit: 1, ..ArchiveQuery::default() };
    let page = call
        .node
        .storage
        .ask(ReadArchive { user: from.to_bare(), query })
        .await?
        .map_err(|_| no_message())?;
    let is_same =
        |party: Option<&Jid>, wanted: &Jid| party.is_some_and(|jid| jid.to_bare() == wanted.to_bare());
    let message = page.messages.first().and_then(|message| own_xml::read_stanza(&message.xml));
    let message =
        message.filter(|it| is_same(it.from(), from) && is_same(it.to(), to)).ok_or_else(no_message)?;
    let name = message.id().map(str::to_owned);
    name.ok_or_else(|| Error::conflict("the message has no id attribute, so clients cannot retract it"))
}

fn retraction(kind: MessageType, name: &str, retracted: &str) -> (Kind, Element) {
    let message = Element::builder("message", ns::CLIENT)
        .set(name!("type"), kind.name())
        .set(name!("id"), name)
        .append(Element::builder("retract", ns::RETRACTION).set(name!("id"), retracted))
        .append(Element::builder("fallback", FALLBACK).set(name!("for"), ns::RETRACTION))
        .append(Element::builder("body", ns::CLIENT).append(FALLBACK_TEXT))
        .append(Element::bare("store", ns::HINTS));
    (Kind::Message(kind), message.build())
}

fn moderation(name: &str, retracted: &str) -> (Kind, Element) {
    let request = Element::builder("moderate", ns::MODERATION)
        .set(name!("id"), retracted)
        .append(Element::bare("retract", ns::RETRACTION));
    let iq = Element::builder("iq", ns::CLIENT).set(name!("type"), IqType::Set.name()).set(name!("id"), name);
    (Kind::Iq(IqType::Set), iq.append(request).build())
}
