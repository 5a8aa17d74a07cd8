//! The released operations on API keys, which know only the scopes of [`Scope`].

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use althing_storage::ApiKey;

use super::convert_page;
use crate::operations::keys::{NewKey, create, list};
use crate::operations::values::{Limit, Page, Time};
use crate::operations::{AnyScope, Call, Error, Operation, Scope, Spec};

/// Create a key
///
/// The secret is returned only in this response.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateKey {
    /// Its name: up to 64 letters, digits, `-`, `_` and `.`, beginning with a letter or digit.
    pub name: String,
    /// The key's permissions.
    pub scopes: Vec<Scope>,
    /// The domains that the key is restricted to. If empty, it applies to all.
    #[serde(default)]
    pub domains: Vec<String>,
    /// When it expires. If omitted, it never expires.
    pub expires: Option<Time>,
}

impl Operation for CreateKey {
    type Output = NewKey;

    const SPEC: Spec = create::CreateKey::SPEC;

    async fn run(self, call: &Call<'_>) -> Result<NewKey, Error> {
        let CreateKey { name, scopes, domains, expires } = self;
        let scopes = scopes.into_iter().map(AnyScope::from).collect();
        create::CreateKey { name, scopes, domains, expires }.run(call).await
    }
}

/// List the keys
///
/// Results are sorted by name. Expired keys stay until they are revoked.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListKeys {
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

impl Operation for ListKeys {
    type Output = Page<Key>;

    const SPEC: Spec = list::ListKeys::SPEC;

    async fn run(self, call: &Call<'_>) -> Result<Page<Key>, Error> {
        let ListKeys { after, limit } = self;
        Ok(convert_page(list::ListKeys { after, limit }.run(call).await?))
    }
}

/// A key, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Key {
    /// Its name, which the log shows for its changes.
    pub name: String,
    /// The key's permissions.
    #[serde(deserialize_with = "read_released_scopes")]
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

/// A node also lists the added scopes, which a [`Key`] cannot hold.
fn read_released_scopes<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<Scope>, D::Error> {
    let names = Vec::<String>::deserialize(deserializer)?;
    Ok(names.iter().filter_map(|name| Scope::named(name)).collect())
}

impl From<list::Key> for Key {
    fn from(key: list::Key) -> Self {
        Key {
            name: key.name,
            scopes: key.scopes.iter().filter_map(|scope| Scope::named(scope.name())).collect(),
            domains: key.domains,
            created: key.created,
            expires: key.expires,
            last_used: key.last_used,
        }
    }
}

impl From<ApiKey> for Key {
    fn from(key: ApiKey) -> Self {
        list::Key::from(key).into()
    }
}

/// A key, without its secret.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Key")]
pub struct ScopedKey {
    /// Its name, which the log shows for its changes.
    pub name: String,
    /// The key's permissions.
    pub scopes: Vec<AnyScope>,
    /// Additional permissions that the key has because it was created before these scopes existed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub implied_scopes: Vec<AnyScope>,
    /// The domains that the key is restricted to. Empty if it applies to all.
    pub domains: Vec<String>,
    /// When it was created.
    pub created: Time,
    /// When it expires. Null if it does not.
    pub expires: Option<Time>,
    /// When it was last used, to the minute. Null if it was never used.
    pub last_used: Option<Time>,
}

impl From<ApiKey> for ScopedKey {
    fn from(key: ApiKey) -> Self {
        let list::Key { name, scopes, implied_scopes, domains, created, expires, last_used, .. } = key.into();
        ScopedKey { name, scopes, implied_scopes, domains, created, expires, last_used }
    }
}

impl ScopedKey {
    /// The names of all its scopes, for display.
    pub fn scope_labels(&self) -> Vec<String> {
        list::label_scopes(&self.scopes, &self.implied_scopes)
    }
}
