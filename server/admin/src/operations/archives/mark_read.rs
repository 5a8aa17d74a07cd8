//! Marks a conversation as read.

use althing_engine::routing::rooms::is_room;
use althing_modules::displayed::{Mark, Marked, mark_read};

use crate::operations::parse_address;
use crate::operations::prelude::*;

/// Mark a conversation as read
///
/// Moves the user's read position forward, never back, and notifies the user's clients (XEP-0490). The other party is not notified.
/// In a room, only members have a position.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MarkConversationRead {
    /// The address of the user.
    pub user: String,
    /// The address of the contact or the room.
    pub with: String,
    /// The id of the last message that the user has seen. The default is the conversation's last message.
    pub id: Option<String>,
}

impl Operation for MarkConversationRead {
    type Output = Changed;

    const SPEC: Spec = Spec::post(
        "mark_conversation_read",
        "/v1/users/{user}/conversations/{with}/read",
        Scope::MessagesSend,
    )
    .example(r#"{"user": "ann@example.org", "with": "ben@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let user = call.account_to_change(&self.user).await?;
        let with = parse_address(&self.with)?.into_bare();
        if is_room(call.node, &with) {
            call.room(&self.with)?;
        }
        call.need_existing(&user).await?;
        let mark = self.id.as_deref().map_or(Mark::Last, Mark::Id);
        match mark_read(call.node, &user, &with, mark).await? {
            Marked::NoMessage if self.id.is_some() => {
                Err(Error::not_found("the conversation has no message with this id"))
            }
            marked => Ok(Changed { changed: marked == Marked::Moved }),
        }
    }
}
