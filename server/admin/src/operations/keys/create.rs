//! Creates a key.

use althing_storage::{ApiKey, CreateApiKey};

use super::secret::{self, Fingerprint, KEY_BYTES};
use crate::operations::prelude::*;
use crate::operations::scopes::{check_bases, denial, omitted};
use crate::operations::values::check_name;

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

/// A new key.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct NewKey {
    /// The value after `Authorization: Bearer`.
    pub key: String,
}

impl Operation for CreateKey {
    type Output = NewKey;

    const SPEC: Spec = Spec::post("create_key", "/v1/keys", Scope::All)
        .errors(&[ErrorKind::Conflict, ErrorKind::Full])
        .example(
            r#"{"name": "shop", "scopes": ["users:write", "messages:send"], "domains": ["example.org"]}"#,
        );

    async fn run(self, call: &Call<'_>) -> Result<NewKey, Error> {
        call.name_target(&self.name);
        let CreateKey { name, scopes, domains, expires } = self;
        check_name(&name)?;
        let scopes: Vec<_> = Scope::ALL.iter().copied().filter(|scope| scopes.contains(scope)).collect();
        if scopes.is_empty() {
            return Err(Error::invalid("a key needs at least one scope"));
        }
        for scope in &scopes {
            call.name_change(format_args!("scope={}", scope.name()));
        }
        check_bases(&scopes)?;
        let is_useless = |scope: &&Scope| scope.is_for_whole_server() && **scope != Scope::All;
        if !domains.is_empty()
            && let Some(scope) = scopes.iter().find(is_useless)
        {
            let scope = scope.name();
            return Err(Error::invalid(format!(
                "{scope} applies to all domains: omit either this scope or the domains"
            )));
        }

        let domains = domains.iter().map(|domain| Ok(call.domain(domain)?.as_str().to_owned()));
        let mut domains = domains.collect::<Result<Vec<_>, Error>>()?;
        domains.sort();
        domains.dedup();
        let created = call.node.now();
        let expires = expires.map(|Time(time)| time);
        if expires.is_some_and(|expires| expires <= created) {
            return Err(Error::invalid("the key's expiry time is in the past"));
        }

        let bytes = call.node.random::<KEY_BYTES>();
        let bytes = bytes.ok_or_else(|| Error::unavailable("the system's random number generator failed"))?;
        let Fingerprint { id, hash } = Fingerprint::of(&bytes);
        let denials = omitted(&scopes).map(|scope| denial(scope.name()));
        let scopes = scopes.iter().map(|scope| scope.name().to_owned()).chain(denials).collect();
        let key = ApiKey { id, name: name.clone(), hash, scopes, domains, created, expires, last_used: None };
        if !call.node.storage.run(CreateApiKey { key }).await? {
            return Err(Error::conflict(format!(
                "a key named {name} already exists: revoke it, or choose another name"
            )));
        }
        tracing::info!(key = name, "API key created by {}", call.caller.role);
        Ok(NewKey { key: secret::text(&bytes) })
    }
}
