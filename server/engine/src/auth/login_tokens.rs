//! Short-lived tokens that an application gets from the API, and that the user's client sends in place of a password.
//!
//! A token is `althing.CLAIMS.SIGNATURE`. Nothing is stored: the signature has a key that all nodes share, and also covers the
//! account's address, creation and password. So a new password or a new owner of the name makes it void. The claims name the API key
//! that issued the token, its access, and the account's credential generation. Tokens of 0.4.0 have none of these claims.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;
use serde_json::{Map, Value};

use althing_proto::jid::BareJid;
use althing_proto::sasl::{Secret, oauth};
use althing_proto::stream::{AccountRestriction, PasswordVerdict};
use althing_proto::time::Timestamp;
use althing_storage::{AccessGrant, Account, AccountId, GetAccess, GetApiKey, Identity};

use super::{PasswordCheck, login_bar};
use crate::core::context::NodeContext;
use crate::core::rights::{Access, Rights};

const PREFIX: &str = "althing.";
/// The claim with the end of validity, in milliseconds since 1970.
const EXPIRES: &str = "until_ms";
/// The claim with the id of the API key.
const API_KEY: &str = "api_key";
/// The claim that is present if the token has [`Access::Chat`].
const CHAT_ONLY: &str = "chat_only";
/// The claims with the [`Identity`] of the account.
const ACCOUNT_ID: &str = "account_id";
const GENERATION: &str = "generation";

/// Makes a token for `account`, which belongs to `user`. Returns `None` until the node has read the shared secret.
pub fn issue(
    node: &NodeContext,
    user: &BareJid,
    account: &Account,
    identity: Identity,
    expires: Timestamp,
    rights: Rights,
) -> Option<Secret> {
    let mut claims = Map::new();
    claims.insert(ACCOUNT_ID.to_owned(), identity.id.0.into());
    claims.insert(GENERATION.to_owned(), identity.generation.into());
    if let Some(id) = rights.key {
        claims.insert(API_KEY.to_owned(), id.into());
    }
    if rights.access == Access::Chat {
        claims.insert(CHAT_ONLY.to_owned(), true.into());
    }
    // OAUTHBEARER takes the user from this claim.
    if let Some(issuer) = node.config().sources.jwt.iter().find(|it| it.domain == user.domain().as_str()) {
        claims.insert(issuer.user_claim.clone(), user.as_str().into());
    }
    claims.insert(EXPIRES.to_owned(), expires.as_millis().into());

    let head = format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(serde_json::to_vec(&claims).ok()?));
    let signature = hmac::sign(&key(node)?, &signed_bytes(&head, user, account));
    Some(Secret::new(format!("{head}.{}", URL_SAFE_NO_PAD.encode(signature))))
}

/// Checks a login with a token. Returns `None` if `secret` does not have the form of one.
pub(super) async fn check(node: &NodeContext, user: &BareJid, secret: &Secret) -> Option<PasswordCheck> {
    let token = Some(secret.expose()).filter(|token| token.starts_with(PREFIX))?;
    let claims = oauth::unverified_claims(token)?;
    let expires = Timestamp::from_millis(claims.get(EXPIRES)?.as_u64()?);
    let access = if claims.contains_key(CHAT_ONLY) { Access::Chat } else { Access::Token };
    let [api_key, id, generation] =
        [API_KEY, ACCOUNT_ID, GENERATION].map(|name| claims.get(name).and_then(Value::as_u64));
    let rights = Rights { access, key: api_key };
    let identity = Identity { id: AccountId(id.unwrap_or(0)), generation: generation.unwrap_or(0) };

    let (head, signature) = token.rsplit_once('.')?;
    let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;

    let stored = node.storage.ask(GetAccess { user: user.clone() }).await;
    let is_known = matches!(stored, Ok(Some(_)));
    let mut grant = None;
    let verdict = match (stored, key(node)) {
        (Err(error), _) => {
            tracing::warn!(%error, "storage request failed: the client cannot log in");
            PasswordVerdict::Unavailable
        }
        (Ok(_), None) => PasswordVerdict::Unavailable,
        (Ok(Some(stored)), Some(key))
            if hmac::verify(&key, &signed_bytes(head, user, &stored.account), &signature).is_ok() =>
        {
            let expired = (node.now() >= expires).then_some(AccountRestriction::Expired);
            expired
                .or(login_bar(&stored, grant.insert(AccessGrant { identity, ..stored.grant() })))
                .map_or(PasswordVerdict::Right, PasswordVerdict::Barred)
        }
        (Ok(_), Some(_)) => PasswordVerdict::Wrong,
    };
    let verdict = match (verdict, rights.key) {
        (PasswordVerdict::Right, Some(id)) => check_api_key(node, id).await,
        _ => verdict,
    };

    // Without a stamp the client gets no token for its device (XEP-0484), which would outlive this one.
    Some(PasswordCheck { verdict, is_known, stamp: None, rights, grant })
}

/// The token of a revoked key counts as expired, so that its client fetches a new one and is not throttled for a failed login.
async fn check_api_key(node: &NodeContext, id: u64) -> PasswordVerdict {
    match node.storage.ask(GetApiKey { id }).await {
        Ok(Some(key)) if !key.is_retired() => PasswordVerdict::Right,
        Ok(_) => PasswordVerdict::Barred(AccountRestriction::Expired),
        Err(error) => {
            tracing::warn!(%error, "storage request failed: the client cannot log in");
            PasswordVerdict::Unavailable
        }
    }
}

fn key(node: &NodeContext) -> Option<hmac::Key> {
    super::signing_key(node, "login tokens")
}

/// The parts cannot run into each other: two have a fixed length, and an address has no NUL.
fn signed_bytes(head: &str, user: &BareJid, account: &Account) -> Vec<u8> {
    let stamp = account.credentials.stamp().map_or([0; 16], |stamp| stamp.0);
    let created = account.created.as_millis().to_be_bytes();
    [&stamp[..], &created, user.as_str().as_bytes(), b"\0", head.as_bytes()].concat()
}
