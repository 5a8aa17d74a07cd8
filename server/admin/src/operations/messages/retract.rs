//! Retracts a message (XEP-0424), or moderates one in the name of its room (XEP-0425).

use serde_json::json;

use althing_engine::routing::messages::submission::{Submission, find_sent, submit_retraction};
use althing_modules::archive::ChatMessage;
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, Stanza};
use althing_proto::stanza_id::StanzaId;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};

use super::{ERRORS, Parties, SentMessage, application, new_id, send_key};
use crate::operations::prelude::*;

/// XEP-0428.
const FALLBACK: &str = "urn:xmpp:fallback:0";
/// For clients that do not know retractions.
const FALLBACK_TEXT: &str = "An earlier message was retracted.";

/// Retract a message
///
/// The archives of this server keep tombstones in place of the message and its corrections, which are no longer delivered if
/// they are pending. An additional message, which the response describes, asks clients to remove it. This also works if the
/// sender or the recipient is disabled.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RetractMessage {
    /// The account that sent the message, through this API or a client. A room can retract any message posted in it.
    pub from: String,
    /// The user or the room that received the message.
    pub to: String,
    /// The id of the message, or of one of its corrections, in the archive of the sender or of the room.
    pub id: String,
    /// A unique string of up to 255 characters, such as a UUID. For 24 hours, a request with the same value and the same API
    /// key sends nothing and returns the original result, on any node.
    pub idempotency_key: Option<String>,
}

impl Operation for RetractMessage {
    type Output = SentMessage;

    const SPEC: Spec = Spec::post("retract_message", "/v1/retractions", Scope::MessagesSend)
        .errors(ERRORS)
        .example(r#"{"from": "ann@example.org", "to": "ben@example.org", "id": "5f0c6e1d9a7b4c3e8d2f1a0b9c8d7e6f"}"#);

    async fn run(self, call: &Call<'_>) -> Result<SentMessage, Error> {
        let Parties { from, to, is_for_room, is_room_event } =
            Parties::parse(call, &self.from, &self.to).await?;
        if is_room_event {
            return Err(Error::invalid(super::ONLY_TO_OCCUPANTS));
        }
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
        let sender = from.to_bare();
        let peer = to.to_bare();
        let chat = if is_for_room {
            None
        } else if call.node.config().settings_of(sender.domain().as_str()).archive {
            Some(ChatMessage::find(call.node, &sender, &peer, retracted).await?.ok_or_else(no_message)?)
        } else {
            return Err(Error::conflict("retractions need archive.enabled, or the domain setting archive"));
        };

        let (kind, element) = if let Some(message) = &chat {
            retraction(MessageType::Chat, &name, &message.unambiguous_name().await?)
        } else if from == to {
            moderation(&name, &retracted.to_string())
        } else {
            retraction(MessageType::Groupchat, &name, &retracted.to_string())
        };
        let stanza = Stanza::from_parts(kind, Some(from), Some(to), element);
        let submission = Submission {
            stanza,
            id: new_id(call)?,
            application: application(call),
            key,
            is_delivered: false,
        };

        let node = call.node;
        let removal = Box::pin(async move {
            match chat {
                Some(message) => message.retract(&name, node.now()).await,
                // A room removes the message when it commits the retraction.
                None => Ok(()),
            }
        });
        Ok(submit_retraction(node, submission, removal).await?.into())
    }
}

fn no_message() -> Error {
    Error::not_found("the archive has no message with this id from this sender to this recipient")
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
