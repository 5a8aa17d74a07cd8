//! Removes all that a user has written in a room.

use althing_modules::rooms::operator;
use althing_modules::rooms::purge::{self, Purge, Purged};
use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;
use althing_proto::stanza_id::StanzaId;

use super::{invalid_cursor, parse_member};
use crate::operations::prelude::*;

/// Remove all of a user's messages from a room
///
/// Each message becomes a tombstone in the archive, and the room asks the clients to remove it (XEP-0425). The newest come
/// first. Each call runs for a few seconds: repeat it with `after` until `next` is null. Ban the user first to prevent
/// further posts.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PurgeRoomMessages {
    /// The address of the room, such as `team@conference.example.org`.
    pub room: String,
    /// The real address of the author, on any server.
    pub user: String,
    /// The reason, which the occupants see. Up to 1,024 bytes.
    pub reason: Option<String>,
    /// The value of `next` in the previous result.
    pub after: Option<String>,
}

/// The result of one purge call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PurgedRoomMessages {
    /// The number of messages.
    pub removed: u64,
    /// The value of `after` for the next call. Null once the whole archive has been searched.
    pub next: Option<String>,
}

impl Operation for PurgeRoomMessages {
    type Output = PurgedRoomMessages;

    const SPEC: Spec =
        Spec::delete("purge_room_messages", "/v1/rooms/{room}/authors/{user}/messages", Scope::RoomsWrite)
            .errors(&[ErrorKind::Conflict, ErrorKind::Full])
            .example(
                r#"{"room": "team@conference.example.org", "user": "eve@example.net", "reason": "Spam"}"#,
            );

    async fn run(self, call: &Call<'_>) -> Result<PurgedRoomMessages, Error> {
        let room = call.room(&self.room)?;
        let author = parse_author(call, &self.user, &room)?;
        call.name_target(&author);
        let before = parse_cursor(self.after.as_deref())?;
        let request = Purge { room, author, reason: self.reason, before };
        let Purged { removed, next } = purge::purge(call.node, request, &call.caller.role).await?;
        Ok(PurgedRoomMessages { removed, next: next.map(|id| id.to_string()) })
    }
}

/// Preview the removal of a user's messages from a room
///
/// Counts what `purge_room_messages` would remove, and changes nothing. Repeat it with `after` until `next` is null.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PreviewRoomPurge {
    /// The address of the room, such as `team@conference.example.org`.
    pub room: String,
    /// The real address of the author, on any server.
    pub user: String,
    /// The value of `next` in the previous result.
    pub after: Option<String>,
}

impl Operation for PreviewRoomPurge {
    type Output = PurgedRoomMessages;

    const SPEC: Spec = Spec::get("preview_room_purge", "/v1/rooms/{room}/authors/{user}/purge", Scope::All)
        .example(r#"{"room": "team@conference.example.org", "user": "eve@example.net"}"#);

    async fn run(self, call: &Call<'_>) -> Result<PurgedRoomMessages, Error> {
        let room = call.room(&self.room)?;
        let author = parse_author(call, &self.user, &room)?;
        let before = parse_cursor(self.after.as_deref())?;
        operator::overview(call.node, &room).await?;
        let (ids, next) = purge::find(call.node, &room, &author, before, purge::has_content).await?;
        Ok(PurgedRoomMessages { removed: ids.len() as u64, next: next.map(|id| id.to_string()) })
    }
}

fn parse_author(call: &Call<'_>, text: &str, room: &BareJid) -> Result<BareJid, Error> {
    let author = parse_member(call, text, Affiliation::Outcast)?;
    // The archive would take the room's address for that of all occupants.
    if author == *room || author.node().is_none() {
        return Err(Error::invalid(format!("{author} is not a user: write user@domain")));
    }
    Ok(author)
}

fn parse_cursor(after: Option<&str>) -> Result<Option<StanzaId>, Error> {
    after.map(str::parse::<StanzaId>).transpose().map_err(|_| invalid_cursor())
}
