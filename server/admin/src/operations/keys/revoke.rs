//! Revokes a key.

use schemars::JsonSchema;
use serde::Deserialize;

use althing_storage::RemoveApiKey;

use crate::operations::values::Changed;
use crate::operations::{Call, Error, Operation, Scope, Spec};

/// Revoke a key
///
/// Once this call returns, no node accepts new requests with the key.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RevokeKey {
    /// The name of the key.
    pub name: String,
}

impl Operation for RevokeKey {
    type Output = Changed;

    const SPEC: Spec =
        Spec::delete("revoke_key", "/v1/keys/{name}", Scope::All).example(r#"{"name": "shop"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        if !call.node.storage.run(RemoveApiKey { name: self.name.clone() }).await? {
            return Err(Error::not_found(format!("no key is named {}", self.name)));
        }
        // Not earlier: an unknown name may be the secret, given by mistake.
        call.name_target(&self.name);
        tracing::info!(key = self.name, "API key revoked by {}", call.caller.role);
        Ok(Changed { changed: true })
    }
}
