//! Lists the keys.

use althing_plugins::api::KEY_PREFIX;
use althing_storage::{ApiKey, ListApiKeys};

use crate::operations::prelude::*;
use crate::operations::scopes;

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

/// A key, without its secret.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Key {
    /// Its name, which the log shows for its changes.
    pub name: String,
    /// The key's permissions.
    pub scopes: Vec<Scope>,
    /// Additional permissions that the key has because it was created before these scopes existed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub implied_scopes: Vec<Scope>,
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
            scopes: scopes::known(&key.scopes),
            implied_scopes: scopes::implied(&key.scopes),
            name: key.name,
            domains: key.domains,
            created: Time(key.created),
            expires: key.expires.map(Time),
            last_used: key.last_used.map(Time),
        }
    }
}

impl Key {
    /// The names of all its scopes, for display.
    pub fn scope_labels(&self) -> Vec<String> {
        let implied = self.implied_scopes.iter().map(|scope| format!("{} (implied)", scope.name()));
        self.scopes.iter().map(|scope| scope.name().to_owned()).chain(implied).collect()
    }
}

impl Operation for ListKeys {
    type Output = Page<Key>;

    const SPEC: Spec = Spec::get("list_keys", "/v1/keys", Scope::All);

    async fn run(self, call: &Call<'_>) -> Result<Page<Key>, Error> {
        let mut keys = call.node.storage.ask(ListApiKeys).await?;
        keys.retain(|key| !key.name.starts_with(KEY_PREFIX));
        keys.retain(|key| self.after.as_ref().is_none_or(|after| key.name > *after));
        keys.sort_by(|a, b| a.name.cmp(&b.name));

        let next = self.limit.truncate(&mut keys).map(|key| key.name.clone());
        Ok(Page { items: keys.into_iter().map(Key::from).collect(), next })
    }
}
