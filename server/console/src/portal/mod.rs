//! The pages for all users: single sign-on at `/sso` and `/console/sso`, and the account page at `/account`.
//!
//! Uploads and plug-in routes share the origin of the web ports. Their sandbox makes them cross-origin for [`is_same_origin`], and
//! these pages load scripts and styles only from their own path.

mod account;
mod cookies;
mod export;
mod password;
mod sign_on;
mod views;

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{Method, Request, Response};
use tokio::time::timeout;

use althing_admin::operations::{Error, ErrorKind};
use althing_base::runtime::rate_limit::{Limiter, Rate, network};
use althing_base::runtime::shares::Shares;
use althing_base::runtime::web_body::{WebBody, whole};
use althing_engine::core::context::NodeContext;
use althing_modules::invitations::language::Language;
use althing_modules::invitations::password_forms::is_navigation;
use althing_net::web::portal::{PortalHandler, Transport, domain_of};
use althing_services::deployment::console_origin;

use crate::refusal::Refusal;
use crate::router::{HEADERS, HOME, page, status_of, with};
use crate::syntax::{Fields, is_same_origin, text};
use crate::{Console, assets, ui};
use cookies::Cookies;

/// Requests from one address. A login takes three, and a whole office can share an address.
const ADDRESS_RATE: Rate = Rate::per_hour(18_000, 3_000);
const MAX_FORM_BYTES: usize = 8 << 10;
const FORM_TIMEOUT: Duration = Duration::from_secs(10);
/// Covers the requests to the provider, and the delay after failed logins.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(50);

/// A resource must satisfy every policy (CSP 3 §8.1), so this one narrows `'self'` to a path.
const PATH_POLICY: &str =
    "script-src https://*:*/account/ http://*:*/account/; style-src https://*:*/account/ http://*:*/account/";

type Answer = Result<Response<Bytes>, Error>;

/// The limits of these pages on one node.
#[derive(Default)]
pub(crate) struct Limits {
    addresses: Limiter,
    callbacks: OnceLock<Shares>,
    changes: Limiter,
    exports: export::Limits,
}

/// One request, and the cookies of its response.
struct Exchange {
    console: Arc<Console>,
    node: Arc<NodeContext>,
    client: IpAddr,
    is_console: bool,
    /// The language of the page. The console has only English.
    language: Language,
    transport: Transport,
    /// The host and port that the request names.
    authority: String,
    domain: String,
    /// The query of a page, or the body of a form.
    fields: Fields,
    cookies: Cookies,
    /// Where an error page leads.
    back: String,
    /// For a form with a password: the page to which a refusal redirects the browser.
    form_page: Option<String>,
    /// The refusal that such a page is to show.
    refusal: Option<Refusal>,
    /// Replaces the body of the response.
    download: Option<WebBody>,
}

/// Serves `/account` and `/sso` on the web ports.
pub(crate) fn serve(node: &NodeContext, console: Arc<Console>) {
    node.state::<PortalHandler>().0.get_or_init(|| {
        Box::new(move |node, client, request| {
            let responding = respond(Arc::clone(&console), node, client, request);
            Box::pin(async move {
                let (mut response, download) = responding.await;
                let headers = response.headers_mut();
                for (name, value) in HEADERS {
                    headers.entry(HeaderName::from_static(name)).or_insert(HeaderValue::from_static(value));
                }
                headers.append(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(PATH_POLICY));
                response.map(|page| download.unwrap_or_else(|| whole(page)))
            })
        })
    });
}

/// Returns the response, and its body if that is a download.
pub(crate) async fn respond(
    console: Arc<Console>,
    node: Arc<NodeContext>,
    client: IpAddr,
    request: Request<Incoming>,
) -> (Response<Bytes>, Option<WebBody>) {
    let mut exchange = Exchange::new(console, node, client, &request);
    // In a task, so that a browser that goes away does not interrupt a revocation or the count of a failed login.
    let task = tokio::task::spawn_local(async move {
        let answer = timeout(RESPONSE_TIMEOUT, Box::pin(exchange.dispatch(request))).await;
        let answer = answer.unwrap_or_else(|_| Err(unavailable("the request timed out")));
        let mut response =
            answer.unwrap_or_else(|error| exchange.refuse(&error, || views::failure(&exchange, &error)));
        exchange.cookies.write(response.headers_mut());
        (response, exchange.download)
    });
    task.await.unwrap_or_else(|error| {
        let error = unavailable(error);
        (page(status_of(&error), ui::failure(&error)), None)
    })
}

impl Exchange {
    fn new(
        console: Arc<Console>,
        node: Arc<NodeContext>,
        client: IpAddr,
        request: &Request<Incoming>,
    ) -> Self {
        let is_console = request.uri().path().starts_with(HOME);
        let transport = match request.extensions().get::<Transport>() {
            // The operator has declared a proxy with TLS, and the cookies will work only through it.
            _ if is_console && console_origin().is_some_and(|it| it.starts_with("https://")) => {
                Transport::Tls
            }
            found => found.copied().unwrap_or(Transport::Exposed),
        };

        let authority = request.uri().authority().map(|it| it.as_str()).or(text(request.headers(), "host"));
        let domain = domain_of(&node.config(), request).unwrap_or_default().to_owned();
        let accepted = request.headers().get_all(header::ACCEPT_LANGUAGE);
        let language = match is_console {
            true => Language::ENGLISH,
            false => Language::preferred(accepted.iter().filter_map(|line| line.to_str().ok())),
        };

        Exchange {
            language,
            authority: authority.unwrap_or_default().to_owned(),
            domain,
            fields: Fields::parse(request.uri().query().unwrap_or_default().as_bytes()),
            cookies: Cookies::new(Arc::clone(&node), request.headers(), transport == Transport::Tls),
            back: if is_console { HOME } else { account::PATH }.to_owned(),
            form_page: password_form_page(request),
            refusal: Refusal::read(&node, request.uri().query()),
            download: None,
            console,
            node,
            client,
            is_console,
            transport,
        }
    }

    /// The part of the path before `/sso`.
    fn prefix(&self) -> &'static str {
        if self.is_console { HOME } else { "" }
    }

    /// The response to an error: `page`, unless the browser would keep a password in its history.
    fn refuse(&self, error: &Error, page: impl FnOnce() -> Response<Bytes>) -> Response<Bytes> {
        match &self.form_page {
            Some(form_page) => Refusal::redirect(&self.node, form_page, error, self.fields.get("user")),
            None => page(),
        }
    }

    async fn dispatch(&mut self, request: Request<Incoming>) -> Answer {
        let (head, body) = request.into_parts();
        let path = head.uri.path().strip_prefix(self.prefix()).unwrap_or_default().trim_end_matches('/');
        if let Some(response) = own_asset(path) {
            return Ok(response);
        }
        if let Some(response) = assets::answer(&path.replacen(account::PATH, HOME, 1), &head.headers) {
            return Ok(response);
        }

        // The logout itself still needs the session, and clears the cookies afterwards.
        let is_logout = head.method == Method::POST && path == account::LOGOUT_PATH;
        if self.cookies.has_pending_logout() && !is_logout {
            self.cookies.clear();
        }

        if !self.console.portal.addresses.admit(network(self.client), ADDRESS_RATE) {
            return Err(too_many("Your network has sent too many requests. Try again in a minute."));
        }
        if self.transport == Transport::Exposed {
            return Err(forbidden(
                "Logins need HTTPS. If this page already uses it, ask your administrator to check \
                 `web.trusted_proxies` and the proxy's `X-Forwarded-Proto` header.",
            ));
        }
        if head.method == Method::POST {
            let form = timeout(FORM_TIMEOUT, Limited::new(body, MAX_FORM_BYTES).collect()).await;
            let Ok(Ok(form)) = form else {
                return Err(Error::new(ErrorKind::Malformed, "The form is too large or incomplete."));
            };
            if !is_same_origin(&head.headers, Some(&self.authority)) {
                return Err(forbidden("This form comes from another site."));
            }
            self.fields = Fields::parse(&form.to_bytes());
        }
        match (head.method.as_str(), path) {
            ("GET", "/sso/login") => Box::pin(sign_on::begin(self)).await,
            ("GET", _) if path.starts_with("/sso/callback") => Box::pin(sign_on::finish(self, path)).await,
            ("GET", sign_on::LINK_PATH) => sign_on::show_link_result(self, head.uri.query()),
            ("POST", sign_on::LINK_PATH) => Box::pin(sign_on::link(self)).await,
            ("POST", "/sso/ticket") => sign_on::take_ticket(self),
            ("GET" | "HEAD", "/account") => Box::pin(account::show(self)).await,
            ("POST", account::LOGIN_PATH) => Box::pin(account::log_in(self)).await,
            ("POST", account::LOGOUT_PATH) => Ok(Box::pin(account::log_out(self)).await),
            ("POST", "/account/revoke") => Box::pin(account::revoke(self)).await,
            ("POST", "/account/passwords") => Box::pin(account::create_password(self)).await,
            ("POST", "/account/export") => Box::pin(export::start(self)).await,
            _ => Err(Error::not_found("There is no such page.")),
        }
    }
}

/// If a browser is sending a form with a password: the page that has this form.
fn password_form_page(request: &Request<Incoming>) -> Option<String> {
    if request.method() != Method::POST || !is_navigation(request.headers()) {
        return None;
    }
    let path = request.uri().path().trim_end_matches('/');
    match path.trim_prefix(HOME) {
        sign_on::LINK_PATH => Some(path.to_owned()),
        // The query can name the domain.
        account::LOGIN_PATH => Some(match request.uri().query() {
            Some(query) => format!("{}?{query}", account::PATH),
            None => account::PATH.to_owned(),
        }),
        _ => None,
    }
}

/// The files that these pages have in addition to those of the console.
fn own_asset(path: &str) -> Option<Response<Bytes>> {
    const SCRIPT: &str = "text/javascript; charset=utf-8";
    let (content, media_type) = match path {
        views::STYLE_PATH => (include_str!("../../assets/account.css"), "text/css; charset=utf-8"),
        views::SCRIPT_PATH => (include_str!("../../assets/account.js"), SCRIPT),
        // The policy allows no script from `/chat/`, and the web chat may be off.
        "/account/logout.js" => (include_str!("../../../web/page/logout.js"), SCRIPT),
        _ => return None,
    };
    Some(with(Response::new(Bytes::from_static(content.as_bytes())), header::CONTENT_TYPE, media_type))
}

fn forbidden(advice: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::Forbidden, advice)
}

fn too_many(advice: &str) -> Error {
    Error::new(ErrorKind::TooManyRequests, advice)
}

/// Logs the cause of a failure, which users must not see.
fn unavailable(error: impl std::fmt::Display) -> Error {
    tracing::warn!(%error, "a login page or account page request failed");
    Error::unavailable("The server cannot do this right now. Try again in a moment.")
}
