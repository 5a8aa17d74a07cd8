//! The login, by the password of an administrator or by a link of `althing console`, and the logout.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use maud::{Markup, html};
use tokio::time::timeout;
use tracing::{debug, info};

use althing_admin::operations::console::{hash_of, new_secret};
use althing_admin::operations::{Error, ErrorKind};
use althing_engine::auth::check_password;
use althing_engine::auth::slowdown::{Attempt, record_login};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::sasl::Secret;
use althing_proto::stream::PasswordVerdict;
use althing_storage::{ConsoleLogin, GetConsoleLogin, PutConsoleLogin, RemoveConsoleLogins};

use crate::session::{LIFETIME, STORE_TIMEOUT, with_identity};
use crate::syntax::Fields;
use crate::visit::Visit;
use crate::{layout, ui};

pub(crate) const PATH: &str = "/console/login";
pub(crate) const LOGOUT_PATH: &str = "/console/logout";

/// How long a login may take, with the delay after wrong passwords.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The page. A link needs a click, so that a program that fetches a preview does not use it up.
pub(crate) fn page(link: &str, error: Option<&Error>) -> Markup {
    let form = html! {
        form method="post" action=(PATH) {
            @if let Some(error) = error { (ui::failure(error)) }
            @if link.is_empty() {
                label { "Address" input name="user" required autofocus autocomplete="username" autocapitalize="none"
                    inputmode="email" placeholder="admin@example.org"; }
                label { "Password" input name="password" type="password" required autocomplete="current-password"; }
                button type="submit" { "Log in" }
                p.muted { "For the accounts in " code { "xmpp.admins" } ". On the server, " code { "althing console" }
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
        let name = login.name.clone();
        if !node.storage.run(PutConsoleLogin { hash: hash_of(&secret), login, link, now: node.now() }).await?
        {
            return Err(used_link());
        }
        info!(peer = %client, by = name, "console login succeeded");
        Ok(secret)
    };
    let result = timeout(LOGIN_TIMEOUT, Box::pin(begin)).await;
    let result = result.unwrap_or_else(|_| Err(Error::unavailable("the store is not responding")));
    // Wrong links are not slowed down, so they could fill the log.
    result.inspect_err(|error| match link {
        Some(_) => debug!(peer = %client, reason = error.kind.name(), "console login failed"),
        None => info!(peer = %client, reason = error.kind.name(), "console login failed"),
    })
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
    let is_right = check.verdict == PasswordVerdict::Right && node.is_admin(&Jid::from(user.clone()));
    if !attempt.release(!is_right).await {
        return Err(throttled());
    }
    let Some(grant) = check.grant.filter(|_| is_right) else { return Err(wrong()) };
    record_login(node, &user, client);
    let login = ConsoleLogin {
        name: user.to_string(),
        user: Some(user.clone()),
        stamp: grant.stamp,
        key: None,
        is_link: false,
        is_read_only: false,
        expires: node.now().after(LIFETIME),
    };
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
