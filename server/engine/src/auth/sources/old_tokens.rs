//! Refuses a token that was issued before its account was deleted, so that it neither creates the account again nor opens the next one.
//!
//! Back ends for ejabberd often omit `iat` (RFC 7519 §4.1.6). Such a token's time of issue is estimated from its expiry and from the
//! lifetime of the tokens that the account has used. The estimate is never later than a login with that token.

use serde_json::{Map, Value};

use althing_cluster::feature::Feature;
use althing_proto::jid::BareJid;
use althing_proto::sasl::Secret;
use althing_proto::sasl::oauth::unverified_claims;
use althing_storage::{
    GetAccount, GetHistoryAtDeletion, GetTokenHistory, NoteTokenLogin, Person, StorageError, TokenHistory,
};

use super::holder;
use crate::core::context::NodeContext;

/// The advice for a token that [`predates_deletion`].
pub(super) const CURE: &str = "The user needs a new token. If new tokens are refused too, add `iat` to them, or run `althing user release USER`.";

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

/// Records a login whose token could later pass as new: it has no time of issue, or one in the future.
pub(super) async fn note_login(
    node: &NodeContext,
    user: &BareJid,
    token: &Secret,
) -> Result<(), StorageError> {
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
    let history = node.storage.ask(GetTokenHistory { user: user.clone() }).await?;
    if history.deletion.is_none() {
        return Ok(false);
    }

    let history = as_of_deletion(node, user, history).await?;
    let person = holder::person_of(node, user, token);
    Ok(is_old(history, Times::of(token), person.as_ref(), node.now().as_millis()))
}

/// Removes the logins of the next account from `history`, because they would make its own tokens look old.
async fn as_of_deletion(
    node: &NodeContext,
    user: &BareJid,
    history: TokenHistory,
) -> Result<TokenHistory, StorageError> {
    if node.storage.engine.supports(Feature::DeletedNames)
        && let Some(earlier) = node.storage.ask(GetHistoryAtDeletion { user: user.clone() }).await?
    {
        return Ok(earlier);
    }

    // The deletion is from before protocol version 11, so a time of issue can be from either account.
    let has_account = node.storage.ask(GetAccount { user: user.clone() }).await?.is_some();
    Ok(if has_account { TokenHistory { future_issue_ms: 0, ..history } } else { history })
}

/// PURE: whether a token with these times, for this person, is older than the last deletion.
fn is_old(history: TokenHistory, times: Times, person: Option<&Person>, now_ms: u64) -> bool {
    let Some(deletion) = history.deletion else { return false };
    let deleted = deletion.time.as_millis();
    if deleted > now_ms.saturating_add(MAX_CLOCK_LEAD_MS) {
        return false;
    }

    // An operator deletes an account to pass its name on, and the new holder may have a token already.
    if person.is_some_and(|person| deletion.was_of(person) == Some(false)) {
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
    use althing_storage::PastDeletion;

    use super::*;

    const HOUR: u64 = 3_600_000;
    const DELETED: u64 = 100 * HOUR;

    fn person(id: &str) -> Person {
        Person { issuer: "issuer".to_owned(), id: id.to_owned() }
    }

    fn history(holder: Option<&Person>) -> TokenHistory {
        let deletion = PastDeletion::new(Timestamp::from_millis(DELETED), holder);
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
        let history = history(Some(&person("1")));
        assert!(is_old(history, times, Some(&person("1")), DELETED));
        assert!(!is_old(history, times, Some(&person("2")), DELETED));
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
