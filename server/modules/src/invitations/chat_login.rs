//! Logs a browser in to the web chat after its user has chosen a password in the form.
//!
//! The browser gets a short-lived device token (XEP-0484) in a cookie, which `server/web/page/sign-on.js` takes. A token in the
//! link would stay in the history, and could log a victim in to an attacker's account.
//!
//! All tabs can read the cookie, but the token works only with its device's random id. That is only in the link on the page that
//! follows the form, so the next person at a shared computer is not logged in. That page shows it only once, see [`Handover`].

use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXLOWER;
use hyper::HeaderMap;
use hyper::header::COOKIE;
use serde::{Deserialize, Serialize};

use althing_engine::auth::{check_password, tokens};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::sasl::token::TokenMechanism;
use althing_proto::sasl::{Secret, UserAgent};
use althing_proto::stream::PasswordVerdict;

/// Because of the prefix, neither a subdomain nor a page without TLS can set this cookie.
const COOKIE_NAME: &str = "__Host-althing-login";

/// See [`Handover`].
const HANDOVER_COOKIE_NAME: &str = "__Host-althing-handover";

/// Long enough to write the password down. The first login rotates the token to one with the usual lifetime.
const LIFETIME: Duration = Duration::from_mins(10);

/// Whether a browser has sent the form from our own page. Another site could submit its own invitation (login CSRF), and
/// `Origin` is `null` under the page's referrer policy.
pub(super) fn is_from_own_page(headers: &HeaderMap) -> bool {
    headers.get("sec-fetch-site").is_some_and(|site| site == "same-origin")
}

/// The two parts of a login.
pub(super) struct ChatLogin {
    /// The value of `Set-Cookie`.
    pub(super) cookie: Secret,
    /// For the link to the web chat.
    pub(super) device_id: String,
}

/// Carries the device id across the redirect that follows the form. The URL stays in the history, so it yields the id only together
/// with a cookie, which the first response deletes.
#[derive(Serialize, Deserialize)]
pub(super) struct Handover {
    device_id: String,
    /// The value of the cookie.
    secret: String,
}

impl Handover {
    pub(super) fn new(node: &NodeContext, login: &ChatLogin) -> Option<Self> {
        let secret = HEXLOWER.encode(&node.random::<16>()?);
        Some(Handover { device_id: login.device_id.clone(), secret })
    }

    /// The value of `Set-Cookie` for the redirect.
    pub(super) fn cookie(&self) -> String {
        handover_cookie(&self.secret, LIFETIME)
    }

    /// The value of `Set-Cookie` for the page that shows the id.
    pub(super) fn removal_cookie() -> String {
        handover_cookie("", Duration::ZERO)
    }

    /// The device id, if the request has the cookie.
    pub(super) fn claim(self, headers: &HeaderMap) -> Option<String> {
        let expected = format!("{HANDOVER_COOKIE_NAME}={}", self.secret);
        let mut cookies =
            headers.get_all(COOKIE).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        cookies.any(|cookie| cookie.trim_ascii() == expected.as_bytes()).then_some(self.device_id)
    }
}

fn handover_cookie(value: &str, lifetime: Duration) -> String {
    let seconds = lifetime.as_secs();
    format!("{HANDOVER_COOKIE_NAME}={value}; Max-Age={seconds}; Path=/; Secure; HttpOnly; SameSite=Strict")
}

/// `None` if the account gets no token; the web chat then asks for the password.
pub(super) async fn issue(
    node: &Arc<NodeContext>,
    user: &BareJid,
    password: Secret,
    is_remembered: bool,
) -> Option<ChatLogin> {
    // As in any login, this ties the token to the password that the browser knows.
    let check = check_password(node, user, password).await;
    if check.verdict != PasswordVerdict::Right {
        return None;
    }
    let stamp = check.stamp?;

    let id = HEXLOWER.encode(&node.random::<16>()?);
    let agent = UserAgent::new(&id, "Web chat", "")?;
    let issued = tokens::issue(node, user, &agent, TokenMechanism::Unbound, stamp, LIFETIME).await?;

    let value = form_urlencoded::Serializer::new(String::new())
        .extend_pairs([("user", user.as_str()), ("token", issued.token.expose())])
        .extend_pairs(is_remembered.then_some(("remember", "on")))
        .finish();
    let seconds = LIFETIME.as_secs();
    let cookie = format!("{COOKIE_NAME}={value}; Max-Age={seconds}; Path=/; Secure; SameSite=Strict");
    Some(ChatLogin { cookie: Secret::new(cookie), device_id: id })
}
