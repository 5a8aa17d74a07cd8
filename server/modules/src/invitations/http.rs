//! Answers requests for `/invite/TOKEN`. `GET` and `HEAD` change nothing, so the link preview of a chat app does not use the
//! invitation. `POST` creates the account, for clients without XEP-0445.

use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use maud::Markup;
use ring::digest;
use tokio::time::timeout;

use althing_base::metrics::Registration;
use althing_engine::core::context::NodeContext;
use althing_proto::sasl::Secret;
use althing_storage::{InvitationPurpose, InvitationRefusal};

use super::page::{self, Correction, LandingPage, MIN_PASSWORD_CHARS, Notice, Platform};
use super::registration::{Preauth, counted_as, register};
use super::{InvitationError, Links, Token, find_open};
use crate::register::new_address;

/// Maximum size of a submitted form in bytes. The longest name and password fit, with each byte encoded as three.
const MAX_FORM_BYTES: usize = 8 * 1024;

/// The page loads nothing and runs no script. Only its own style applies.
static POLICY: LazyLock<String> = LazyLock::new(|| {
    let style = STANDARD.encode(digest::digest(&digest::SHA256, page::STYLE.as_bytes()));
    format!(
        "default-src 'none'; style-src 'sha256-{style}'; img-src data:; form-action 'self'; base-uri 'none'; \
         frame-ancestors 'none'"
    )
});

/// Answers a request from `peer` whose path begins with `/invite`.
pub async fn answer(node: &Arc<NodeContext>, peer: IpAddr, request: Request<Incoming>) -> Response<String> {
    respond(node, peer, request).await.unwrap_or_else(|error| refusal(&error))
}

async fn respond(
    node: &Arc<NodeContext>,
    peer: IpAddr,
    request: Request<Incoming>,
) -> Result<Response<String>, InvitationError> {
    let token = Token::in_link(request.uri().path()).ok_or(InvitationRefusal::Unknown)?;
    let presented = node.now();
    let invitation = find_open(node, token.hash(), presented).await?;
    let links = Links::new(&node.config(), &invitation, &token);
    let agent = request.headers().get(header::USER_AGENT).and_then(|agent| agent.to_str().ok());
    let platform = Platform::of(agent.unwrap_or_default());
    let landing = LandingPage { invitation: &invitation, links: &links, platform };
    let has_form = invitation.purpose != InvitationPurpose::Contact;
    if request.method() == Method::GET || request.method() == Method::HEAD {
        let mut response = html(StatusCode::OK, landing.page());
        // Conversations reads this header when it scans the QR code of the page's URL.
        set(&mut response, header::LINK, &format!("<{}>; rel=\"alternate\"", links.uri));
        return Ok(response);
    }
    if request.method() != Method::POST || !has_form {
        let mut response = html(StatusCode::METHOD_NOT_ALLOWED, page::notice(Notice::BadRequest));
        set(&mut response, header::ALLOW, if has_form { "GET, HEAD, POST" } else { "GET, HEAD" });
        return Ok(response);
    }
    let body_timeout = Duration::from_secs(node.config().limits.login_timeout_s);
    let Ok(Ok(body)) =
        timeout(body_timeout, Limited::new(request.into_body(), MAX_FORM_BYTES).collect()).await
    else {
        return Ok(html(StatusCode::BAD_REQUEST, page::notice(Notice::BadRequest)));
    };
    submit(node, peer, Preauth { hash: invitation.hash, presented }, &landing, &body.to_bytes()).await
}

/// Creates the account, or shows the form again with what is wrong.
async fn submit(
    node: &Arc<NodeContext>,
    peer: IpAddr,
    preauth: Preauth,
    landing: &LandingPage<'_>,
    form: &[u8],
) -> Result<Response<String>, InvitationError> {
    let field = |wanted: &str| {
        let found = form_urlencoded::parse(form).find(|(name, _)| name == wanted);
        found.map(|(_, value)| value.into_owned()).unwrap_or_default()
    };
    let (typed, domain) = (field("username"), &landing.invitation.domain);
    // Keyboards of phones add a space after a word, and some people type the whole address.
    let name = typed.trim();
    let name = name.strip_suffix(&format!("@{domain}")).unwrap_or(name);
    let again = |status, problem: &str| html(status, landing.form_again(&Correction { name, problem }));
    let Ok(user) = new_address(name, domain.domain()) else {
        node.metrics.registration(Registration::Refused);
        let problem = "choose a user name without spaces and without any of \" & ' / : < > @";
        return Ok(again(StatusCode::UNPROCESSABLE_ENTITY, problem));
    };
    // The invitee cannot reset a mistyped password. A program that sends the form need not repeat it.
    let repeated = field("repeated");
    if !repeated.is_empty() && repeated != field("password") {
        node.metrics.registration(Registration::Refused);
        return Ok(again(StatusCode::UNPROCESSABLE_ENTITY, "the two passwords differ"));
    }
    if field("password").chars().count() < MIN_PASSWORD_CHARS {
        node.metrics.registration(Registration::Refused);
        let problem = format!("choose a password of at least {MIN_PASSWORD_CHARS} characters");
        return Ok(again(StatusCode::UNPROCESSABLE_ENTITY, &problem));
    }
    let registered = register(node, preauth, &user, Secret::new(field("password")), peer).await;
    node.metrics.registration(registered.as_ref().map_or_else(counted_as, |()| Registration::Created));
    match registered {
        Ok(()) => Ok(html(StatusCode::OK, landing.account_created(&user))),
        Err(InvitationError::Refused(InvitationRefusal::NameTaken)) => {
            Ok(again(StatusCode::CONFLICT, "this user name is taken"))
        }
        Err(
            error @ (InvitationError::Password(_) | InvitationError::Refused(InvitationRefusal::OtherName)),
        ) => Ok(again(StatusCode::UNPROCESSABLE_ENTITY, &error.to_string())),
        Err(error) => Err(error),
    }
}

fn refusal(error: &InvitationError) -> Response<String> {
    let (status, notice) = match error {
        InvitationError::Refused(InvitationRefusal::Expired) => (StatusCode::GONE, Notice::Expired),
        InvitationError::Refused(InvitationRefusal::Used) => (StatusCode::GONE, Notice::Used),
        InvitationError::Refused(_) | InvitationError::Password(_) | InvitationError::HasSource => {
            (StatusCode::NOT_FOUND, Notice::Unknown)
        }
        InvitationError::Storage(_) | InvitationError::Unavailable => {
            tracing::warn!(%error, "an invitation could not be processed");
            (StatusCode::SERVICE_UNAVAILABLE, Notice::Unavailable)
        }
    };
    html(status, page::notice(notice))
}

/// The URL contains the token, so it must not reach caches, search engines or the sites that the page links to.
fn html(status: StatusCode, page: Markup) -> Response<String> {
    let mut response = Response::new(page.into_string());
    *response.status_mut() = status;
    let length = response.body().len().to_string();
    for (name, value) in [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CONTENT_LENGTH, length.as_str()),
        (header::CONTENT_SECURITY_POLICY, POLICY.as_str()),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (HeaderName::from_static("x-robots-tag"), "noindex"),
    ] {
        set(&mut response, name, value);
    }
    response
}

/// Sets a header. All values here are printable ASCII, which is always valid.
fn set(response: &mut Response<String>, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        response.headers_mut().insert(name, value);
    }
}
