//! Deletes an account, and removes what its user has written elsewhere.

use althing_services::erasure::{self, Position, Removed};

use crate::operations::prelude::*;
use crate::operations::values::{decode_cursor, encode_cursor};

/// Erase a user
///
/// This deletes the user, and removes what the user has written in rooms, in the archives of other users, in pubsub nodes and
/// in reports, across all domains. It cannot be undone. It also works for a user who is already deleted. Each call runs for a
/// few seconds: repeat it with `after` until `next` is null. After an error, retry the last call or start over.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EraseUser {
    /// The address: `name@domain`.
    pub user: String,
    /// The value of `next` in the previous result.
    pub after: Option<String>,
}

/// The progress of an erasure, and how much this call removed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UserErasure {
    /// Messages that other users have received, and stanzas queued for remote servers.
    pub messages: u64,
    /// Messages in rooms.
    pub room_messages: u64,
    /// Items in the pubsub nodes of others.
    pub items: u64,
    /// Abuse reports.
    pub reports: u64,
    /// A human-readable description of the next stage. Null if the erasure is complete.
    pub stage: Option<String>,
    /// The value of `after` for the next call. Null if the erasure is complete.
    pub next: Option<String>,
}

impl Operation for EraseUser {
    type Output = UserErasure;

    // It needs every scope, because it changes the archives of all domains, also those of administrators.
    const SPEC: Spec = Spec::post("erase_user", "/v1/users/{user}/erasure", Scope::All)
        .example(r#"{"user": "ben@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<UserErasure, Error> {
        let user = call.account_to_change(&self.user).await?;
        let position: Position = decode_cursor(self.after.as_deref())?;
        let (removed, next) = erasure::erase(call.node, &user, position).await?;
        if next.is_none() {
            tracing::info!(jid = %user, "user erased by {}", call.caller.role);
        }
        describe(removed, next.as_ref())
    }
}

/// Preview the erasure of a user
///
/// Counts what `erase_user` would remove besides the account, and changes nothing. Repeat it with `after` until `next` is null.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PreviewErasure {
    /// The address: `name@domain`.
    pub user: String,
    /// The value of `next` in the previous result.
    pub after: Option<String>,
}

impl Operation for PreviewErasure {
    type Output = UserErasure;

    const SPEC: Spec = Spec::get("preview_erasure", "/v1/users/{user}/erasure", Scope::All)
        .example(r#"{"user": "ben@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<UserErasure, Error> {
        let user = call.account(&self.user)?;
        let position = decode_cursor(self.after.as_deref())?;
        let (found, next) = erasure::preview(call.node, &user, position).await?;
        describe(found, next.as_ref())
    }
}

fn describe(removed: Removed, next: Option<&Position>) -> Result<UserErasure, Error> {
    let Removed { messages, room_messages, items, reports } = removed;
    let stage = next.map(|next| next.stage().to_owned());
    let next = next.map(encode_cursor).transpose()?;
    Ok(UserErasure { messages, room_messages, items, reports, stage, next })
}
