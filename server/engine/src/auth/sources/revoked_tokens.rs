//! Refuses the tokens that an issuer signed before the account's password was replaced, or all its devices were revoked.
//!
//! The issuer knows nothing of a revocation here, so its time is compared with a token's `iat` (RFC 7519 §4.1.6). The age of a
//! token without that claim is not estimated: a wrong estimate would lock the owner out until the longest token expires.

use althing_proto::jid::BareJid;
use althing_proto::sasl::Secret;
use althing_proto::sasl::oauth::unverified_claims;
use althing_storage::{GetPrivate, PutPrivate, StorageError};

use crate::core::context::NodeContext;

/// The private row with the time of the account's last revocation, in seconds since 1970.
const NAMESPACE: &str = "urn:althing:tokens:0";
const KEY: &str = "revoked";

/// A revocation that is dated further ahead was recorded by a wrong clock, and would lock its account until then.
const MAX_CLOCK_LEAD_S: u64 = 3_600;

/// The advice for a token that [`is_revoked`].
pub(super) const CURE: &str = "Get a new token from the issuer.";

fn now_s(node: &NodeContext) -> u64 {
    node.now().as_millis() / 1000
}

/// Revokes the tokens that have been issued for `user` so far.
pub(in crate::auth) async fn record(node: &NodeContext, user: &BareJid) -> Result<(), StorageError> {
    let has_issuer = node.config().sources.jwt.iter().any(|issuer| issuer.domain == user.domain().as_str());
    if !has_issuer {
        return Ok(());
    }

    let value = now_s(node).to_be_bytes().to_vec();
    let row = PutPrivate { user: user.clone(), namespace: NAMESPACE.to_owned(), key: KEY.to_owned(), value };
    node.storage.run(row).await
}

/// Whether `token`, which has been verified, is older than the last revocation. One from the same second may be its replacement.
pub(super) async fn is_revoked(
    node: &NodeContext,
    user: &BareJid,
    token: &Secret,
) -> Result<bool, StorageError> {
    let claims = unverified_claims(token.expose()).unwrap_or_default();
    let Some(issued_s) = claims.get("iat").and_then(serde_json::Value::as_f64) else { return Ok(false) };

    let row = GetPrivate { user: user.clone(), namespace: NAMESPACE.to_owned(), key: KEY.to_owned() };
    let stored = node.storage.ask(row).await?;
    let Some(revoked_s) = stored.and_then(|value| value.try_into().ok()).map(u64::from_be_bytes) else {
        return Ok(false);
    };
    Ok((issued_s as u64) < revoked_s && revoked_s <= now_s(node).saturating_add(MAX_CLOCK_LEAD_S))
}
