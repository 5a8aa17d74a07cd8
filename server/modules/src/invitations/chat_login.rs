//! Logs a browser in to the web chat after its user has chosen a password in the form.
//!
//! The browser gets a short-lived device token (XEP-0484) in a cookie, which `server/web/page/sign-on.js` takes. A token in the
//! link would stay in the history, and could log a victim in to an attacker's account.

use std::sync::Arc;
use std::time::Duration;

use hyper::HeaderMap;

use althing_engine::auth::{check_password, tokens};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::sasl::token::TokenMechanism;
use althing_proto::sasl::{Secret, UserAgent};
use althing_proto::stream::PasswordVerdict;

/// Because of the prefix, neither a subdomain nor a page without TLS can set this cookie.
const COOKIE_NAME: &str = "__Host-althing-login";

/// Long enough to write the password down. The first login rotates the token to one with the usual lifetime.
const LIFETIME: Duration = Duration::from_secs(10 * 60);

/// Whether a browser has sent the form from our own page. Another site could submit its own invitation (login CSRF), and
/// `Origin` is `null` under the page's referrer policy.
pub(super) fn is_from_own_page(headers: &HeaderMap) -> bool {
    headers.get("sec-fetch-site").is_some_and(|site| site == "same-origin")
}

/// The value of `Set-Cookie`. `None` if the account gets no token; the web chat then asks for the password.
pub(super) async fn issue_cookie(
    node: &Arc<NodeContext>,
    user: &BareJid,
    password: Secret,
    is_remembered: bool,
) -> Option<Secret> {
    // As in any login, this ties the token to the password that the browser knows.
    let check = check_password(node, user, password).await;
    let stamp = check.stamp.filter(|_| check.verdict == PasswordVerdict::Right)?;
    let id = format!("{:032x}", u128::from_be_bytes(node.random()?));
    let agent = UserAgent::new(&id, "Web chat", "")?;
    let issued = tokens::issue_limited(node, user, &agent, TokenMechanism::Unbound, stamp, LIFETIME).await?;
    let value = form_urlencoded::Serializer::new(String::new())
        .extend_pairs([("user", user.as_str()), ("id", id.as_str()), ("token", issued.token.expose())])
        .extend_pairs(is_remembered.then_some(("remember", "on")))
        .finish();
    let seconds = LIFETIME.as_secs();
    Some(Secret::new(format!("{COOKIE_NAME}={value}; Max-Age={seconds}; Path=/; Secure; SameSite=Strict")))
}
