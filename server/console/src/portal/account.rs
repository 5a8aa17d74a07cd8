//! The account page: its session, and the changes that users make to their own devices.

use std::time::Duration;

use bytes::Bytes;
use hyper::Response;
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq as _;

use althing_admin::operations::console::new_secret;
use althing_admin::operations::{Error, record_own_action};
use althing_base::runtime::rate_limit::Rate;
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::auth::sign_on::device_passwords::{self, IssueError};
use althing_engine::auth::{devices, sign_on};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::sasl::{DeviceId, UserAgent};
use althing_proto::time::Timestamp;
use althing_storage::{AccessGrant, GetAccess};

use super::{Answer, Exchange, forbidden, password, too_many, unavailable, views};
use crate::router::redirect;
use crate::syntax::url;

pub(super) const PATH: &str = "/account";
pub(super) const LOGIN_PATH: &str = "/account/login";
pub(super) const LOGOUT_PATH: &str = "/account/logout";
const COOKIE: &str = "account";

const SESSION_LIFETIME: Duration = Duration::from_mins(15);
/// How long a login at the provider allows new device passwords.
const FRESH_LOGIN_AGE: Duration = Duration::from_mins(5);
/// Changes by one user. Each costs a commit and an audit record.
const CHANGE_RATE: Rate = Rate::per_hour(60, 100);

/// The content of the session cookie.
#[derive(Serialize, Deserialize)]
pub(super) struct Session {
    pub(super) user: BareJid,
    grant: AccessGrant,
    /// `None` after a password login.
    provider_login: Option<Timestamp>,
    /// The CSRF token of its forms.
    pub(super) token: String,
}

impl Session {
    pub(super) fn is_fresh(&self, now: Timestamp) -> bool {
        self.provider_login.is_some_and(|time| now.since(time) < FRESH_LOGIN_AGE)
    }

    /// Whether the login would still succeed.
    pub(super) async fn is_valid(&self, node: &NodeContext) -> Result<bool, Error> {
        let access = node.storage.ask(GetAccess { user: self.user.clone() }).await.map_err(unavailable)?;
        let is_accepted = match sign_on::state_of(node, &self.user).await.map_err(unavailable)? {
            Some(state) => self.provider_login.is_some() && state.binding.suspension.is_none(),
            None => self.provider_login.is_none() && !sign_on::refuses_passwords(node, &self.user),
        };
        Ok(is_accepted
            && has_page(node, &self.user)
            && allows(node, &self.user, Ability::LogIn)
            && access.is_some_and(|it| it.check(&self.grant).is_ok()))
    }
}

fn has_page(node: &NodeContext, user: &BareJid) -> bool {
    let config = node.config();
    let domain = user.domain().as_str();
    user.node().is_some() && node.serves(domain) && (config.web.chat || config.oidc(domain).is_some())
}

pub(super) fn has_token(exchange: &Exchange, token: &str) -> bool {
    exchange.fields.get("token").as_bytes().ct_eq(token.as_bytes()).into()
}

async fn find_session(exchange: &Exchange) -> Result<Option<Session>, Error> {
    let Some(session) = exchange.cookies.get::<Session>(COOKIE) else { return Ok(None) };
    Ok(session.is_valid(&exchange.node).await?.then_some(session))
}

/// Returns the session that has sent a form.
pub(super) async fn authorize(exchange: &Exchange) -> Result<Session, Error> {
    let session = find_session(exchange).await?.filter(|session| has_token(exchange, &session.token));
    let session = session.ok_or_else(|| forbidden("This page has expired. Reload it, and log in again."))?;
    if !exchange.console.portal.changes.admit(&session.user, CHANGE_RATE) {
        return Err(too_many("You have made too many changes. Try again in a few minutes."));
    }
    Ok(session)
}

pub(super) fn begin_session(
    exchange: &mut Exchange,
    user: &BareJid,
    grant: AccessGrant,
    is_by_provider: bool,
) -> Answer {
    let provider_login = is_by_provider.then(|| exchange.node.now());
    let session = Session { user: user.clone(), grant, provider_login, token: new_secret(&exchange.node)? };
    exchange.cookies.set(COOKIE, &session, SESSION_LIFETIME)?;
    tracing::info!(peer = %exchange.client, jid = %user, "account page login succeeded");
    Ok(redirect(PATH))
}

pub(super) async fn show(exchange: &mut Exchange) -> Answer {
    if let Some(refusal) = exchange.refusal.take() {
        exchange.fields.0.insert(0, ("user".to_owned(), refusal.user.clone()));
        return Ok(views::login(exchange, Some(&refusal.error())));
    }

    let exchange = &*exchange;
    // The web chat's link names its user, who may not be the last visitor on a shared computer.
    let is_wanted = |session: &Session| ["", session.user.as_str()].contains(&exchange.fields.get("user"));
    let Some(session) = find_session(exchange).await?.filter(is_wanted) else {
        return Ok(views::login(exchange, None));
    };
    let devices = devices::list(&exchange.node, &session.user).await.map_err(unavailable)?;
    Ok(views::account(exchange, &session, &devices.unwrap_or_default()))
}

/// The account in the field `user`, which may omit the domain.
pub(super) fn named_user(exchange: &Exchange) -> Option<BareJid> {
    let name = exchange.fields.get("user").trim();
    let address = if name.contains('@') { name.to_owned() } else { format!("{name}@{}", exchange.domain) };
    BareJid::new(&address).ok().filter(|user| has_page(&exchange.node, user))
}

pub(super) async fn log_in(exchange: &mut Exchange) -> Answer {
    let answer = async {
        let user = named_user(exchange).ok_or_else(password::wrong)?;
        let grant = password::verify(exchange, &user).await?;
        // An old password would bypass the provider's second factor.
        if sign_on::state_of(&exchange.node, &user).await.map_err(unavailable)?.is_some() {
            return Err(forbidden("This account must log in with single sign-on."));
        }
        begin_session(exchange, &user, grant, false)
    };
    let answer = answer.await;
    Ok(answer.unwrap_or_else(|error| exchange.refuse(&error, || views::login(exchange, Some(&error)))))
}

/// Ends the session and any unfinished single sign-on. It needs no token, because the web chat calls it too.
pub(super) async fn log_out(exchange: &mut Exchange) -> Response<Bytes> {
    // The browser has already erased the chat's token, so a failure leaves only an entry in the list of devices.
    if let Err(error) = revoke_chat_logins(exchange).await {
        tracing::info!(peer = %exchange.client, reason = error.detail, "a logout has not revoked the web chat's token");
    }

    exchange.cookies.clear();
    redirect(PATH)
}

/// Revokes the tokens that the web chat had saved in this browser. A field `agent:ADDRESS` has the user agent id of each.
async fn revoke_chat_logins(exchange: &Exchange) -> Result<(), Error> {
    let Some(session) = exchange.cookies.get::<Session>(COOKIE) else { return Ok(()) };
    let ids = exchange.fields.all(&format!("agent:{}", session.user));
    for agent in ids.into_iter().filter_map(|id| UserAgent::new(id, "", "")) {
        let Session { user, .. } = authorize(exchange).await?;
        devices::revoke(&exchange.node, &user, Some(agent.id)).await.map_err(unavailable)?;
    }
    Ok(())
}

pub(super) async fn revoke(exchange: &Exchange) -> Answer {
    let Session { user, .. } = authorize(exchange).await?;
    let device = match exchange.fields.get("device") {
        "all" => None,
        id => Some(DeviceId::parse(id).ok_or_else(|| Error::invalid("There is no such device."))?),
    };
    let revoked = devices::revoke(&exchange.node, &user, device).await.map_err(unavailable);
    record_own_action(&exchange.node, &user, "revoke_devices", revoked.as_ref().err()).await;
    let revoked = revoked?;
    tracing::info!(jid = %user, sessions = revoked.sessions, "devices revoked by their user");
    if revoked.unanswered > 0 {
        return Err(Error::unavailable(
            "Access was revoked, but a device may still be connected. Reload this page to check.",
        ));
    }
    Ok(redirect(&url(PATH, &[("done", views::REVOKED), ("user", user.as_str())])))
}

pub(super) async fn create_password(exchange: &Exchange) -> Answer {
    let session = authorize(exchange).await?;
    let node = &exchange.node;
    if !session.is_fresh(node.now()) {
        return Err(forbidden(
            "A device password needs a recent login with single sign-on. Reload this page, and log in again.",
        ));
    }
    let name = exchange.fields.get("name").trim();
    let issued = device_passwords::issue(node, &session.user, session.grant.identity, name).await;
    let issued = issued.map_err(|error| match error {
        IssueError::Storage(_) | IssueError::Unavailable => unavailable(error),
        _ => Error::invalid(format!("No password was created: {error}.")),
    });
    record_own_action(node, &session.user, "create_device_password", issued.as_ref().err()).await;
    Ok(views::device_password(exchange, &session.user, &issued?))
}
