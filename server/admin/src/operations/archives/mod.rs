//! The archives of users and rooms, and the conversations in them.

mod conversations;
mod mark_read;
mod messages;

use serde_json::Value;

use althing_base::rules::own_xml;
use althing_modules::archived_id;
use althing_proto::jid::Jid;
use althing_proto::ns;
use althing_proto::stanza::Stanza;
use althing_proto::xml::Element;
use althing_storage::ConversationMessage;

use super::values::payload_of;
use crate::operations::prelude::*;

pub use conversations::{Conversation, ConversationPage, ListConversations};
pub use mark_read::MarkConversationRead;
pub use messages::{ListRoomMessages, ListUserMessages};

pub(super) const TABLE: &[Entry] = &[
    Entry::of::<ListUserMessages>(),
    Entry::of::<ListRoomMessages>(),
    Entry::of::<ListConversations>(),
    Entry::of::<MarkConversationRead>(),
];

/// The order of messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MessageOrder {
    /// Oldest message first.
    #[default]
    OldestFirst,
    /// Newest message first.
    NewestFirst,
}

/// A message in an archive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ArchivedMessage {
    /// Its id in the archive, which clients know as its stanza id.
    pub id: String,
    /// When it was archived.
    pub time: Time,
    /// The sender. In a room it is the address of the room, followed by a slash and the nickname if an occupant has sent it.
    pub from: Option<String>,
    /// The recipient. Null in a room, and if a client has written to its own account without naming it.
    pub to: Option<String>,
    /// The account of the sender in a room. Null if the room itself has sent the message, and outside of rooms.
    pub author: Option<String>,
    /// The XMPP type: `chat`, `groupchat`, `normal` or `headline`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The text. Null if it has none, as in a receipt or a retracted message.
    pub body: Option<String>,
    /// The JSON payload (XEP-0335). Null if it has none, or none that is valid.
    pub json: Option<Value>,
    /// Whether it was retracted. Then its content is deleted.
    pub retracted: bool,
    /// The whole stanza.
    pub xml: String,
}

impl From<ConversationMessage> for ArchivedMessage {
    fn from(ConversationMessage { archived, author }: ConversationMessage) -> Self {
        let stanza = own_xml::read_stanza(&archived.xml);
        let element = stanza.as_ref().map(Stanza::element);
        ArchivedMessage {
            id: archived_id(archived.id, element),
            time: Time(archived.stamp),
            from: stanza.as_ref().and_then(Stanza::from).map(Jid::to_string),
            to: stanza.as_ref().and_then(Stanza::to).map(Jid::to_string),
            author: author.map(|author| author.to_string()),
            kind: element.and_then(|element| element.attr("type")).unwrap_or("normal").to_owned(),
            body: element.and_then(|element| element.get_child("body", ns::CLIENT)).map(Element::text),
            json: element.and_then(payload_of),
            retracted: archived.retracted,
            xml: String::from_utf8_lossy(&archived.xml).into_owned(),
        }
    }
}
