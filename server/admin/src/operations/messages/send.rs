//! Sends a message.

use serde_json::{Value, json};

use althing_base::rules::delivery_rules::is_chat_state;
use althing_base::rules::subscription_events::is_event_element;
use althing_engine::assembly::stream_limits;
use althing_engine::routing::messages::submission::{SendError, Sent, Submission, max_message_bytes, submit};
use althing_proto::jid::Jid;
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, Stanza, is_reserved_for_server};
use althing_proto::xml::build::ElementExt;
use althing_proto::xml::reader::{StreamReader, XmlEvent};
use althing_proto::xml::{Element, name};

use super::{ERRORS, ONLY_TO_OCCUPANTS, Parties, SentMessage, application, new_id, send_key};
use crate::operations::Role;
use crate::operations::prelude::*;
use crate::operations::values::check_text;

/// XEP-0335.
const JSON: &str = "urn:xmpp:json:0";
/// XEP-0490 §5.2: the receiver must not see this, and only a session can publish it.
const DISPLAYED_STATE: &str = "urn:xmpp:mds:displayed:0";
const MAX_ID_BYTES: usize = 255;

/// Send a message
///
/// The message is treated as if a client of the sender had sent it: it is archived, copied to the other devices of both
/// users, and causes push notifications. Success means that it is committed. It needs at least one of `subject`, `body`,
/// `json` and `xml`, and can be up to 256 KiB as XML (`limits.stanza_bytes`).
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SendMessage {
    /// The sender: an account, a domain of this server for a notice, or the room that `to` names. A room can also send a
    /// MucSub event to a user of this server.
    pub from: String,
    /// The recipient: a user of any server with or without a resource, a room of this server, or an address of a component.
    pub to: String,
    /// The type. The default is `groupchat` for a room, which takes no other, and otherwise `chat`.
    #[serde(rename = "type")]
    pub kind: Option<SendType>,
    /// The subject. In a room, a subject without a body changes the subject of the room.
    pub subject: Option<String>,
    /// The text.
    pub body: Option<String>,
    /// Any JSON value, sent in a XEP-0335 container. It is archived like a text message.
    pub json: Option<Value>,
    /// Additional child elements of the message, such as `<x xmlns='jabber:x:oob'><url>https://example.org/a.png</url></x>`.
    /// Carbon copies, archive results and pubsub events are rejected, except for a room's MucSub events.
    pub xml: Option<String>,
    /// The `id` attribute, to which receipts, corrections and retractions refer. Up to 255 bytes, and unique in the
    /// conversation. The default is the `id` of the response.
    pub id: Option<String>,
    /// A unique string of up to 255 characters, such as a UUID. For 24 hours, a request with the same value and the same API
    /// key sends nothing and returns the original result, on any node.
    pub idempotency_key: Option<String>,
    /// Whether the receiver is a component that has the message already. Only components can set it.
    #[serde(skip)]
    pub is_delivered: bool,
}

/// The type of a message. A `headline` reaches only sessions that are online, and is not archived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the schema stays a plain list of words")]
pub enum SendType {
    Chat,
    Normal,
    Headline,
    Groupchat,
}

impl Operation for SendMessage {
    type Output = SentMessage;

    const SPEC: Spec = Spec::post("send_message", "/v1/messages", Scope::MessagesSend)
        .errors(ERRORS)
        .example(r#"{"from": "ann@example.org", "to": "ben@example.org", "body": "Hello"}"#);

    async fn run(self, call: &Call<'_>) -> Result<SentMessage, Error> {
        self.send(call, None, None).await
    }
}

/// A message with the attributes that only the ejabberd API has. It counts as `send_message`.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct SendStanza {
    pub(crate) message: SendMessage,
    /// The resource of the sending account. It needs no session.
    pub(crate) resource: Option<String>,
    /// The attribute `xml:lang`.
    pub(crate) language: Option<String>,
}

impl Operation for SendStanza {
    type Output = SentMessage;

    const SPEC: Spec = SendMessage::SPEC;

    async fn run(self, call: &Call<'_>) -> Result<SentMessage, Error> {
        self.message.send(call, self.resource.as_deref(), self.language.as_deref()).await
    }
}

impl SendMessage {
    async fn send(
        self,
        call: &Call<'_>,
        resource: Option<&str>,
        language: Option<&str>,
    ) -> Result<SentMessage, Error> {
        let Parties { mut from, to, is_for_room, is_room_event } =
            Parties::parse(call, &self.from, &self.to).await?;
        if let Some(resource) = resource {
            if is_room_event {
                return Err(Error::invalid(
                    "an event comes from the room itself: send it without a nickname",
                ));
            }
            from = Jid::from(from.to_bare().with_resource_str(resource).map_err(Error::invalid)?);
        }
        let kind = match (self.kind, is_for_room) {
            (None | Some(SendType::Groupchat), true) => MessageType::Groupchat,
            (None, false) if is_room_event => MessageType::Normal,
            (None | Some(SendType::Chat), false) => MessageType::Chat,
            (Some(SendType::Normal), false) => MessageType::Normal,
            (Some(SendType::Headline), false) => MessageType::Headline,
            _ => {
                return Err(Error::invalid(
                    "the type groupchat is required for rooms on this server, and not allowed for other \
                     recipients",
                ));
            }
        };
        let SendMessage { subject, body, json, xml, .. } = &self;
        let content = json!([
            Self::SPEC.name,
            from.as_str(),
            to.as_str(),
            kind.name(),
            subject,
            body,
            json,
            xml,
            self.id
        ]);
        let key = send_key(call, self.idempotency_key.as_deref(), &content)?;
        let id = new_id(call)?;

        let mut message = self.content(call, kind, is_room_event)?;
        if is_room_event && !message.children().any(is_event_element) {
            return Err(Error::invalid(ONLY_TO_OCCUPANTS));
        }
        // A room fills in the archive id, which it chooses itself. The tombstones of a retraction need an id before that.
        let is_named_by_room = is_for_room && !message.has_child("retract", ns::RETRACTION);
        if let Some(name) = self.id.or_else(|| (!is_named_by_room).then(|| id.to_string())) {
            if !(1..=MAX_ID_BYTES).contains(&name.len()) {
                return Err(Error::invalid(format!("an id must have 1 to {MAX_ID_BYTES} bytes")));
            }
            check_text(&name)?;
            message.set(name!("id"), name);
        }
        message.set(name!("type"), kind.name());
        if let Some(language) = language {
            message.set_lang(language);
        }
        let message = Stanza::from_parts(Kind::Message(kind), Some(from), Some(to), message);
        // As a client's would be. An error would make an event handler retry, and hold up all other users.
        let may_be_discarded = call.caller.is_plugin() && is_chat_state(&message);
        let submission = Submission {
            stanza: message,
            id,
            application: application(call),
            key,
            is_delivered: self.is_delivered,
        };
        match submit(call.node, submission).await {
            Err(SendError::Offline | SendError::Full) if may_be_discarded => {
                Ok(Sent { id, stamp: call.node.now(), is_repeated: false }.into())
            }
            sent => Ok(sent?.into()),
        }
    }

    /// The message without its attributes.
    fn content(&self, call: &Call<'_>, kind: MessageType, is_room_event: bool) -> Result<Element, Error> {
        let mut message = Element::bare("message", ns::CLIENT);
        for (name, text) in [("subject", &self.subject), ("body", &self.body)] {
            if let Some(text) = text {
                check_text(text)?;
                message.append_child(Element::builder(name, ns::CLIENT).append(text.as_str()).build());
            }
        }
        if let Some(json) = &self.json {
            // JSON escapes all other characters that XML forbids.
            let text = json.to_string().replace('\u{fffe}', "\\ufffe").replace('\u{ffff}', "\\uffff");
            message.append_child(Element::builder("json", JSON).append(text).build());
        }

        if let Some(xml) = &self.xml {
            for child in parse_children(call, xml)?.children() {
                if child.has_ns(DISPLAYED_STATE) {
                    return Err(Error::invalid(format!("only clients can send {DISPLAYED_STATE}")));
                }
                // XEP-0356 §5 exists so that a component can provide PEP for the server.
                let is_exempt = matches!(call.caller.role, Role::Component { .. })
                    || is_room_event && is_event_element(child);
                if is_reserved_for_server(child) && !is_exempt {
                    let name = child.name();
                    let namespace = child.ns();
                    return Err(Error::invalid(format!(
                        "only the server can send <{name} xmlns='{namespace}'/>"
                    )));
                }
                message.append_child(child.clone());
            }
        }

        if message.children().next().is_none() {
            return Err(Error::invalid("a message needs a subject, a body, json or xml"));
        }
        let has_hint = message.children().any(|child| child.has_ns(ns::HINTS));
        if self.json.is_some() && self.body.is_none() && kind != MessageType::Headline && !has_hint {
            message.append_child(Element::bare("store", ns::HINTS));
        }
        Ok(message)
    }
}

/// Parses `xml` as the content of a client's message. Returns this message.
fn parse_children(call: &Call<'_>, xml: &str) -> Result<Element, Error> {
    let limit = max_message_bytes(call.node);
    if xml.len() > limit {
        return Err(Error::new(ErrorKind::TooLarge, format!("xml may have at most {limit} bytes")));
    }
    let document = format!("<message xmlns='{}'>{xml}</message>", ns::CLIENT);
    let mut rest = document.as_bytes();
    match StreamReader::document(stream_limits(&call.node.config())).next(&mut rest) {
        Ok(Some(XmlEvent::Element(message))) if rest.is_empty() && message.text().trim().is_empty() => {
            Ok(message)
        }
        Ok(_) => Err(Error::invalid("xml must consist of complete elements")),
        Err(error) => Err(Error::invalid(format!("xml cannot be read: {error}"))),
    }
}
