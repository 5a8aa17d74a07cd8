//! Sessions: their cookie, their tokens, and the check of each request.
//!
//! Browsers send a cookie to all ports of a host, also to the one that serves the files of users. So its path is `/console`,
//! which rules out the prefix `__Host-`, and scripts cannot read it. Other ports count as the same site, so forms have tokens.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hyper::HeaderMap;
use parking_lot::Mutex;
use ring::hmac;
use subtle::ConstantTimeEq as _;
use tokio::time::timeout;

use althing_admin::operations::console::hash_of;
use althing_admin::operations::{Caller, Error, Role, Roles, record_refused_form};
use althing_engine::auth::sign_on;
use althing_engine::core::context::NodeContext;
use althing_storage::{
    AccessGrant, AccountId, ConsoleLogin, GetAccess, GetApiKey, GetConsoleLogin, Identity,
    MAX_CONSOLE_LOGINS, Person, StorageError,
};

use crate::syntax::{COOKIE_NAME, SECURE_COOKIE_NAME, secret};

pub(crate) const LIFETIME: Duration = Duration::from_hours(12);

/// How long a request waits for the store if the node knows its session, and otherwise.
const KNOWN_TIMEOUT: Duration = Duration::from_millis(700);
pub(crate) const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// A valid session.
#[derive(Clone)]
pub(crate) struct Session {
    secret: String,
    pub(crate) login: ConsoleLogin,
    pub(crate) roles: Roles,
}

impl Session {
    pub(crate) fn hash(&self) -> [u8; 32] {
        hash_of(&self.secret)
    }

    /// The caller of an operation that needs `permission`.
    pub(crate) fn caller(&self, permission: &str) -> Caller {
        let caller = Caller {
            role: if self.login.user.is_some() { Role::Administrator } else { Role::Operator },
            name: self.login.name.clone(),
            scopes: Vec::new(),
            domains: Vec::new(),
            console_key: self.login.key,
        };
        self.roles.restrict(caller, permission)
    }

    /// Writes to the audit log that the form at `path`, which needs `permission`, has been refused.
    pub(crate) fn record_refusal(&self, node: &Arc<NodeContext>, path: &str, permission: &'static str) {
        record_refused_form(node, &self.caller(permission), &self.roles, path, permission);
    }

    fn sign(&self, text: &str) -> String {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.secret.as_bytes());
        URL_SAFE_NO_PAD.encode(hmac::sign(&key, text.as_bytes()))
    }

    /// The token of the session's forms.
    pub(crate) fn token(&self) -> String {
        self.sign("form")
    }

    pub(crate) fn has_token(&self, token: &str) -> bool {
        self.token().as_bytes().ct_eq(token.as_bytes()).into()
    }

    /// Proves that a notice in a URL comes from the console.
    pub(crate) fn seal(&self, notice: &str) -> String {
        self.sign(&format!("notice {notice}"))
    }
}

/// The value of `Set-Cookie`. An empty secret removes the cookie.
pub(crate) fn cookie(secret: &str, is_https: bool) -> String {
    let (name, secure) = if is_https { (SECURE_COOKIE_NAME, "; Secure") } else { (COOKIE_NAME, "") };
    let age = if secret.is_empty() { 0 } else { LIFETIME.as_secs() };
    format!("{name}={secret}; Path=/console; Max-Age={age}; HttpOnly; SameSite=Strict{secure}")
}

/// The stored state of a valid session.
#[derive(Clone)]
pub(crate) struct Stored {
    login: ConsoleLogin,
    /// The person's current groups, if the session began at the provider.
    groups: Option<Vec<String>>,
}

impl Stored {
    /// Roles are never stored with a session, so a change of the configuration applies to existing sessions.
    fn roles(&self, node: &NodeContext) -> Option<Roles> {
        match (&self.login.user, &self.groups) {
            (None, _) => Some(Roles::of_link(self.login.is_read_only)),
            (Some(user), None) if sign_on::refuses_passwords(node, user) => None,
            (Some(user), groups) => Roles::of_account(node, user, groups.as_deref().unwrap_or_default()),
        }
    }
}

/// The sessions that were valid when this node read them last. They can still read pages while the store does not answer.
#[derive(Default)]
pub(crate) struct KnownSessions(Mutex<HashMap<[u8; 32], Stored>>);

impl KnownSessions {
    /// The session of a request, if it has a valid one.
    pub(crate) async fn find(
        &self,
        node: &NodeContext,
        headers: &HeaderMap,
        is_change: bool,
    ) -> Result<Option<Session>, Error> {
        let Some(secret) = secret(headers) else { return Ok(None) };
        let hash = hash_of(secret);
        let known = if is_change { None } else { self.0.lock().get(&hash).cloned() };
        let limit = if known.is_some() { KNOWN_TIMEOUT } else { STORE_TIMEOUT };

        let login = match timeout(limit, Box::pin(read(node, hash, secret))).await {
            Ok(Ok(login)) => {
                self.note(hash, login.clone());
                login
            }
            _ if known.is_some() => known,
            Ok(Err(error)) => return Err(Error::unavailable(error)),
            Err(_) => return Err(Error::unavailable("the store is not responding")),
        };

        let Some(stored) = login.filter(|stored| stored.login.expires > node.now()) else { return Ok(None) };
        Ok(stored.roles(node).map(|roles| Session { secret: secret.to_owned(), login: stored.login, roles }))
    }

    /// Records the answer of the store for a session.
    pub(crate) fn note(&self, hash: [u8; 32], login: Option<Stored>) {
        let mut known = self.0.lock();
        if known.len() > MAX_CONSOLE_LOGINS {
            known.clear();
        }
        match login {
            Some(login) => known.insert(hash, login),
            None => known.remove(&hash),
        };
    }
}

/// Appends the identity of the administrator's account to a new secret. The store has the hash of the whole secret, so a browser
/// cannot alter it.
pub(crate) fn with_identity(secret: &str, Identity { id, generation }: Identity) -> String {
    format!("{secret}.{}.{generation}", id.0)
}

/// The reverse of [`with_identity`]. A secret of 0.4.0 has the default identity.
fn identity_in(secret: &str) -> Identity {
    let number = |index| secret.split('.').nth(index).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
    Identity { id: AccountId(number(1)), generation: number(2) }
}

/// The fourth part of the secret of a session that began at the provider. The account's next person does not inherit the session.
pub(crate) fn mark_of(person: &Person) -> String {
    URL_SAFE_NO_PAD.encode(hash_of(&format!("{}\0{}", person.issuer, person.id)))
}

/// Reads a session. It ends for good with its API key, and with each revocation of its account's credentials.
async fn read(node: &NodeContext, hash: [u8; 32], secret: &str) -> Result<Option<Stored>, StorageError> {
    let Some(login) = node.storage.ask(GetConsoleLogin { hash }).await?.filter(|login| !login.is_link) else {
        return Ok(None);
    };

    let mut stored = Stored { login, groups: None };
    if let Some(id) = stored.login.key {
        let key = node.storage.ask(GetApiKey { id }).await?;
        return Ok(key.is_some_and(|key| key.expires.is_none_or(|end| end > node.now())).then_some(stored));
    }

    let Some(user) = stored.login.user.clone() else { return Ok(Some(stored)) };
    // The provider supplies the second factor, so a binding ends the sessions that began with a password.
    stored.groups = match (sign_on::state_of(node, &user).await?, secret.split('.').nth(3)) {
        (None, None) => None,
        (Some(state), Some(mark))
            if mark == mark_of(&state.binding.person)
                && !state.binding.is_open
                && state.binding.suspension.is_none() =>
        {
            Some(state.grant.map(|grant| grant.groups).unwrap_or_default())
        }
        _ => return Ok(None),
    };

    let grant = AccessGrant { identity: identity_in(secret), stamp: stored.login.stamp };
    let is_valid =
        node.storage.ask(GetAccess { user }).await?.is_some_and(|access| access.check(&grant).is_ok());
    Ok(is_valid.then_some(stored))
}
