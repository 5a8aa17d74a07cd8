//! Removes a bookmark.

use althing_modules::pubsub::account_bookmarks::AccountBookmarks;

use super::parse_room;
use crate::operations::prelude::*;

/// Remove a user's bookmark
///
/// The user's clients are notified, and usually leave the room. The user's membership is unchanged.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveBookmark {
    /// The address of the account.
    pub user: String,
    /// The address of the room.
    pub room: String,
}

impl Operation for RemoveBookmark {
    type Output = Changed;

    const SPEC: Spec =
        Spec::delete("remove_bookmark", "/v1/users/{user}/bookmarks/{room}", Scope::UsersWrite)
            .errors(&[ErrorKind::Conflict, ErrorKind::Full])
            .example(r#"{"user": "ann@example.org", "room": "team@conference.example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let user = call.account_to_change(&self.user).await?;
        let room = parse_room(&self.room)?;
        call.name_target(&room);
        call.need_existing(&user).await?;
        if !AccountBookmarks::of(call.node, &user).remove(&room).await? {
            return Err(Error::not_found(format!("{user} has no bookmark for {room}")));
        }
        tracing::info!(jid = %user, "bookmark removed by {}", call.caller.role);
        Ok(Changed { changed: true })
    }
}
