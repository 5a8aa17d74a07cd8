//! Keeps a token from creating an account again that was deleted after the token was issued.
//!
//! Back ends for ejabberd often omit `iat` (RFC 7519 §4.1.6). Such a token's time of issue is estimated from its expiry and from the
//! lifetime of the tokens that the account has used. The estimate is never later than a login with that token.

use serde_json::{Map, Value};

use althing_cluster::feature::Feature;
use althing_proto::jid::BareJid;
use althing_proto::sasl::Secret;
use althing_proto::sasl::oauth::unverified_claims;
use althing_proto::stanza_id::StanzaId;
use althing_storage::{
    GetTokenHistory, GetTokenHolder, NoteTokenLogin, PastDeletion, Person, RecordDeletion, StorageError,
    TokenHistory,
};

use super::{AccountSources, holder};
use crate::auth::policy::{Ability, allows};
use crate::core::context::NodeContext;

/// The advice for a token that [`predates_deletion`].
pub(super) const CURE: &str =
    "A new token creates it again. If new tokens are refused too, add `iat` to them.";

/// A deletion that is dated further ahead was recorded by a wrong clock, and would lock its name until then.
const MAX_CLOCK_LEAD_MS: u64 = 3_600_000;

/// An issuer with a wrong time zone is less far ahead. A later `iat`, such as one in milliseconds, would lock its name until then.
const MAX_ISSUER_LEAD_MS: u64 = 24 * 3_600_000;

/// The times in a token, in milliseconds since 1970.
#[derive(Debug, Clone, Copy)]
struct Times {
    issued: Option<u64>,
    expires: u64,
}

impl Times {
    /// Reads a token that has been verified.
    fn of(token: &Secret) -> Times {
        let claims = unverified_claims(token.expose()).unwrap_or_default();
        Times { issued: milliseconds(&claims, "iat"), expires: milliseconds(&claims, "exp").unwrap_or(0) }
    }
}

/// A NumericDate (RFC 7519 §2), which may have a fraction.
fn milliseconds(claims: &Map<String, Value>, name: &str) -> Option<u64> {
    claims.get(name)?.as_f64().map(|seconds| (seconds * 1000.0) as u64)
}

fn digest(person: &Person) -> StanzaId {
    StanzaId::derived(b"token holder", &[person.issuer.as_bytes(), person.id.as_bytes()])
}

/// Records that the account of `user` is about to be deleted, if a token could create it again.
///
/// # Errors
/// The error of the store.
pub async fn record_deletion(node: &NodeContext, user: &BareJid) -> Result<(), StorageError> {
    let source = node.state::<AccountSources>().find(user.domain().as_str());
    let tokens_create_accounts = source.is_some_and(|source| !source.has_lookups());
    if !tokens_create_accounts
        || !allows(node, user, Ability::Persist)
        || !node.storage.engine.supports(Feature::TokenHistory)
    {
        return Ok(());
    }

    let holder = node.storage.ask(GetTokenHolder { user: user.clone() }).await?;
    let deletion = PastDeletion { time: node.now(), holder: holder.as_ref().map(digest) };
    node.storage.run(RecordDeletion { user: user.clone(), deletion }).await
}

/// Records a login whose token could later pass as new: it has no time of issue, or one in the future.
pub(super) async fn note_login(
    node: &NodeContext,
    user: &BareJid,
    token: &Secret,
) -> Result<(), StorageError> {
    if !node.storage.engine.supports(Feature::TokenHistory) {
        return Ok(());
    }

    let times = Times::of(token);
    let now_ms = node.now().as_millis();
    let mut login = NoteTokenLogin { user: user.clone(), lifetime_ms: 0, future_issue_ms: 0 };
    match times.issued {
        None => login.lifetime_ms = times.expires.saturating_sub(now_ms),
        Some(issued) if issued > now_ms => login.future_issue_ms = issued,
        Some(_) => return Ok(()),
    }

    let known = node.storage.ask(GetTokenHistory { user: user.clone() }).await?;
    if login.lifetime_ms > known.lifetime_ms || login.future_issue_ms > known.future_issue_ms {
        node.storage.run(login).await?;
    }
    Ok(())
}

/// Whether the account of `user` was deleted after `token` was issued for it.
pub(super) async fn predates_deletion(
    node: &NodeContext,
    user: &BareJid,
    token: &Secret,
) -> Result<bool, StorageError> {
    if !node.storage.engine.supports(Feature::TokenHistory) {
        return Ok(false);
    }

    let history = node.storage.ask(GetTokenHistory { user: user.clone() }).await?;
    let person = holder::person_of(node, user, token).as_ref().map(digest);
    Ok(is_old(history, Times::of(token), person, node.now().as_millis()))
}

/// PURE: whether a token with these times, for this person, is older than the last deletion.
fn is_old(history: TokenHistory, times: Times, person: Option<StanzaId>, now_ms: u64) -> bool {
    let Some(deletion) = history.deletion else { return false };
    let deleted = deletion.time.as_millis();
    if deleted > now_ms.saturating_add(MAX_CLOCK_LEAD_MS) {
        return false;
    }

    // An operator deletes an account to pass its name on, and the new holder may have a token already.
    if deletion.holder.zip(person).is_some_and(|(holder, person)| holder != person) {
        return false;
    }

    let is_lead_plausible = history.future_issue_ms <= deleted.saturating_add(MAX_ISSUER_LEAD_MS);
    match times.issued {
        Some(issued) if issued <= deleted => true,
        Some(issued) => issued <= history.future_issue_ms && (is_lead_plausible || issued > now_ms),
        None => times.expires.saturating_sub(history.lifetime_ms) <= deleted,
    }
}

#[cfg(test)]
mod tests {
    use althing_proto::time::Timestamp;

    use super::*;

    const HOUR: u64 = 3_600_000;
    const DELETED: u64 = 100 * HOUR;

    fn person(id: &str) -> Option<StanzaId> {
        Some(digest(&Person { issuer: "issuer".to_owned(), id: id.to_owned() }))
    }

    fn history(holder: Option<StanzaId>) -> TokenHistory {
        let deletion = PastDeletion { time: Timestamp::from_millis(DELETED), holder };
        TokenHistory { lifetime_ms: HOUR, future_issue_ms: 0, deletion: Some(deletion) }
    }

    #[test]
    fn only_tokens_from_before_the_deletion_are_old() {
        for (issued, expires, expected) in [
            (Some(DELETED - 1), DELETED + 9 * HOUR, true),
            (Some(DELETED + 1), DELETED + 2, false),
            (None, DELETED + HOUR - 1, true),
            (None, DELETED + HOUR + 1, false),
        ] {
            let times = Times { issued, expires };
            assert_eq!(is_old(history(None), times, None, DELETED + 1), expected, "{times:?}");
            assert!(!is_old(TokenHistory::default(), times, None, DELETED + 1));
        }
    }

    #[test]
    fn the_next_holder_of_a_name_may_use_an_earlier_token() {
        let times = Times { issued: Some(DELETED - 1), expires: DELETED + HOUR };
        assert!(is_old(history(person("1")), times, person("1"), DELETED));
        assert!(!is_old(history(person("1")), times, person("2"), DELETED));
    }

    #[test]
    fn a_time_of_issue_in_the_far_future_locks_no_name() {
        let now = DELETED + 3 * HOUR;
        for (future_issue_ms, issued, expected) in [
            (DELETED + 2 * HOUR, DELETED + 2 * HOUR, true),
            (DELETED * 1_000, DELETED * 1_000, true),
            (DELETED * 1_000, now, false),
        ] {
            let history = TokenHistory { future_issue_ms, ..history(None) };
            let times = Times { issued: Some(issued), expires: now + HOUR };
            assert_eq!(is_old(history, times, None, now), expected, "{times:?}");
        }
    }

    #[test]
    fn a_deletion_under_a_clock_that_was_ahead_locks_no_name() {
        let now = DELETED - 24 * HOUR;
        assert!(!is_old(history(None), Times { issued: Some(now), expires: now + HOUR }, None, now));
    }
}
