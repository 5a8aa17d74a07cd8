//! Measures the data of an account.

use althing_storage::{MeasureAccount, Usage};

use super::no_account;
use crate::operations::prelude::*;

/// Get a user's storage usage
///
/// This reads all of the user's data, so avoid calling it often.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetUsage {
    /// The address: `name@domain`.
    pub user: String,
}

/// How much data a user has in the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UserUsage {
    /// One item for each kind of data that the user has.
    pub items: Vec<StoredData>,
}

/// The size of one kind of data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredData {
    /// The kind, such as `accounts`. The names can differ between releases.
    pub data: String,
    /// The number of rows.
    pub rows: u64,
    /// Their size before compression.
    pub bytes: u64,
}

impl From<Usage> for StoredData {
    fn from(Usage { concern, rows, bytes }: Usage) -> Self {
        StoredData { data: concern, rows, bytes }
    }
}

impl Operation for GetUsage {
    type Output = UserUsage;

    const SPEC: Spec = Spec::get("get_usage", "/v1/users/{user}/usage", Scope::UsersRead)
        .example(r#"{"user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<UserUsage, Error> {
        let user = call.account(&self.user)?;
        call.provide(&user).await?;
        let usage = call.node.storage.ask(MeasureAccount { user: user.clone() }).await?;
        if usage.is_empty() {
            return Err(no_account(&user));
        }
        Ok(UserUsage { items: usage.into_iter().map(StoredData::from).collect() })
    }
}
