//! The login, by a password, by single sign-on or by a link of `althing console`, and the logout.

use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use maud::{Html, html};
use tokio::time::timeout;
use tracing::{debug, info};

use althing_admin::operations::console::{hash_of, new_secret};
use althing_admin::operations::{Error, ErrorKind, Roles};
use althing_base::runtime::rate_limit::{Limiter, Rate};
use althing_engine::auth::slowdown::{Attempt, record_login};
use althing_engine::auth::{check_password, sign_on};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::sasl::Secret;
use althing_proto::stream::PasswordVerdict;
use althing_storage::{ConsoleLogin, GetConsoleLogin, Identity, PutConsoleLogin, RemoveConsoleLogins};

use crate::session::{LIFETIME, STORE_TIMEOUT, mark_of, with_identity};
use crate::syntax::{Fields, url};
use crate::visit::Visit;
use crate::{layout, ui};

pub(crate) const PATH: &str = "/console/login";
pub(crate) const LOGOUT_PATH: &str = "/console/logout";

/// How long a login may take, with the delay after wrong passwords.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);

/// All sessions share a bounded table, so a role's holder could otherwise evict those of the administrators.
const SESSIONS_PER_ACCOUNT: Rate = Rate::per_hour(4, 20);
static NEW_SESSIONS: LazyLock<Limiter> = LazyLock::new(Limiter::default);

/// The page. A link needs a click, so that a program that fetches a preview does not use it up.
pub(crate) fn page(node: &NodeContext, link: &str, error: Option<&Error>) -> Html {
    let config = node.config();
    let providers = &config.sources.oidc;
    let form = html! {
        form method="post" action=(PATH) {
            @if let Some(error) = error { (ui::failure(error)) }
            @if link.is_empty() {
                @for provider in providers {
                    p { a href=(url("/console/sso/login", &[("domain", &provider.domain)])) {
                        "Log in with single sign-on" @if providers.len() > 1 { " (" (provider.domain) ")" }
                    } }
                }
                label { "Address" input name="user" required autofocus autocomplete="username" autocapitalize="none"
                    inputmode="email" placeholder="admin@example.org"; }
                label { "Password" input name="password" type="password" required autocomplete="current-password"; }
                button type="submit" { "Log in" }
                p.muted { "For administrators and accounts with a role. On the server, " code { "althing console" }
                    " prints a link that needs no password." }
            } @else {
                p { "This link can be used once, in one browser." }
                input type="hidden" name="link" value=(link);
                button type="submit" autofocus { "Open the console" }
            }
        }
    };
    layout::bare("Log in", &form)
}

/// Begins a session, and returns its secret.
pub(crate) async fn log_in(
    node: &Arc<NodeContext>,
    client: IpAddr,
    fields: &Fields,
) -> Result<String, Error> {
    let link = Some(fields.get("link")).filter(|link| !link.is_empty()).map(hash_of);
    let begin = async {
        let (login, secret) = match link {
            Some(hash) => (by_link(node, hash).await?, new_secret(node)?),
            None => Box::pin(by_password(node, client, fields)).await?,
        };
        store(node, client, &secret, login, link).await.map(|()| secret)
    };
    let result = timeout(LOGIN_TIMEOUT, Box::pin(begin)).await;
    let result = result.unwrap_or_else(|_| Err(Error::unavailable("the store is not responding")));
    // Wrong links are not slowed down, so they could fill the log.
    result.inspect_err(|error| match link {
        Some(_) => debug!(peer = %client, reason = error.kind.name(), "console login failed"),
        None => info!(peer = %client, reason = error.kind.name(), "console login failed"),
    })
}

/// Begins a session for a bound account whose person has just logged in at the provider, and returns its secret.
pub(crate) async fn begin_for_person(
    node: &Arc<NodeContext>,
    client: IpAddr,
    user: &BareJid,
    identity: Identity,
) -> Result<String, Error> {
    let state = sign_on::state_of(node, user).await?.filter(|state| {
        state.grant.as_ref().is_some_and(|grant| Roles::of_account(node, user, &grant.groups).is_some())
    });
    let Some(state) = state else {
        info!(peer = %client, jid = %user, reason = "no role in console.roles", "console login failed");
        let detail = format!("{user} has no role in the console: ask an administrator for one");
        return Err(Error::new(ErrorKind::Forbidden, detail));
    };
    let secret =
        format!("{}.{}", with_identity(&new_secret(node)?, identity), mark_of(&state.binding.person));
    store(node, client, &secret, login_of(node, user), None).await.map(|()| secret)
}

async fn store(
    node: &NodeContext,
    client: IpAddr,
    secret: &str,
    login: ConsoleLogin,
    link: Option<[u8; 32]>,
) -> Result<(), Error> {
    let name = login.name.clone();
    let is_limited = login.user.as_ref().is_some_and(|user| !node.is_admin(user));
    if is_limited && !NEW_SESSIONS.admit(&name, SESSIONS_PER_ACCOUNT) {
        let detail = "this account has logged in too often: try again in 15 minutes";
        return Err(Error::new(ErrorKind::TooManyRequests, detail));
    }
    if !node.storage.run(PutConsoleLogin { hash: hash_of(secret), login, link, now: node.now() }).await? {
        return Err(used_link());
    }
    info!(peer = %client, by = name, "console login succeeded");
    Ok(())
}

fn login_of(node: &NodeContext, user: &BareJid) -> ConsoleLogin {
    ConsoleLogin {
        name: user.to_string(),
        user: Some(user.clone()),
        stamp: None,
        key: None,
        is_link: false,
        is_read_only: false,
        expires: node.now().after(LIFETIME),
    }
}

fn used_link() -> Error {
    Error::new(
        ErrorKind::Forbidden,
        "this link has already been used or has expired: `althing console` prints a new one",
    )
}

async fn by_link(node: &NodeContext, hash: [u8; 32]) -> Result<ConsoleLogin, Error> {
    let link = node.storage.ask(GetConsoleLogin { hash }).await?;
    let link = link.filter(|link| link.is_link && link.expires > node.now()).ok_or_else(used_link)?;
    Ok(ConsoleLogin { is_link: false, expires: node.now().after(LIFETIME), ..link })
}

/// Returns the login and its secret.
async fn by_password(
    node: &Arc<NodeContext>,
    client: IpAddr,
    fields: &Fields,
) -> Result<(ConsoleLogin, String), Error> {
    let wrong = || Error::new(ErrorKind::Forbidden, "incorrect administrator address or password");
    let throttled = || Error::new(ErrorKind::TooManyRequests, "too many failed logins: try again later");
    let user = BareJid::new(fields.get("user").trim()).ok().filter(|user| user.node().is_some());
    let user = user.filter(|user| node.serves(user.domain().as_str())).ok_or_else(wrong)?;

    let attempt = Attempt::new(node, &user, client, LOGIN_TIMEOUT);
    if !attempt.admit().await {
        return Err(throttled());
    }

    let check = check_password(node, &user, Secret::new(fields.get("password").to_owned())).await;
    if check.verdict == PasswordVerdict::Unavailable {
        return Err(Error::unavailable("the password cannot be checked now"));
    }
    // The right password of another user counts as wrong, so the answer says nothing about it.
    let is_right = check.verdict == PasswordVerdict::Right && Roles::of_account(node, &user, &[]).is_some();
    if !attempt.release(!is_right).await {
        return Err(throttled());
    }

    if !is_right {
        return Err(wrong());
    }
    let grant = check.grant.ok_or_else(wrong)?;
    if sign_on::forbids_new_password(node, &user).await? {
        return Err(Error::new(ErrorKind::Forbidden, "this account must log in with single sign-on"));
    }

    record_login(node, &user, client);
    let login = ConsoleLogin { stamp: grant.without_source_stamp().stamp, ..login_of(node, &user) };
    Ok((login, with_identity(&new_secret(node)?, grant.identity)))
}

/// Ends the session on all nodes.
pub(crate) async fn log_out(visit: &Visit) -> Result<(), Error> {
    let hash = visit.session.hash();
    let removal =
        timeout(STORE_TIMEOUT, visit.node.storage.run(RemoveConsoleLogins { hash: Some(hash) })).await;
    removal.map_err(|_| Error::unavailable("the store is not responding"))??;
    visit.console.sessions.note(hash, None);
    Ok(())
}
