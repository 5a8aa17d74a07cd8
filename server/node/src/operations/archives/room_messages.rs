//! Reads the archive of a room.

use schemars::JsonSchema;
use serde::Deserialize;

use althing_storage::{GetRoomHead, ReadRoomArchive};

use super::{ArchivedMessage, Filter, MessageOrder, page_of, unknown_cursor};
use crate::operations::values::{Limit, Page, Time};
use crate::operations::{Call, Error, Method, Operation, Scope, Spec};

/// Read the archive of a room
///
/// It has the messages to all occupants, with reactions and markers. Of a room without an archive, it has only the recent history.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListRoomMessages {
    /// The address of the room.
    pub room: String,
    /// Only messages of this account, or of this occupant: the address of the room, a slash and the nickname.
    pub with: Option<String>,
    /// Only messages from this time on.
    pub start: Option<Time>,
    /// Only messages up to and including this time.
    pub end: Option<Time>,
    /// The order of the messages.
    #[serde(default)]
    pub order: MessageOrder,
    /// The value of `next` in the previous page, or the `id` of a message. The page begins after it, in the requested order.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

impl Operation for ListRoomMessages {
    type Output = Page<ArchivedMessage>;

    const SPEC: Spec = Spec {
        name: "list_room_messages",
        method: Method::Get,
        path: "/v1/rooms/{room}/messages",
        scope: Scope::MessagesRead,
        errors: &[],
        is_long: false,
        example: r#"{"room": "team@conference.example.org", "with": "ben@example.org", "order": "newest_first"}"#,
    };

    async fn run(self, call: &Call<'_>) -> Result<Page<ArchivedMessage>, Error> {
        let ListRoomMessages { room, with, start, end, order, after, limit } = self;
        let room = call.room(&room)?;
        let query = Filter { with, start, end, order, after, limit }.into_query()?;
        if call.node.storage.ask(GetRoomHead { room: room.clone() }).await?.is_none() {
            return Err(Error::not_found(format!("there is no room {room}")));
        }
        let page = call.node.storage.ask(ReadRoomArchive { room, query }).await?.map_err(unknown_cursor)?;
        Ok(page_of(page.messages, order, page.complete, page.looked))
    }
}
