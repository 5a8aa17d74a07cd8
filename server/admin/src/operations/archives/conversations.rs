//! Lists the conversations of a user.

use althing_modules::inbox::conversations::{self, COUNTED_WITH_PAGE, Selection};
use althing_storage::{ConversationKind, MAX_PAGE_BYTES};

use super::ArchivedMessage;
use crate::operations::prelude::*;

/// List a user's conversations
///
/// Returns the chats in the user's archive, and the local rooms that the user is a member of, most recently active first. A message
/// is read if the user's clients have marked it or a later one as displayed (XEP-0490, XEP-0333), or if the user has written in the
/// conversation since. Receipts, markers, reactions, corrections and retracted messages do not count. If another user granted the membership,
/// the room is listed only after the first join.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListConversations {
    /// The address of the user.
    pub user: String,
    /// Whether to list only conversations with unread messages.
    #[serde(default)]
    pub unread_only: bool,
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

/// A chat with a contact, or a room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Conversation {
    /// The address of the contact or the room.
    pub with: String,
    /// Whether it is a room.
    pub is_room: bool,
    /// The room's name, or the contact's name in the user's roster or else in the contact's profile. Null if there is none.
    pub name: Option<String>,
    /// Whether it is a room without messages. Then `last_message` is a placeholder with an empty `id` and the room's creation time.
    pub is_empty: bool,
    /// The last message, from either side.
    pub last_message: ArchivedMessage,
    /// Whether the last message was corrected. It then has the new content, with its original id and time.
    pub edited: bool,
    /// The number of unread messages.
    pub unread: u64,
    /// False if counting has stopped at a limit, usually after 10,000 messages. Then more may be unread.
    pub unread_is_exact: bool,
}

/// A page of a user's conversations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ConversationPage {
    /// The items. A page may be shorter than requested even if more follow.
    pub items: Vec<Conversation>,
    /// The value of `after` for the next page. Null on the last page.
    pub next: Option<String>,
    /// True if old conversations may be missing because the search has stopped at a limit.
    pub truncated: bool,
    /// The number of unread messages in all conversations. Null after the first page.
    pub unread_total: Option<u64>,
    /// False if `unread_total` is a lower bound. Null after the first page.
    pub unread_total_is_exact: Option<bool>,
}

impl Operation for ListConversations {
    type Output = ConversationPage;

    const SPEC: Spec = Spec::get("list_conversations", "/v1/users/{user}/conversations", Scope::MessagesRead)
        .example(r#"{"user": "ann@example.org", "limit": 20}"#);

    async fn run(self, call: &Call<'_>) -> Result<ConversationPage, Error> {
        let user = call.archive_owner(&self.user)?;
        // On a later page, the total would need a second search.
        let has_total = self.after.is_none();
        let selection = Selection {
            after: self.after.map(|after| after.parse()).transpose().map_err(Error::invalid)?,
            limit: self.limit.0,
            max_bytes: MAX_PAGE_BYTES,
            is_unread_only: self.unread_only,
            counted: if has_total { COUNTED_WITH_PAGE } else { 0 },
        };

        call.need_existing(&user).await?;
        let found =
            conversations::list(call.node, &user, &selection, |host| call.caller.has_domain(host)).await?;

        let next = found.next().map(|position| position.to_string());
        let truncated = !found.is_complete;
        let unread_total = has_total.then_some(found.totals.unread_messages);
        let unread_total_is_exact = has_total.then_some(found.totals.is_exact);
        let items = found.page.into_iter().map(|conversation| Conversation {
            with: conversation.with.to_string(),
            is_room: conversation.kind == ConversationKind::Room,
            name: conversation.name,
            is_empty: conversation.last.is_none(),
            last_message: conversation
                .last
                .map_or_else(|| placeholder(Time(conversation.time)), ArchivedMessage::from),
            edited: conversation.is_edited,
            unread: conversation.unread,
            unread_is_exact: conversation.is_exact,
        });
        Ok(ConversationPage { items: items.collect(), next, truncated, unread_total, unread_total_is_exact })
    }
}

/// Stands for the last message of an empty room, because existing clients rely on that field never being null.
fn placeholder(time: Time) -> ArchivedMessage {
    ArchivedMessage {
        id: String::new(),
        time,
        from: None,
        to: None,
        author: None,
        kind: "groupchat".to_owned(),
        body: None,
        json: None,
        retracted: false,
        xml: String::new(),
    }
}
