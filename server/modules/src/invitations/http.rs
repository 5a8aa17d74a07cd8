//! Answers requests for `/invite/TOKEN`. `GET` and `HEAD` change nothing, so the link preview of a chat app does not use the
//! invitation. `POST` creates the account or resets its password, for clients without XEP-0445.

use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use maud::Markup;
use ring::digest;
use tokio::time::timeout;

use althing_base::metrics::Registration;
use althing_base::rules::passwords;
use althing_engine::core::context::NodeContext;
use althing_engine::core::mode::{Mode, Modes};
use althing_engine::routing::filters::plugins::Decision;
use althing_proto::jid::BareJid;
use althing_proto::sasl::Secret;
use althing_storage::InvitationRefusal;

use super::chat_login::{self, ChatLogin};
use super::language::Language;
use super::offer::Offer;
use super::page::{self, Entered, Frame, LandingPage, MAX_NAME_CHARS, Notice, Platform, ResetPage};
use super::registration::{Permit, Preauth, counted_as, find_permit, register};
use super::texts::Text;
use super::{InvitationError, Links, Token, accept, is_enabled_on, reset, team};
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
    let accepted = request.headers().get_all(header::ACCEPT_LANGUAGE);
    let language = Language::preferred(accepted.iter().filter_map(|line| line.to_str().ok()));
    let server = requested_domain(&node.config().xmpp.domains, &request);
    let mode = server.as_deref().map_or(Mode::Private, |domain| Modes::of(node).get(domain));
    let frame = Frame { language, server: server.as_deref(), has_web_chat: node.config().web.chat, mode };
    let mut response =
        respond(node, peer, frame, request).await.unwrap_or_else(|error| refusal(frame, &error));
    set(&mut response, header::CONTENT_LANGUAGE, language.tag());
    response
}

/// The domain of a page that has no open link: the only one, or that which the request names as its host.
fn requested_domain(domains: &[String], request: &Request<Incoming>) -> Option<String> {
    if let [only] = domains {
        return Some(only.clone());
    }
    let in_header = || request.headers().get(header::HOST)?.to_str().ok()?.split(':').next();
    let host = request.uri().host().or_else(in_header)?;
    let is_host =
        |domain: &&String| idna::domain_to_ascii(domain).is_ok_and(|name| name.eq_ignore_ascii_case(host));
    domains.iter().find(is_host).cloned()
}

async fn respond(
    node: &Arc<NodeContext>,
    peer: IpAddr,
    frame: Frame<'_>,
    request: Request<Incoming>,
) -> Result<Response<String>, InvitationError> {
    let token = Token::in_link(request.uri().path()).ok_or(InvitationRefusal::Unknown)?;
    let (permit, preauth) = find_permit(node, &token).await?;
    let frame = Frame { server: Some(permit.domain()), mode: Modes::of(node).get(permit.domain()), ..frame };
    let is_read = request.method() == Method::GET || request.method() == Method::HEAD;
    if !is_read && (request.method() != Method::POST || !permit.sets_password()) {
        let mut response = html(StatusCode::METHOD_NOT_ALLOWED, frame.notice(Notice::BadRequest));
        set(
            &mut response,
            header::ALLOW,
            if permit.sets_password() { "GET, HEAD, POST" } else { "GET, HEAD" },
        );
        return Ok(response);
    }
    let agent = request.headers().get(header::USER_AGENT).and_then(|agent| agent.to_str().ok());
    let platform = Platform::of(agent.unwrap_or_default());
    let form = match is_read {
        true => None,
        false => match Form::read(node, request).await {
            None => return Ok(html(StatusCode::BAD_REQUEST, frame.notice(Notice::BadRequest))),
            form => form,
        },
    };
    match &permit {
        Permit::Invitation(invitation) => {
            let links = Links::new(&node.config(), invitation, &token);
            let is_shared = team::find(node, invitation.hash).await?.is_some_and(|team| team.max_uses > 1);
            let offer = Box::pin(Offer::read(node, invitation)).await?;
            let is_acceptable = accept::is_supported(node) && invitation.user.is_none() && !offer.is_empty();
            let page = LandingPage {
                frame,
                invitation,
                offer: &offer,
                acceptable_token: is_acceptable.then_some(&token),
                is_shared,
                links: &links,
                platform,
            };
            match form {
                Some(form) => create_account(node, peer, preauth, &page, &form).await,
                None => Ok(opened(page.page(), Some(&links.uri))),
            }
        }
        Permit::Reset(link) => {
            let links = Links::of_reset(&node.config(), &link.user, &token);
            let is_for_clients = is_enabled_on(node, link.user.domain().as_str());
            let page = ResetPage { frame, link, uri: is_for_clients.then_some(links.uri.as_str()) };
            match form {
                Some(form) => reset_password(node, peer, preauth, &page, &form).await,
                None => Ok(opened(page.form(None, platform.is_phone()), page.uri)),
            }
        }
    }
}

/// The page that a link opens.
fn opened(page: Markup, uri: Option<&str>) -> Response<String> {
    let mut response = html(StatusCode::OK, page);
    if let Some(uri) = uri {
        // Conversations reads this header when it scans the QR code of the page's URL.
        set(&mut response, header::LINK, &format!("<{uri}>; rel=\"alternate\""));
    }
    response
}

/// A submitted form.
struct Form {
    body: Bytes,
    is_from_own_page: bool,
}

impl Form {
    /// `None` if the body is too large, or does not arrive in time.
    async fn read(node: &NodeContext, request: Request<Incoming>) -> Option<Self> {
        let body_timeout = Duration::from_secs(node.config().limits.login_timeout_s);
        let is_from_own_page = chat_login::is_from_own_page(request.headers());
        let body = timeout(body_timeout, Limited::new(request.into_body(), MAX_FORM_BYTES).collect()).await;
        Some(Form { body: body.ok()?.ok()?.to_bytes(), is_from_own_page })
    }

    fn field(&self, wanted: &str) -> String {
        let found = form_urlencoded::parse(&self.body).find(|(name, _)| name == wanted);
        found.map(|(_, value)| value.into_owned()).unwrap_or_default()
    }

    fn is_remembered(&self) -> bool {
        !self.field("remember").is_empty()
    }

    /// The name as one line, without characters that XML forbids or that reverse the text around it.
    fn display_name(&self) -> Option<String> {
        let is_separator = |c: char| {
            let is_direction = matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
            c.is_control() || c.is_whitespace() || is_direction || matches!(c, '\u{fffe}' | '\u{ffff}')
        };
        let typed: String = self.field("name").chars().take(MAX_NAME_CHARS).collect();
        let words: Vec<&str> = typed.split(is_separator).filter(|word| !word.is_empty()).collect();
        (!words.is_empty()).then(|| words.join(" "))
    }

    /// The password, or what is wrong with it.
    fn password(&self) -> Result<Secret, Text> {
        let (password, repeated) = (self.field("password"), self.field("repeated"));
        // A mistyped password would use up the link. A program that sends the form need not repeat it.
        if !repeated.is_empty() && repeated != password {
            return Err(Text::PasswordsDiffer);
        }
        passwords::check_length(&password).or(Err(Text::PasswordTooShort))?;
        Ok(Secret::new(password))
    }
}

/// Creates the account, or shows the form again with what is wrong.
async fn create_account(
    node: &Arc<NodeContext>,
    peer: IpAddr,
    preauth: Preauth,
    page: &LandingPage<'_>,
    form: &Form,
) -> Result<Response<String>, InvitationError> {
    let (typed, domain) = (form.field("username"), &page.invitation.domain);
    // Keyboards of phones add a space after a word, and some people type the whole address.
    let name = typed.trim();
    let name = name.strip_suffix(&format!("@{domain}")).unwrap_or(name);
    let entered =
        Entered { user_name: name, display_name: form.display_name(), is_remembered: form.is_remembered() };
    let again = |problem| html(StatusCode::UNPROCESSABLE_ENTITY, page.form_again(&entered, problem));
    let (user, password) = match (new_address(name, domain.domain()).or(Err(Text::BadName)), form.password())
    {
        (Ok(user), Ok(password)) => (user, password),
        (Err(problem), _) | (_, Err(problem)) => {
            node.metrics.registration(Registration::Refused);
            return Ok(again(problem));
        }
    };
    let registered = register(node, preauth, &user, password, form.display_name(), peer).await;
    node.metrics.registration(match &registered {
        Ok(Decision::Refuse(_)) => Registration::Refused,
        Ok(_) => Registration::Created,
        Err(error) => counted_as(error),
    });
    match registered {
        Ok(Decision::Allow) => {
            let login = issue_login(node, &user, form).await;
            Ok(accepted(page.account_created(&user, login.as_ref()), login.as_ref()))
        }
        Ok(Decision::AllowDisabled) => Ok(html(StatusCode::OK, page.awaits_approval(&user))),
        Ok(Decision::Refuse(error)) => {
            Ok(html(StatusCode::UNPROCESSABLE_ENTITY, page.form_after_veto(&entered, error.text.as_deref())))
        }
        Err(InvitationError::Refused(InvitationRefusal::NameTaken)) => {
            Ok(html(StatusCode::CONFLICT, page.form_again(&entered, Text::NameTaken)))
        }
        Err(InvitationError::Refused(InvitationRefusal::OtherName)) => Ok(again(Text::OtherName)),
        Err(InvitationError::Password(_)) => Ok(again(Text::BadPassword)),
        Err(error) => Err(error),
    }
}

/// Sets the password, or shows the form again with what is wrong.
async fn reset_password(
    node: &Arc<NodeContext>,
    peer: IpAddr,
    preauth: Preauth,
    page: &ResetPage<'_>,
    form: &Form,
) -> Result<Response<String>, InvitationError> {
    let again =
        |problem| html(StatusCode::UNPROCESSABLE_ENTITY, page.form(Some(problem), form.is_remembered()));
    let password = match form.password() {
        Ok(password) => password,
        Err(problem) => return Ok(again(problem)),
    };
    match reset::set_password(node, preauth, &page.link.user, password, peer).await {
        Ok(()) => {
            let login = issue_login(node, &page.link.user, form).await;
            Ok(accepted(page.password_set(login.as_ref()), login.as_ref()))
        }
        Err(InvitationError::Password(_)) => Ok(again(Text::BadPassword)),
        Err(error) => Err(error),
    }
}

/// The login for the web chat that an accepted form gets, if the chat is on.
async fn issue_login(node: &Arc<NodeContext>, user: &BareJid, form: &Form) -> Option<ChatLogin> {
    if !node.config().web.chat || !form.is_from_own_page {
        return None;
    }
    let password = Secret::new(form.field("password"));
    Box::pin(chat_login::issue(node, user, password, form.is_remembered())).await
}

/// The response to an accepted form.
fn accepted(page: Markup, login: Option<&ChatLogin>) -> Response<String> {
    let mut response = html(StatusCode::OK, page);
    if let Some(login) = login {
        set(&mut response, header::SET_COOKIE, login.cookie.expose());
    }
    response
}

fn refusal(frame: Frame<'_>, error: &InvitationError) -> Response<String> {
    let (status, notice) = match error {
        InvitationError::Refused(InvitationRefusal::Expired) => (StatusCode::GONE, Notice::Expired),
        InvitationError::Refused(InvitationRefusal::Used) => (StatusCode::GONE, Notice::Used),
        InvitationError::Refused(_) | InvitationError::Password(_) | InvitationError::HasSource => {
            (StatusCode::NOT_FOUND, Notice::Unknown)
        }
        InvitationError::Storage(_) | InvitationError::Unavailable => {
            tracing::warn!(%error, "cannot process an invitation: the invitation page shows an error");
            (StatusCode::SERVICE_UNAVAILABLE, Notice::Unavailable)
        }
    };
    html(status, frame.notice(notice))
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
        (header::VARY, "Accept-Language, User-Agent"),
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
