//! Exports the personal data of a user.

use althing_storage::StorageError;
use althing_transfer::{InvalidCursor, PersonalPage, personal_page};

use crate::operations::prelude::*;

/// Export a user's data
///
/// Returns one XEP-0227 document in pages: repeat the call with `after` until `next` is null, and concatenate the values of `xml`.
/// It contains the account, its messages, the user's own messages in all rooms, and a list of the uploaded files, but no password
/// hashes or tokens. The key also needs `users:read` and `users:login`, because clients keep secrets in private XML and PEP nodes.
/// With the scope `all`, it also contains the values that plug-ins have stored for the user.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExportUser {
    /// The address: `name@domain`.
    pub user: String,
    /// The value of `next` in the previous page.
    pub after: Option<String>,
}

/// A page of a user's export.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct UserExport {
    /// The next part of the document. It may be empty even if more follows.
    pub xml: String,
    /// The value of `after` for the next page. Null on the last page.
    pub next: Option<String>,
}

impl Operation for ExportUser {
    type Output = UserExport;

    // Unlike a `GET`, it is audited, and needs the scope `all` for an administrator's account.
    const SPEC: Spec = Spec::post("export_user", "/v1/users/{user}/export", Scope::MessagesRead)
        .example(r#"{"user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<UserExport, Error> {
        let user = call.archive_owner(&self.user)?;
        call.protect_group_role(&user).await?;
        call.caller.need(Scope::UsersRead)?;
        call.caller.need(Scope::UsersLogin)?;
        match personal_page(call.node, user, self.after, call.caller.need(Scope::All).is_ok()).await {
            Ok(PersonalPage { xml, next }) => Ok(UserExport { xml, next }),
            Err(error) if error.is::<InvalidCursor>() => Err(Error::invalid(error)),
            Err(error) => Err(match error.downcast::<StorageError>() {
                Ok(error) => error.into(),
                // The context may name a room that the caller must not know.
                Err(error) => Error::new(ErrorKind::Internal, error.root_cause()),
            }),
        }
    }
}
