//! Links into the web console, and the end of its sessions.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{SHA256, digest};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use althing_base::config::Config;
use althing_engine::core::context::NodeContext;
use althing_storage::{ConsoleLogin, PutConsoleLogin, RemoveConsoleLogins};

use super::values::{Changed, Time};
use super::{Call, Entry, Error, ErrorKind, Operation, Role, Scope, Spec};

pub(super) const TABLE: &[Entry] = &[Entry::of::<CreateConsoleLink>(), Entry::of::<EndConsoleSessions>()];

const LINK_LIFETIME: Duration = Duration::from_mins(15);

/// A new secret of a link or a session.
///
/// # Errors
/// The system has no randomness.
pub fn new_secret(node: &NodeContext) -> Result<String, Error> {
    let bytes = node
        .random::<32>()
        .ok_or_else(|| Error::unavailable("the system's random number generator failed"))?;
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}

/// The hash that the store keeps in place of a secret.
pub fn hash_of(secret: &str) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, secret.as_bytes()).as_ref());
    hash
}

/// Where a browser finds the API of this node.
pub(super) fn origin(config: &Config) -> Option<String> {
    if let Some((address, domain)) = config.listen.api_tls.first().zip(config.xmpp.domains.first()) {
        return Some(format!("https://{domain}:{}", address.port()));
    }
    config.listen.api.first().map(|address| match address.ip().is_unspecified() {
        true => format!("http://localhost:{}", address.port()),
        false => format!("http://{address}"),
    })
}

/// Create a console login link
///
/// The link works once and is valid for 15 minutes. The audit log shows the session's changes under the caller's name. The
/// session ends with the key.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateConsoleLink {
    /// Whether the session is read-only.
    #[serde(default)]
    pub read_only: bool,
}

/// A console login link.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ConsoleLink {
    /// The link. Behind a proxy or a tunnel, replace its host and port. Each node accepts it.
    pub url: String,
    /// When it expires.
    pub expires: Time,
}

impl Operation for CreateConsoleLink {
    type Output = ConsoleLink;

    const SPEC: Spec = Spec::post("create_console_link", "/v1/console/links", Scope::All)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"read_only": true}"#);

    async fn run(self, call: &Call<'_>) -> Result<ConsoleLink, Error> {
        call.name_target(if self.read_only { "read-only" } else { "read-write" });
        let origin = origin(&call.node.config()).ok_or_else(|| {
            Error::conflict("the console needs the API port: set listen.api = [\"127.0.0.1:5285\"]")
        })?;
        let origin = althing_services::deployment::console_origin().unwrap_or(origin);

        let (name, key) = match call.caller.role {
            Role::Key { id } => (format!("key:{}", call.caller.name), Some(id)),
            _ => (call.caller.name.clone(), None),
        };
        let secret = new_secret(call.node)?;
        let now = call.node.now();
        let expires = now.after(LINK_LIFETIME);
        let login = ConsoleLogin {
            name,
            user: None,
            stamp: None,
            key,
            is_link: true,
            is_read_only: self.read_only,
            expires,
        };
        call.node.storage.run(PutConsoleLogin { hash: hash_of(&secret), login, link: None, now }).await?;

        tracing::info!("console login link created by {}", call.caller.role);
        Ok(ConsoleLink { url: format!("{origin}/console/login?link={secret}"), expires: Time(expires) })
    }
}

/// End all console sessions
///
/// Unused login links are revoked too.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EndConsoleSessions {}

impl Operation for EndConsoleSessions {
    type Output = Changed;

    const SPEC: Spec = Spec::delete("end_console_sessions", "/v1/console/sessions", Scope::All);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let changed = call.node.storage.run(RemoveConsoleLogins { hash: None }).await?;
        tracing::info!("console sessions ended by {}", call.caller.role);
        Ok(Changed { changed })
    }
}
