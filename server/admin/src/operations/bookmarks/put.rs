//! Adds or changes a bookmark.

use althing_modules::pubsub::account_bookmarks::{AccountBookmarks, BookmarkChange};
use althing_proto::roster::MAX_TEXT_BYTES;

use super::{Notify, parse_room};
use crate::operations::prelude::*;
use crate::operations::values::check_text;

/// Add or change a user's bookmark
///
/// The user's clients are notified, and list the room. A bookmark does not create the room or make the user a member. A password and
/// other data that clients have stored in the bookmark are preserved.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PutBookmark {
    /// The address of the account.
    pub user: String,
    /// The address of a room on any server.
    pub room: String,
    /// The name that clients show for the room. An empty string removes it; by default it is unchanged.
    pub name: Option<String>,
    /// The user's nickname in the room. An empty string removes it; by default it is unchanged.
    pub nick: Option<String>,
    /// Whether clients join the room automatically. The default is true, unless the request sets only `notify`.
    pub autojoin: Option<bool>,
    /// Which messages alert the user. By default it is unchanged.
    pub notify: Option<Notify>,
}

impl Operation for PutBookmark {
    type Output = Changed;

    const SPEC: Spec = Spec::put("put_bookmark", "/v1/users/{user}/bookmarks/{room}", Scope::UsersWrite)
        .errors(&[ErrorKind::Conflict, ErrorKind::Full])
        .example(r#"{"user": "ann@example.org", "room": "team@conference.example.org", "name": "Team"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let user = call.account_to_change(&self.user).await?;
        let room = parse_room(&self.room)?;
        call.name_target(&room);
        for text in [&self.name, &self.nick].into_iter().flatten() {
            check_text(text)?;
            if text.len() > MAX_TEXT_BYTES {
                let detail = format!("a name or a nickname may have at most {MAX_TEXT_BYTES} bytes");
                return Err(Error::invalid(detail));
            }
        }
        call.need_existing(&user).await?;

        // Muting a room must not make the user's clients join it.
        let is_only_notify = self.notify.is_some() && self.name.is_none() && self.nick.is_none();
        let default_autojoin = if is_only_notify { None } else { Some(true) };
        let change = BookmarkChange {
            name: self.name,
            nick: self.nick,
            autojoin: self.autojoin.or(default_autojoin),
            notify: self.notify.map(Into::into),
        };

        let changed = AccountBookmarks::of(call.node, &user).put(&room, &change).await?;
        if changed {
            tracing::info!(jid = %user, "bookmark changed by {}", call.caller.role);
        }
        Ok(Changed { changed })
    }
}
