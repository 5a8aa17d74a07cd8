//! Checks an account's own password in a form. Failures count towards the same throttling as XMPP logins.

use std::time::Duration;

use althing_admin::operations::Error;
use althing_engine::auth::check_password;
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::auth::slowdown::{Attempt, record_login};
use althing_proto::jid::BareJid;
use althing_proto::sasl::Secret;
use althing_proto::sasl::oauth::unverified_claims;
use althing_proto::stream::PasswordVerdict;
use althing_storage::AccessGrant;

use super::{Exchange, forbidden, too_many, unavailable};

const MAX_DELAY: Duration = Duration::from_secs(30);

pub(super) fn wrong() -> Error {
    forbidden("Wrong user name or password.")
}

/// Verifies the field `password`. Device passwords, tickets, tokens and any password of a bot count as wrong.
pub(super) async fn verify(exchange: &Exchange, user: &BareJid) -> Result<AccessGrant, Error> {
    let Exchange { node, client, fields, .. } = exchange;
    let throttled = || too_many("There were too many failed logins. Try again later.");
    let password = fields.get("password");
    // `sources.jwt` would accept the token of any application.
    if unverified_claims(password).is_some() {
        return Err(wrong());
    }
    // An import or a restore can give it a password, and its archive has the conversations of all its users.
    if !allows(node, user, Ability::LogIn) {
        return Err(wrong());
    }

    let attempt = Attempt::new(node, user, *client, MAX_DELAY);
    if !attempt.admit().await {
        return Err(throttled());
    }
    let check = Box::pin(check_password(node, user, Secret::new(password.to_owned()))).await;
    if !attempt.release(check.verdict == PasswordVerdict::Wrong).await {
        return Err(throttled());
    }

    match (check.verdict, check.grant) {
        (PasswordVerdict::Right, Some(grant)) => {
            record_login(node, user, *client);
            Ok(grant.without_source_stamp())
        }
        (PasswordVerdict::Unavailable, _) => Err(unavailable("the password cannot be checked")),
        (PasswordVerdict::Barred(_), _) => {
            Err(forbidden("This account is disabled. Ask your administrator."))
        }
        _ => {
            // An unknown name may be a password that was typed into the wrong field.
            tracing::info!(peer = %client, jid = check.is_known.then(|| user.as_str()), "web login failed");
            Err(wrong())
        }
    }
}
