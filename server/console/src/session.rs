//! Sessions: their cookie, their tokens, and the check of each request.
//!
//! Browsers send a cookie to all ports of a host, also to the one that serves the files of users. So its path is `/console`,
//! which rules out the prefix `__Host-`, and scripts cannot read it. Other ports count as the same site, so forms have tokens.

use std::collections::HashMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hyper::HeaderMap;
use parking_lot::Mutex;
use ring::hmac;
use subtle::ConstantTimeEq as _;
use tokio::time::timeout;

use althing_admin::operations::console::hash_of;
use althing_admin::operations::{Caller, Error, Role, Scope};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::Jid;
use althing_storage::{
    AccessGrant, AccountId, ConsoleLogin, GetAccess, GetApiKey, GetConsoleLogin, Identity,
    MAX_CONSOLE_LOGINS, StorageError,
};

use crate::syntax::{COOKIE_NAME, SECURE_COOKIE_NAME, secret};

pub(crate) const LIFETIME: Duration = Duration::from_secs(12 * 3_600);

/// How long a request waits for the store if the node knows its session, and otherwise.
const KNOWN_TIMEOUT: Duration = Duration::from_millis(700);
pub(crate) const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// The rights of the role that only reads. The texts of messages, keys and webhooks are not among them.
const READING_SCOPES: &[Scope] =
    &[Scope::UsersRead, Scope::RoomsRead, Scope::ReportsRead, Scope::EventsRead, Scope::ServerRead];

/// A valid session.
#[derive(Clone)]
pub(crate) struct Session {
    secret: String,
    pub(crate) login: ConsoleLogin,
}

impl Session {
    pub(crate) fn hash(&self) -> [u8; 32] {
        hash_of(&self.secret)
    }

    pub(crate) fn caller(&self) -> Caller {
        Caller {
            role: if self.login.user.is_some() { Role::Administrator } else { Role::Operator },
            name: self.login.name.clone(),
            scopes: if self.login.is_read_only { READING_SCOPES.to_vec() } else { vec![Scope::All] },
            domains: Vec::new(),
            console_key: self.login.key,
        }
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

/// The sessions that were valid when this node read them last. They can still read pages while the store does not answer.
#[derive(Default)]
pub(crate) struct KnownSessions(Mutex<HashMap<[u8; 32], ConsoleLogin>>);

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
        let known = self.0.lock().get(&hash).filter(|_| !is_change).cloned();
        let limit = if known.is_some() { KNOWN_TIMEOUT } else { STORE_TIMEOUT };
        let login = match timeout(limit, Box::pin(read(node, hash, identity_in(secret)))).await {
            Ok(Ok(login)) => {
                self.note(hash, login.clone());
                login
            }
            _ if known.is_some() => known,
            Ok(Err(error)) => return Err(Error::unavailable(error)),
            Err(_) => return Err(Error::unavailable("the store is not responding")),
        };
        let is_valid = |login: &ConsoleLogin| {
            login.expires > node.now()
                && login.user.clone().is_none_or(|user| node.is_admin(&Jid::from(user)))
        };
        Ok(login.filter(is_valid).map(|login| Session { secret: secret.to_owned(), login }))
    }

    /// Records the answer of the store for a session.
    pub(crate) fn note(&self, hash: [u8; 32], login: Option<ConsoleLogin>) {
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

/// Reads a session. It ends for good with its API key, and with each revocation of its administrator's credentials.
async fn read(
    node: &NodeContext,
    hash: [u8; 32],
    identity: Identity,
) -> Result<Option<ConsoleLogin>, StorageError> {
    let Some(login) = node.storage.ask(GetConsoleLogin { hash }).await?.filter(|login| !login.is_link) else {
        return Ok(None);
    };
    if let Some(id) = login.key {
        let key = node.storage.ask(GetApiKey { id }).await?;
        return Ok(key.is_some_and(|key| key.expires.is_none_or(|end| end > node.now())).then_some(login));
    }
    let Some(user) = login.user.clone() else { return Ok(Some(login)) };
    let grant = AccessGrant { identity, stamp: login.stamp };
    let is_valid =
        node.storage.ask(GetAccess { user }).await?.is_some_and(|access| access.check(&grant).is_ok());
    Ok(is_valid.then_some(login))
}
