//! The browser's part of the authorization code flow (OpenID Connect Core §3.1).
//!
//! A login ends at one of the fixed [`Target`]s, so there is no open redirector (RFC 9700 §4.11).

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hyper::Response;
use hyper::header::{CONTENT_TYPE, SET_COOKIE};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use althing_admin::operations::Error;
use althing_admin::operations::console::{hash_of, new_secret};
use althing_admin::operations::server::check_sign_on::{TrialLogin, callback_path, send_result};
use althing_base::runtime::rate_limit::network;
use althing_base::runtime::shares::{Holder, Shares};
use althing_engine::auth::sign_on::tickets;
use althing_engine::auth::sources::oidc::{Attempt, Callback, Provider, Verified};
use althing_engine::auth::sources::provider_of;
use althing_engine::auth::sources::{Step, StepResult};
use althing_modules::invitations::password_forms::{read_result, result_url};
use althing_net::web::portal::{Transport, has_host, public_origins};
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_services::deployment::console_origin;
use althing_services::sign_on::{self, Admission};
use althing_storage::{AccessGrant, Identity, Person};

use super::{Answer, Exchange, account, forbidden, password, unavailable, views};
use crate::router::{HOME, redirect, with};
use crate::syntax::url;
use crate::{login, session};

/// The time for a login at the provider, including a second factor, and for typing an old password.
const LOGIN_LIFETIME: Duration = Duration::from_mins(15);
/// Each tab has its own cookie. Abandoned ones must not fill the request head.
const MAX_ATTEMPTS: usize = 4;
/// The account page issues lasting credentials, so a provider session that was left open is not enough (Core §3.1.2.1).
const MAX_AUTHENTICATION_AGE: Duration = Duration::from_mins(5);
const MAX_CHECK_ID_BYTES: usize = 80;

const ATTEMPT_COOKIES: &str = "sso-";
pub(super) const LINK_PATH: &str = "/sso/link";
/// The name under which the next page after a successful [`link`] is sealed.
const LINKED: &str = "linked account";
const LINK_COOKIE: &str = "link";
const TICKET_COOKIE: &str = "ticket";

/// Where a login ends.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Target {
    Chat,
    Account,
    Console,
}

impl Target {
    fn page(self, domain: &str) -> String {
        match self {
            Target::Chat => "/chat/".to_owned(),
            Target::Account => url(account::PATH, &[("domain", domain)]),
            Target::Console => HOME.to_owned(),
        }
    }

    pub(super) fn login_url(self, domain: &str) -> String {
        let path = match self {
            Target::Chat => "/sso/login?to=chat",
            Target::Account => "/sso/login?to=account",
            Target::Console => "/console/sso/login",
        };
        url(path, &[("domain", domain)])
    }
}

/// A login that is waiting for the provider.
#[derive(Serialize, Deserialize)]
struct PendingLogin {
    domain: String,
    target: Target,
    /// The id of `althing check sso`, if this is a trial.
    check: Option<String>,
    attempt: Attempt,
}

/// A verified person who has yet to enter the password of an existing account.
#[derive(Serialize, Deserialize)]
struct PendingLink {
    user: BareJid,
    person: Person,
    target: Target,
    token: String,
}

fn attempt_cookie(state: &str) -> String {
    format!("{ATTEMPT_COOKIES}{}", URL_SAFE_NO_PAD.encode(&hash_of(state)[..9]))
}

fn provider(exchange: &Exchange) -> Result<Arc<Provider>, Error> {
    provider_of(&exchange.node, &exchange.domain)
        .ok_or_else(|| Error::not_found("This domain has no single sign-on. Log in with your password."))
}

/// Sends the browser to the provider.
pub(super) async fn begin(exchange: &mut Exchange) -> Answer {
    let config = exchange.node.config();
    let domain = exchange.domain.clone();
    let check = exchange.fields.get("check").to_owned();
    let invalid = || Error::not_found("This login link is not valid.");
    if check.len() > MAX_CHECK_ID_BYTES || !["", &domain].contains(&exchange.fields.get("domain")) {
        return Err(invalid());
    }
    let target = match exchange.fields.get("to") {
        "" if exchange.is_console => Some(Target::Console),
        _ if exchange.is_console => None,
        "chat" if config.web.chat => Some(Target::Chat),
        "" | "account" => Some(Target::Account),
        _ => None,
    };
    let target = target.ok_or_else(invalid)?;
    exchange.back = target.page(&domain);
    let provider = provider(exchange)?;

    let (scheme, origins) = match exchange.transport {
        Transport::Tls if exchange.is_console => ("https", Vec::from_iter(console_origin())),
        Transport::Tls => ("https", public_origins(&config, &domain)),
        Transport::Loopback | Transport::Exposed => ("http", Vec::new()),
    };
    let origin = match (origins.iter().find(|origin| has_host(origin, &exchange.authority)), origins.first())
    {
        // The cookie must be set on the callback's host. The browser moves only once, because a proxy may rewrite `Host`.
        (None, Some(public)) if exchange.fields.get("moved").is_empty() => {
            let path = url(&target.login_url(&domain), &[("check", &check), ("moved", "1")]);
            return Ok(redirect(&format!("{public}{path}")));
        }
        (Some(public), _) | (None, Some(public)) => public.clone(),
        // A forged host achieves nothing: the provider accepts only registered URIs (RFC 9700 §4.1.3).
        (None, None) => format!("{scheme}://{}", exchange.authority),
    };
    let redirect_uri = format!("{origin}{}{}", exchange.prefix(), callback_path(&config, &domain));

    let begun = provider.begin(redirect_uri).await;
    let (location, attempt) = begun.map_err(|step| refuse(exchange, &step))?;
    let pending = PendingLogin { domain, target, check: (!check.is_empty()).then_some(check), attempt };
    exchange.cookies.keep_newest(ATTEMPT_COOKIES, MAX_ATTEMPTS - 1);
    exchange.cookies.set(&attempt_cookie(&pending.attempt.state), &pending, LOGIN_LIFETIME)?;

    Ok(redirect(&match target {
        Target::Account => url(&location, &[("max_age", &MAX_AUTHENTICATION_AGE.as_secs().to_string())]),
        Target::Chat | Target::Console => location,
    }))
}

/// Receives the browser from the provider.
pub(super) async fn finish(exchange: &mut Exchange, path: &str) -> Answer {
    let cookie = attempt_cookie(exchange.fields.get("state"));
    let pending = exchange.cookies.get::<PendingLogin>(&cookie);
    let PendingLogin { domain, target, check, attempt } = pending.ok_or_else(|| expire(exchange))?;
    exchange.cookies.remove(&cookie);
    exchange.back = target.page(&domain);
    exchange.domain = domain;

    if path != callback_path(&exchange.node.config(), &exchange.domain)
        || matches!(target, Target::Console) != exchange.is_console
    {
        let cure = "register only the redirect URIs that `althing check sso` prints";
        return Err(refuse(exchange, &Step::refused("callback", "it came to the wrong redirect URI", cure)));
    }

    let [state, code, iss, error, error_description] =
        ["state", "code", "iss", "error", "error_description"].map(|name| exchange.fields.get(name));
    let callback = Callback { state, code, iss, error, error_description };
    let mut steps = Vec::new();

    // Anyone can send made-up codes. An address gets an eighth of the shares: enough to keep the provider busy, but not to fill its queue.
    let at_once = exchange.node.config().sources.logins_at_once;
    let shares = exchange.console.portal.callbacks.get_or_init(|| Shares::new(8 * at_once));
    let sender = BuildHasherDefault::<DefaultHasher>::default().hash_one(network(exchange.client));
    let share = shares.take(Holder { sender, group: None }).await;
    let verified = Box::pin(provider(exchange)?.finish(&attempt, callback, &mut steps)).await;
    drop(share);

    let verified = verified.and_then(|verified| match target {
        Target::Account => check_age(&verified, exchange.node.now()).map(|()| verified),
        Target::Chat | Target::Console => Ok(verified),
    });
    if let Some(id) = check {
        return Box::pin(report_trial(exchange, id, steps, verified)).await;
    }

    let verified = verified.map_err(|step| refuse(exchange, &step))?;
    let admission =
        Box::pin(sign_on::admit(&exchange.node, &exchange.domain, &verified, exchange.client)).await;
    match admission.map_err(unavailable)? {
        Admission::Admitted { user, identity } => Box::pin(enter(exchange, target, &user, identity)).await,
        Admission::Refused(step) => Err(advise(&step)),
        Admission::NeedsPassword(user) => {
            let token = new_secret(&exchange.node)?;
            let link = PendingLink { user: user.clone(), person: verified.person, target, token };
            exchange.cookies.set(LINK_COOKIE, &link, LOGIN_LIFETIME)?;
            Ok(views::link(exchange, &user, &link.token, None))
        }
    }
}

/// Core §3.1.3.7, with time for a consent page and clock skew. Some providers omit `auth_time`, or send 0.
fn check_age(verified: &Verified, now: Timestamp) -> Result<(), Step> {
    let seconds = verified.claims.get("auth_time").and_then(Value::as_f64).filter(|seconds| *seconds > 0.0);
    let time = seconds.map(|seconds| Timestamp::from_millis((seconds * 1e3) as u64));
    if time.is_some_and(|time| now.since(time) > 2 * MAX_AUTHENTICATION_AGE) {
        let text = "your session at the provider is too old, so log out there first";
        return Err(Step::refused(
            "auth_time",
            text,
            "check the clocks, and that the provider honours max_age",
        ));
    }
    Ok(())
}

async fn enter(exchange: &mut Exchange, target: Target, user: &BareJid, identity: Identity) -> Answer {
    match target {
        Target::Account => {
            account::begin_session(exchange, user, AccessGrant { identity, stamp: None }, true)
        }
        Target::Chat => {
            let ticket = tickets::issue(&exchange.node, user, identity).await.map_err(unavailable)?;
            let ticket = ticket
                .ok_or_else(|| unavailable("the account's credentials were revoked during its login"))?;
            // A ticket in a link would stay in the history, and could log a victim in to an attacker's account.
            let login = json!({ "user": user.as_str(), "ticket": ticket.expose() });
            exchange.cookies.set(TICKET_COOKIE, &login, tickets::LIFETIME)?;
            Ok(redirect("/chat/#sso"))
        }
        Target::Console => {
            let secret = login::begin_for_person(&exchange.node, exchange.client, user, identity).await?;
            let cookie = session::cookie(&secret, exchange.transport == Transport::Tls);
            // A redirect would continue the provider's navigation, which carries no `SameSite=Strict` cookie.
            Ok(with(views::forward(exchange, HOME), SET_COOKIE, &cookie))
        }
    }
}

/// Hands the ticket to the web chat.
pub(super) fn take_ticket(exchange: &mut Exchange) -> Answer {
    let login: Value = exchange.cookies.get(TICKET_COOKIE).ok_or_else(|| expire(exchange))?;
    exchange.cookies.remove(TICKET_COOKIE);
    Ok(with(Response::new(login.to_string().into()), CONTENT_TYPE, "application/json"))
}

/// Binds an existing account, given its password. The browser then logs in again, so no cookie ever holds a provider's token.
pub(super) async fn link(exchange: &mut Exchange) -> Answer {
    let pending =
        exchange.cookies.get::<PendingLink>(LINK_COOKIE).filter(|it| account::has_token(exchange, &it.token));
    let PendingLink { user, person, target, token } = pending.ok_or_else(|| expire(exchange))?;
    exchange.domain = user.domain().to_string();
    exchange.back = target.page(&exchange.domain);
    let grant = match password::verify(exchange, &user).await {
        Ok(grant) => grant,
        Err(error) => {
            return Ok(exchange.refuse(&error, || views::link(exchange, &user, &token, Some(&error))));
        }
    };
    let linked = sign_on::link(&exchange.node, &user, person, grant.identity).await.map_err(unavailable)?;
    exchange.cookies.remove(LINK_COOKIE);
    linked.map_err(|step| advise(&step))?;

    // `form-action 'self'` would block a redirect that leads from this form to the provider.
    let next = target.login_url(&exchange.domain);
    Ok(match &exchange.form_page {
        Some(page) => redirect(&result_url(&exchange.node, LINKED, page, &next)),
        None => views::forward(exchange, &next),
    })
}

/// The page to which [`link`] redirects a browser.
pub(super) fn show_link_result(exchange: &mut Exchange, query: Option<&str>) -> Answer {
    if let Some(next) = read_result::<String>(&exchange.node, LINKED, query) {
        return Ok(views::forward(exchange, &next));
    }

    let error = exchange.refusal.take().map(|refusal| refusal.error());
    match exchange.cookies.get::<PendingLink>(LINK_COOKIE) {
        Some(pending) => Ok(views::link(exchange, &pending.user, &pending.token, error.as_ref())),
        None => Err(error.unwrap_or_else(|| expire(exchange))),
    }
}

/// The browser learns nothing, because anyone can make up a check's id.
async fn report_trial(
    exchange: &Exchange,
    id: String,
    steps: Vec<Step>,
    verified: Result<Verified, Step>,
) -> Answer {
    let mut login = TrialLogin { domain: exchange.domain.clone(), steps, ..TrialLogin::default() };
    match verified {
        Ok(verified) => {
            let decisions =
                sign_on::explain(&exchange.node, &exchange.domain, &verified).await.map_err(unavailable)?;
            login.works = decisions.iter().all(|step| step.result == StepResult::Passed);
            login.steps.extend(decisions);
            login.claims = verified.claims;
        }
        Err(step) => login.steps.push(step),
    }
    send_result(&exchange.node, id, &login).await?;
    Ok(views::trial_done(exchange))
}

fn log_failure(exchange: &Exchange, reason: &str) {
    tracing::info!(peer = %exchange.client, domain = exchange.domain, reason, "single sign-on failed");
}

/// Logs a failed step for the operator, and returns the error for the user.
fn refuse(exchange: &Exchange, step: &Step) -> Error {
    log_failure(exchange, &format!("{}: {}; {}", step.name, step.text, step.cure));
    advise(step)
}

fn advise(step: &Step) -> Error {
    let advice = "Try again, and tell your administrator if this continues.";
    match step.result {
        // This text can name internal hosts.
        StepResult::Unavailable => {
            Error::unavailable(format!("Single sign-on is not working right now. {advice}"))
        }
        _ => forbidden(format!("The login was refused: {}. {advice}", step.text.trim_end_matches('.'))),
    }
}

/// As [`refuse`], for a request without its cookie. The login's target is then unknown.
fn expire(exchange: &mut Exchange) -> Error {
    log_failure(
        exchange,
        "no cookie matches the state: the login has expired, was used, or began in another browser or on another host",
    );
    if !exchange.is_console && exchange.node.config().web.chat {
        exchange.back = Target::Chat.page(&exchange.domain);
    }
    forbidden(
        "This login has expired or was started in another browser. Allow cookies for this site, and log in again.",
    )
}
