//! Reads and searches the archive of a user or of a room.

use althing_modules::{ArchiveOf, Words};
use althing_proto::stanza_id::StanzaId;
use althing_storage::{ArchiveQuery, GetRoomHead};

use super::{ArchivedMessage, MessageOrder};
use crate::operations::parse_address;
use crate::operations::prelude::*;

/// Declares an input with the owner of the archive, `with`, and the fields that all archives understand.
macro_rules! archive_input {
    ($(#[$about:meta])* $name:ident { $(#[$about_owner:meta])* $owner:ident, $(#[$about_with:meta])* with, }) => {
        $(#[$about])*
        #[derive(Debug, Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            $(#[$about_owner])*
            pub $owner: String,
            $(#[$about_with])*
            pub with: Option<String>,
            /// Only messages whose text contains each of these words, even as a substring. Case and accents do not matter. Up to 16
            /// words. A request scans only part of the archive, so a page can be empty: continue until `next` is null.
            pub text: Option<String>,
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

        impl $name {
            fn selection(&self) -> Result<Selection, Error> {
                let backwards = self.order == MessageOrder::NewestFirst;
                let cursor = Vec::from_iter(self.after.as_deref().map(StanzaId::named));
                let (before, after) = if backwards { (cursor, Vec::new()) } else { (Vec::new(), cursor) };
                let query = ArchiveQuery {
                    with: self.with.as_deref().map(parse_address).transpose()?,
                    start: self.start.as_ref().map(|time| time.0),
                    end: self.end.as_ref().map(|time| time.0),
                    limit: self.limit.0 as u32,
                    before,
                    after,
                    backwards,
                    ..ArchiveQuery::default()
                };
                let words = Words::parse(self.text.as_deref().unwrap_or_default());
                Ok(Selection { query, words: words.map_err(|error| Error::new(ErrorKind::Invalid, error))? })
            }
        }
    };
}

archive_input! {
    /// Read or search a user's archive
    ///
    /// The archive contains the messages that the user has sent and received, with receipts and markers. Room messages are in each room's
    /// archive.
    ListUserMessages {
        /// The address of the user.
        user,
        /// Only messages from and to this address. Without a resource, it matches all resources.
        with,
    }
}

archive_input! {
    /// Read or search a room's archive
    ///
    /// The archive contains group chat messages, including reactions and markers. If archiving is off, only recent history is
    /// available.
    ListRoomMessages {
        /// The address of the room.
        room,
        /// Only messages of this account, or of this occupant: the address of the room, a slash and the nickname.
        with,
    }
}

/// The messages that a request asks for.
struct Selection {
    query: ArchiveQuery,
    words: Words,
}

impl Selection {
    async fn read(&self, call: &Call<'_>, archive: ArchiveOf<'_>) -> Result<Page<ArchivedMessage>, Error> {
        let mut page = archive.read(&call.node.storage, &self.query, &self.words).await?.map_err(|_| {
            Error::not_found(
                "the archive has no message with the id in \"after\"; if it has expired, query by time",
            )
        })?;
        if self.query.backwards {
            page.messages.reverse();
        }

        let last = page.looked.or(page.messages.last().map(|message| message.archived.id));
        let next = if page.complete { None } else { last.map(|id| id.to_string()) };
        Ok(Page { items: page.messages.into_iter().map(Into::into).collect(), next })
    }
}

impl Operation for ListUserMessages {
    type Output = Page<ArchivedMessage>;

    const SPEC: Spec = Spec::get("list_user_messages", "/v1/users/{user}/messages", Scope::MessagesRead)
        .example(r#"{"user": "ann@example.org", "with": "ben@example.org", "order": "newest_first"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Page<ArchivedMessage>, Error> {
        let user = call.archive_owner(&self.user)?;
        let selection = self.selection()?;
        call.need_existing(&user).await?;
        selection.read(call, ArchiveOf::User(&user)).await
    }
}

impl Operation for ListRoomMessages {
    type Output = Page<ArchivedMessage>;

    const SPEC: Spec = Spec::get("list_room_messages", "/v1/rooms/{room}/messages", Scope::MessagesRead)
        .example(
            r#"{"room": "team@conference.example.org", "with": "ben@example.org", "order": "newest_first"}"#,
        );

    async fn run(self, call: &Call<'_>) -> Result<Page<ArchivedMessage>, Error> {
        let room = call.room(&self.room)?;
        let selection = self.selection()?;
        if call.node.storage.ask(GetRoomHead { room: room.clone() }).await?.is_none() {
            return Err(Error::not_found(format!("there is no room {room}")));
        }
        selection.read(call, ArchiveOf::Room(&room)).await
    }
}
