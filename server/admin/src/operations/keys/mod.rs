//! The keys of the HTTP API.

mod create;
mod list;
mod revoke;
pub(crate) mod secret;

use althing_storage::ApiKey;

use crate::operations::prelude::*;

pub use create::{CreateKey, NewKey};
pub use list::ListKeys;
pub use revoke::RevokeKey;

pub(super) const TABLE: &[Entry] =
    &[Entry::of::<CreateKey>(), Entry::of::<ListKeys>(), Entry::of::<RevokeKey>()];

/// A key, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Key {
    /// Its name, which the log shows for its changes.
    pub name: String,
    /// The key's permissions.
    pub scopes: Vec<Scope>,
    /// The domains that the key is restricted to. Empty if it applies to all.
    pub domains: Vec<String>,
    /// When it was created.
    pub created: Time,
    /// When it expires. Null if it does not.
    pub expires: Option<Time>,
    /// When it was last used, to the minute. Null if it was never used.
    pub last_used: Option<Time>,
}

impl From<ApiKey> for Key {
    fn from(key: ApiKey) -> Self {
        Key {
            scopes: scopes_of(&key),
            name: key.name,
            domains: key.domains,
            created: Time(key.created),
            expires: key.expires.map(Time),
            last_used: key.last_used.map(Time),
        }
    }
}

/// The scopes of a key that this release knows. The others permit no operation of this release.
pub(crate) fn scopes_of(key: &ApiKey) -> Vec<Scope> {
    key.scopes.iter().filter_map(|name| Scope::named(name)).collect()
}
