//! Reads the archive of a user.

use schemars::JsonSchema;
use serde::Deserialize;

use althing_storage::ReadArchive;

use super::{ArchivedMessage, Filter, MessageOrder, page_of, unknown_cursor};
use crate::operations::values::{Limit, Page, Time};
use crate::operations::{Call, Error, Method, Operation, Scope, Spec};

/// Read the archive of a user
///
/// It has the messages that the user has sent and received, with receipts and markers. Messages in rooms are in the archives of the rooms.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListUserMessages {
    /// The address of the user.
    pub user: String,
    /// Only messages from and to this address. Without a resource, it stands for all its resources.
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

impl Operation for ListUserMessages {
    type Output = Page<ArchivedMessage>;

    const SPEC: Spec = Spec {
        name: "list_user_messages",
        method: Method::Get,
        path: "/v1/users/{user}/messages",
        scope: Scope::MessagesRead,
        errors: &[],
        is_long: false,
        example: r#"{"user": "ann@example.org", "with": "ben@example.org", "order": "newest_first"}"#,
    };

    async fn run(self, call: &Call<'_>) -> Result<Page<ArchivedMessage>, Error> {
        let ListUserMessages { user, with, start, end, order, after, limit } = self;
        let user = call.account(&user)?;
        let query = Filter { with, start, end, order, after, limit }.into_query()?;
        call.need_existing(&user).await?;
        let page = call.node.storage.ask(ReadArchive { user, query }).await?.map_err(unknown_cursor)?;
        Ok(page_of(page.messages, order, page.complete, page.looked))
    }
}
