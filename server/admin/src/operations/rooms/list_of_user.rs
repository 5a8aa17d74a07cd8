//! Lists the rooms of a user.

use althing_modules::rooms::operator;

use super::{ListedRoom, list_rooms};
use crate::operations::prelude::*;

/// List a user's rooms
///
/// Returns the local rooms in which the user is a member, admin or owner. A key restricted to some domains gets only their rooms.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListUserRooms {
    /// The address of the account.
    pub user: String,
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

impl Operation for ListUserRooms {
    type Output = Page<ListedRoom>;

    const SPEC: Spec = Spec::get("list_user_rooms", "/v1/users/{user}/rooms", Scope::RoomsRead)
        .example(r#"{"user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Page<ListedRoom>, Error> {
        let user = call.account(&self.user)?;
        operator::check_account(call.node, &user).await?;
        list_rooms(call, &call.domains(None)?, Some(&user), self.after.as_deref(), self.limit).await
    }
}
