//! Binds an account to the person in its tokens, so that the next holder of a name does not inherit it (OpenID Connect Core §5.7).

use serde_json::{Map, Value};

use althing_base::config::JwtSource;
use althing_proto::jid::BareJid;
use althing_proto::sasl::Secret;
use althing_proto::sasl::oauth::unverified_claims;
use althing_storage::{GetTokenHolder, Person, StorageError};

use crate::auth::sign_on;
use crate::core::context::NodeContext;

/// How a token relates to the person who holds its account.
pub(super) enum Holder {
    /// The token may log in.
    Same,
    /// The account is not bound yet, and the token names this person.
    First(Person),
    /// The account belongs to someone else.
    Other,
}

/// Compares a token, which has been verified, with the bindings of `user`.
pub(super) async fn compare(
    node: &NodeContext,
    user: &BareJid,
    token: &Secret,
) -> Result<Holder, StorageError> {
    let config = node.config();
    let Some(source) = config.sources.jwt.iter().find(|source| source.domain == user.domain().as_str())
    else {
        return Ok(Holder::Same);
    };
    // If `sub` is the name, the issuer has no other way to tell two people apart.
    if source.user_claim == "sub" || config.sources.unbound_issuers.contains(&source.issuer) {
        return Ok(Holder::Same);
    }
    // `sub` identifies a person only together with the issuer (RFC 7519 §4.1.2).
    if source.issuer.is_empty() {
        return Ok(Holder::Same);
    }

    let claims = unverified_claims(token.expose()).unwrap_or_default();
    if let Some(Person { issuer, id }) =
        sign_on::state_of(node, user).await?.filter(|it| !it.binding.is_open).map(|it| it.binding.person)
        && issuer == source.issuer
        && !["sub", "oid"].iter().any(|name| claims.get(*name).and_then(Value::as_str) == Some(&id))
    {
        return Ok(Holder::Other);
    }

    Ok(match (node.storage.ask(GetTokenHolder { user: user.clone() }).await?, person_in(&claims, source)) {
        (None, Some(person)) => Holder::First(person),
        (holder, person) if holder == person => Holder::Same,
        _ => Holder::Other,
    })
}

/// The person whom a verified token names.
pub(super) fn person_of(node: &NodeContext, user: &BareJid, token: &Secret) -> Option<Person> {
    let config = node.config();
    let source = config.sources.jwt.iter().find(|source| source.domain == user.domain().as_str())?;
    person_in(&unverified_claims(token.expose())?, source)
}

/// In the tokens of Jitsi, which also name a `room`, `sub` is a domain, a tenant or `*`.
fn person_in(claims: &Map<String, Value>, source: &JwtSource) -> Option<Person> {
    let id = match claims.get("sub")? {
        Value::Number(number) => number.to_string(),
        other => other.as_str()?.to_owned(),
    };
    let is_person = !claims.contains_key("room") && !["", "*", &source.domain].contains(&id.as_str());
    is_person.then(|| Person { issuer: source.issuer.clone(), id })
}
