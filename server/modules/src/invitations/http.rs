//! Answers requests for `/invite/TOKEN`. `GET` and `HEAD` change nothing, so the link preview of a chat app does not use the
//! invitation. `POST` creates the account or resets its password, for clients without XEP-0445. A browser is then
//! [redirected](super::password_forms) to the result.

use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::body::Incoming;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use maud::Html;
use ring::digest;
use serde::{Deserialize, Serialize};

use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::sasl::Secret;
use althing_storage::InvitationRefusal;

use super::chat_login::{self, ChatLogin, Handover};
use super::form::{self, Form, Outcome};
use super::language::Language;
use super::offer::Offer;
use super::page::{self, Entered, Frame, LandingPage, Notice, Platform, ResetPage};
use super::password_forms::{is_navigation, read_result, result_url};
use super::registration::{Permit, find_permit};
use super::texts::Text;
use super::{InvitationError, Links, Token, is_enabled_on, team};
use crate::mode::{Mode, Modes};

/// The name under which a [`Redirected`] is sealed.
const FORM_NAME: &str = "invitation form";

/// The page loads nothing and runs no script. Only its own style applies.
static POLICY: LazyLock<String> = LazyLock::new(|| {
    let style = STANDARD.encode(digest::digest(&digest::SHA256, page::STYLE.as_bytes()));
    format!(
        "default-src 'none'; style-src 'sha256-{style}'; img-src data:; form-action 'self'; base-uri 'none'; \
         frame-ancestors 'none'"
    )
});

/// The result of a form, in the URL to which the browser is sent.
#[derive(Serialize, Deserialize)]
struct Redirected {
    outcome: Outcome,
    handover: Option<Handover>,
}

/// What the page says about the last attempt, above the form.
enum Problem<'a> {
    Text(Text),
    Veto(Option<&'a str>),
}

/// One request for the page of a link.
struct Visit<'a> {
    node: &'a Arc<NodeContext>,
    frame: Frame<'a>,
    platform: Platform,
    /// `None` if the path has none.
    token: Option<Token>,
}

/// Answers a request from `peer` whose path begins with `/invite`.
pub async fn answer(node: &Arc<NodeContext>, peer: IpAddr, request: Request<Incoming>) -> Response<String> {
    let accepted = request.headers().get_all(header::ACCEPT_LANGUAGE);
    let language = Language::preferred(accepted.iter().filter_map(|line| line.to_str().ok()));
    let server = requested_domain(&node.config().xmpp.domains, &request);
    let mode = server.as_deref().map_or(Mode::Private, |domain| Modes::of(node).get(domain));
    let agent = request.headers().get(header::USER_AGENT).and_then(|agent| agent.to_str().ok());
    let visit = Visit {
        node,
        frame: Frame { language, server: server.as_deref(), has_web_chat: node.config().web.chat, mode },
        platform: Platform::of(agent.unwrap_or_default()),
        token: Token::in_link(request.uri().path()),
    };

    let result = match *request.method() {
        Method::POST => Box::pin(visit.receive_form(peer, request)).await,
        Method::GET | Method::HEAD => match read_result(node, FORM_NAME, request.uri().query()) {
            Some(redirected) => Box::pin(visit.show_redirected(redirected, request.headers())).await,
            None => Box::pin(visit.show_link(None)).await,
        },
        _ => Box::pin(visit.refuse_method()).await,
    };
    let mut response = result.unwrap_or_else(|error| visit.show_notice(notice_of(&error)));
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

impl Visit<'_> {
    fn token(&self) -> Result<&Token, InvitationRefusal> {
        self.token.as_ref().ok_or(InvitationRefusal::Unknown)
    }

    fn frame_of<'a>(&'a self, domain: &'a str) -> Frame<'a> {
        Frame { server: Some(domain), mode: Modes::of(self.node).get(domain), ..self.frame }
    }

    async fn refuse_method(&self) -> Result<Response<String>, InvitationError> {
        let (permit, _) = find_permit(self.node, self.token()?).await?;
        let mut response = self.show_notice(Notice::NoForm);
        if permit.sets_password() {
            set(&mut response, header::ALLOW, "GET, HEAD, POST");
        }
        Ok(response)
    }

    async fn receive_form(
        &self,
        peer: IpAddr,
        request: Request<Incoming>,
    ) -> Result<Response<String>, InvitationError> {
        let needs_redirect = is_navigation(request.headers());
        let (outcome, login) = match self.submit(peer, request).await {
            Ok(submitted) => submitted,
            Err(error) => (Outcome::Failed(notice_of(&error)), None),
        };

        let mut response = if needs_redirect {
            self.redirect(outcome, login.as_ref())
        } else {
            self.show_outcome(&outcome, login.as_ref().map(|login| login.device_id.as_str())).await?
        };
        if let Some(login) = login {
            add_cookie(&mut response, login.cookie.expose());
        }
        Ok(response)
    }

    /// Returns the result of the form, and the login for the web chat that an accepted form gets if the chat is on.
    async fn submit(
        &self,
        peer: IpAddr,
        request: Request<Incoming>,
    ) -> Result<(Outcome, Option<ChatLogin>), InvitationError> {
        let token = self.token()?;
        let Some(form) = Form::read(self.node, request).await else {
            return Ok((Outcome::Failed(Notice::BadRequest), None));
        };
        let outcome = form.submit(self.node, peer, token).await?;

        let mut login = None;
        if let Some(user) = outcome.ready_account()
            && self.frame.has_web_chat
            && form.is_from_own_page
        {
            let password = Secret::new(form.field("password"));
            login = Box::pin(chat_login::issue(self.node, user, password, form.is_remembered())).await;
        }
        Ok((outcome, login))
    }

    fn redirect(&self, outcome: Outcome, login: Option<&ChatLogin>) -> Response<String> {
        let mut response = html(StatusCode::SEE_OTHER, Html::default());
        let handover = login.and_then(|login| Handover::new(self.node, login));
        if let Some(handover) = &handover {
            add_cookie(&mut response, &handover.cookie());
        }

        // The URL is relative, because a reverse proxy may have changed the path.
        let location = result_url(self.node, FORM_NAME, "", &Redirected { outcome, handover });
        set(&mut response, header::LOCATION, &location);
        response
    }

    async fn show_redirected(
        &self,
        Redirected { outcome, handover }: Redirected,
        headers: &HeaderMap,
    ) -> Result<Response<String>, InvitationError> {
        let device_id = handover.and_then(|handover| handover.claim(headers));
        let mut response = self.show_outcome(&outcome, device_id.as_deref()).await?;
        if device_id.is_some() {
            add_cookie(&mut response, &Handover::removal_cookie());
        }
        Ok(response)
    }

    async fn show_outcome(
        &self,
        outcome: &Outcome,
        device_id: Option<&str>,
    ) -> Result<Response<String>, InvitationError> {
        let page = match outcome {
            Outcome::Created(user) => {
                self.frame_of(domain_of(user)).account_created(self.platform, user, device_id)
            }
            Outcome::AwaitsApproval(user) => self.frame_of(domain_of(user)).awaits_approval(user),
            Outcome::PasswordSet(user) => self.frame_of(domain_of(user)).password_set(user, device_id),
            Outcome::Refused(entered, text) => {
                return Box::pin(self.show_link(Some((entered, Problem::Text(*text))))).await;
            }
            Outcome::Vetoed(entered, reason) => {
                return Box::pin(self.show_link(Some((entered, Problem::Veto(reason.as_deref()))))).await;
            }
            Outcome::Failed(notice) => return Ok(self.show_notice(*notice)),
        };
        Ok(html(StatusCode::OK, page))
    }

    /// The page that the link opens, or its form again after a refused attempt.
    async fn show_link(
        &self,
        attempt: Option<(&Entered, Problem<'_>)>,
    ) -> Result<Response<String>, InvitationError> {
        let node = self.node;
        let token = self.token()?;
        let (permit, _) = find_permit(node, token).await?;
        let frame = self.frame_of(permit.domain());
        let form_id = &form::new_id(node)?;

        match &permit {
            Permit::Invitation(invitation) => {
                let links = Links::new(&node.config(), invitation, token);
                let is_shared =
                    team::find(node, invitation.hash).await?.is_some_and(|team| team.max_uses > 1);
                let offer = Box::pin(Offer::read(node, invitation)).await?;
                let is_acceptable = invitation.user.is_none() && !offer.is_empty();
                let page = LandingPage {
                    frame,
                    invitation,
                    offer: &offer,
                    acceptable_token: is_acceptable.then_some(token),
                    is_shared,
                    links: &links,
                    platform: self.platform,
                    form_id,
                };
                Ok(match attempt {
                    None => opened(page.page(), Some(&links.uri)),
                    Some((entered, Problem::Text(text))) => {
                        html(status_of(text), page.form_again(entered, text))
                    }
                    Some((entered, Problem::Veto(reason))) => {
                        html(StatusCode::UNPROCESSABLE_ENTITY, page.form_after_veto(entered, reason))
                    }
                })
            }
            Permit::Reset(link) => {
                let links = Links::of_reset(&node.config(), &link.user, token);
                let is_for_clients = is_enabled_on(node, link.user.domain().as_str());
                let page =
                    ResetPage { frame, link, uri: is_for_clients.then_some(links.uri.as_str()), form_id };
                Ok(match attempt {
                    Some((entered, Problem::Text(text))) => {
                        html(status_of(text), page.form(Some(text), entered.is_remembered))
                    }
                    _ => opened(page.form(None, self.platform.is_phone()), page.uri),
                })
            }
        }
    }

    fn show_notice(&self, notice: Notice) -> Response<String> {
        let status = match notice {
            Notice::Unknown => StatusCode::NOT_FOUND,
            Notice::Expired | Notice::Used => StatusCode::GONE,
            Notice::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Notice::BadRequest => StatusCode::BAD_REQUEST,
            Notice::NoForm => StatusCode::METHOD_NOT_ALLOWED,
        };
        let mut response = html(status, self.frame.notice(notice));
        if matches!(notice, Notice::NoForm) {
            set(&mut response, header::ALLOW, "GET, HEAD");
        }
        response
    }
}

fn domain_of(user: &BareJid) -> &str {
    user.domain().as_str()
}

/// The page that a link opens.
fn opened(page: Html, uri: Option<&str>) -> Response<String> {
    let mut response = html(StatusCode::OK, page);
    if let Some(uri) = uri {
        // Conversations reads this header when it scans the QR code of the page's URL.
        set(&mut response, header::LINK, &format!("<{uri}>; rel=\"alternate\""));
    }
    response
}

fn status_of(problem: Text) -> StatusCode {
    if matches!(problem, Text::NameTaken) { StatusCode::CONFLICT } else { StatusCode::UNPROCESSABLE_ENTITY }
}

/// What the visitor is told. A failure of the server is only logged.
fn notice_of(error: &InvitationError) -> Notice {
    match error {
        InvitationError::Refused(InvitationRefusal::Expired) => Notice::Expired,
        InvitationError::Refused(InvitationRefusal::Used) => Notice::Used,
        InvitationError::Refused(_) | InvitationError::Password(_) | InvitationError::HasSource => {
            Notice::Unknown
        }
        InvitationError::Storage(_) | InvitationError::Unavailable => {
            tracing::warn!(%error, "cannot process an invitation: the invitation page shows an error");
            Notice::Unavailable
        }
    }
}

/// The URL contains the token, so it must not reach caches, search engines or the sites that the page links to.
fn html(status: StatusCode, page: Html) -> Response<String> {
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

fn add_cookie(response: &mut Response<String>, cookie: &str) {
    if let Ok(value) = HeaderValue::from_str(cookie) {
        response.headers_mut().append(header::SET_COOKIE, value);
    }
}
