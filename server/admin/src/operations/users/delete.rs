//! Deletes an account.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tracing::Instrument;

use althing_modules::remove_account;

use crate::operations::Role;
use crate::operations::prelude::*;

/// How long a request of the API waits for the end of the deletion. Other callers wait until then.
const API_WAIT: Duration = Duration::from_secs(10);

/// Delete a user
///
/// The user's sessions end, the contacts are notified, and the data of the account is deleted. The user's messages stay in rooms
/// and in the archives of others: `erase_user` removes them too. For a large account, deletion continues after the response:
/// repeat the request until `waiting_for` is null. It is not an error if the user does not exist. Rooms and pubsub nodes that
/// others can use stay without an owner, unless you call `transfer_ownership` first. Nobody can register the name afterwards,
/// unless you call `release_name`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeleteUser {
    /// The address: `name@domain`.
    pub user: String,
}

/// The progress of a user's deletion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UserDeletion {
    /// False if there was no such user.
    pub changed: bool,
    /// The step that the deletion is waiting for. Null if the user is gone, and `put_user` can assign the name again.
    pub waiting_for: Option<String>,
}

impl Operation for DeleteUser {
    type Output = UserDeletion;

    const SPEC: Spec = Spec::delete("delete_user", "/v1/users/{user}", Scope::UsersWrite)
        .long_running()
        .example(r#"{"user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<UserDeletion, Error> {
        let user = call.account_to_change(&self.user).await?;
        let node = Arc::clone(call.node);
        let role = call.caller.role.clone();
        let wait = if matches!(role, Role::Key { .. }) { API_WAIT } else { Duration::MAX };
        let deletion = async move {
            let removed = remove_account(&node, &user).await;
            if matches!(removed, Ok(true)) {
                tracing::info!(jid = %user, "account deleted by {role}");
            }
            removed
        };
        let deletion = althing_storage::with_cause(call.caller.cause(), deletion);
        // A task, so that the log has the deletion even if nobody waits for it.
        let Ok(removed) = timeout(wait, tokio::spawn(deletion.in_current_span())).await else {
            let waiting_for = Some("the deletion of the user's data".to_owned());
            return Ok(UserDeletion { changed: true, waiting_for });
        };
        let changed = removed.map_err(|error| Error::new(ErrorKind::Unknown, error))??;
        Ok(UserDeletion { changed, waiting_for: None })
    }

    fn is_pending(output: &UserDeletion) -> bool {
        output.waiting_for.is_some()
    }
}
