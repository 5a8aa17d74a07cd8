//! Revokes a key.

use althing_plugins::api::KEY_PREFIX;
use althing_storage::{RemoveApiKey, RetireApiKey};

use crate::key_sessions;
use crate::operations::prelude::*;

/// Revoke a key
///
/// Once this call returns, no node accepts new requests with the key. Its login tokens, password reset links and unused
/// invitations become invalid, and the sessions of its tokens end.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RevokeKey {
    /// The name of the key.
    pub name: String,
    /// Whether the sessions of its login tokens continue, for a routine rotation. The key then stays in the list as expired, and
    /// revoking it again without this option ends them.
    #[serde(default)]
    pub keep_sessions: bool,
}

impl Operation for RevokeKey {
    type Output = Changed;

    const SPEC: Spec =
        Spec::delete("revoke_key", "/v1/keys/{name}", Scope::All).example(r#"{"name": "shop"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let storage = &call.node.storage;
        let name = self.name.clone();
        if let Some(plugin) = name.strip_prefix(KEY_PREFIX) {
            return Err(Error::invalid(format!("to revoke this key, run `althing plugin disable {plugin}`")));
        }
        let is_found = match self.keep_sessions {
            true => storage.run(RetireApiKey { name, at: call.node.now() }).await?,
            false => storage.run(RemoveApiKey { name }).await?,
        };
        if !is_found {
            return Err(Error::not_found(format!("no key is named {}", self.name)));
        }
        // Not earlier: an unknown name may be the secret, given by mistake.
        call.name_target(&self.name);
        tracing::info!(key = self.name, "API key revoked by {}", call.caller.role);
        if !self.keep_sessions {
            Box::pin(key_sessions::end_everywhere(call.node)).await;
        }
        Ok(Changed { changed: true })
    }
}
