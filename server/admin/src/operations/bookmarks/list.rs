//! Lists the bookmarks of a user.

use althing_modules::pubsub::account_bookmarks::{AccountBookmarks, BookmarkFields};

use super::Notify;
use crate::operations::prelude::*;

/// A user's bookmark of a room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Bookmark {
    /// The address of the room.
    pub room: String,
    /// The name that clients show for the room. Null if there is none.
    pub name: Option<String>,
    /// The user's nickname in the room. Null if there is none.
    pub nick: Option<String>,
    /// Whether clients join the room automatically.
    pub autojoin: bool,
    /// Which messages alert the user. Null for the room's default.
    #[serde(default)]
    pub notify: Option<Notify>,
}

/// List a user's bookmarks
///
/// Results are sorted by address. Passwords of rooms are omitted.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListBookmarks {
    /// The address of the account.
    pub user: String,
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

impl Operation for ListBookmarks {
    type Output = Page<Bookmark>;

    const SPEC: Spec = Spec::get("list_bookmarks", "/v1/users/{user}/bookmarks", Scope::UsersRead)
        .example(r#"{"user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Page<Bookmark>, Error> {
        let user = call.account(&self.user)?;
        call.need_existing(&user).await?;

        let bookmarks = AccountBookmarks::of(call.node, &user);
        let all = bookmarks.all().await?;
        let settings = bookmarks.notify_settings().await?;

        let mut items: Vec<_> = all
            .into_iter()
            .filter(|(room, _)| self.after.as_ref().is_none_or(|after| room > after))
            .map(|(room, BookmarkFields { name, nick, autojoin })| {
                let notify = settings.get(&room).copied().map(Notify::from);
                Bookmark { room, name, nick, autojoin, notify }
            })
            .collect();
        items.sort_by(|one, other| one.room.cmp(&other.room));
        let next = self.limit.truncate(&mut items).map(|item| item.room.clone());
        Ok(Page { items, next })
    }
}
