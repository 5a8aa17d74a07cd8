//! Finds the route of a request, and refuses what has no session, no token or no right. Only the login and the assets are public.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use maud::{Html, html};
use tracing::{Instrument as _, info_span};

use althing_admin::api::read_body;
use althing_admin::operations::{Error, ErrorKind};
use althing_engine::core::context::NodeContext;
use althing_modules::invitations::password_forms::is_navigation;

use crate::pages::SECTIONS;
use crate::refusal::Refusal;
use crate::syntax::{Fields, is_same_origin, text, url};
use crate::visit::{Answer, Reply, Visit};
use crate::{Console, assets, layout, login, permissions, portal, session, ui};

pub(crate) const HOME: &str = "/console";

/// The fields of every response.
pub(crate) const HEADERS: &[(&str, &str)] = &[
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
];

/// An entry of the navigation, with its pages and forms.
pub(crate) struct Section {
    pub(crate) title: &'static str,
    pub(crate) path: &'static str,
    /// The permission that opens it.
    pub(crate) needs: &'static str,
    pub(crate) routes: &'static [Route],
}

/// A page or the target of a form. `tests/integration/python/test_console.py` tries each `get!` and `post!` that it finds in the sources.
pub(crate) struct Route {
    pub(crate) is_change: bool,
    pub(crate) path: &'static str,
    pub(crate) handler: fn(Visit) -> BoxFuture<'static, Answer>,
}

macro_rules! get {
    ($path:literal, $handler:path) => {
        $crate::router::Route { is_change: false, path: $path, handler: |visit| Box::pin($handler(visit)) }
    };
}

macro_rules! post {
    ($path:literal, $handler:path) => {
        $crate::router::Route { is_change: true, path: $path, handler: |visit| Box::pin($handler(visit)) }
    };
}

pub(crate) use {get, post};

pub(crate) async fn answer(
    console: Arc<Console>,
    node: Arc<NodeContext>,
    client: IpAddr,
    request: Request<Incoming>,
) -> Response<Bytes> {
    let answered = Box::pin(dispatch(console, node, client, request)).await;
    let mut response = answered.unwrap_or_else(|error| {
        let body = html! { (ui::failure(&error)) p { a href=(HOME) { "Back to the console" } } };
        page(status_of(&error), layout::bare("That did not work", &body))
    });
    for (name, value) in HEADERS {
        response
            .headers_mut()
            .entry(HeaderName::from_static(name))
            .or_insert(HeaderValue::from_static(value));
    }
    response
}

async fn dispatch(
    console: Arc<Console>,
    node: Arc<NodeContext>,
    client: IpAddr,
    request: Request<Incoming>,
) -> Result<Response<Bytes>, Error> {
    if request.uri().path().starts_with("/console/sso/") {
        return Ok(portal::respond(console, node, client, request).await.0);
    }
    let (head, body) = request.into_parts();
    let path = head.uri.path().trim_end_matches('/');
    let headers = &head.headers;
    let is_change = head.method == Method::POST;
    let fields = if is_change {
        let fields = Fields::parse(&read_body(body).await?);
        if !is_same_origin(headers, head.uri.authority().map(|authority| authority.as_str())) {
            return Err(Error::new(ErrorKind::Forbidden, "this form comes from another site"));
        }
        fields
    } else if [Method::GET, Method::HEAD].contains(&head.method) {
        if let Some(response) = assets::answer(path, headers) {
            return Ok(response);
        }
        Fields::parse(head.uri.query().unwrap_or_default().as_bytes())
    } else {
        return Err(Error::new(ErrorKind::WrongMethod, "the console supports only GET and POST"));
    };
    // The browser knows its scheme, also behind a proxy.
    let is_https = text(headers, "origin").is_some_and(|origin| origin.starts_with("https://"));
    let needs_redirect = is_change && is_navigation(headers) && !fields.get("password").is_empty();
    let refused = if is_change { None } else { Refusal::read(&node, head.uri.query()).map(|it| it.error()) };

    if path == login::PATH && !is_change {
        return Ok(page(StatusCode::OK, login::page(&node, fields.get("link"), refused.as_ref())));
    }
    if path == login::PATH {
        return Ok(match login::log_in(&node, client, &fields).await {
            Ok(secret) => with(redirect(HOME), header::SET_COOKIE, &session::cookie(&secret, is_https)),
            Err(error) if needs_redirect => Refusal::redirect(&node, login::PATH, &error, ""),
            Err(error) => page(status_of(&error), login::page(&node, "", Some(&error))),
        });
    }
    let Some(session) = console.sessions.find(&node, headers, is_change).await? else {
        return Ok(redirect(login::PATH));
    };
    if is_change && !session.has_token(fields.get("token")) {
        let error = Error::new(ErrorKind::Forbidden, "this form is out of date: reload the page");
        return if needs_redirect { Ok(Refusal::redirect(&node, HOME, &error, "")) } else { Err(error) };
    }
    let visit = Visit { console, node, session, path: HOME, fields, hides_forms: false };
    if is_change && path == login::LOGOUT_PATH {
        login::log_out(&visit).await?;
        return Ok(with(redirect(login::PATH), header::SET_COOKIE, &session::cookie("", is_https)));
    }
    let mut routes =
        SECTIONS.iter().flat_map(|section| section.routes.iter().map(move |route| (section, route)));
    let Some((section, route)) = routes.find(|(_, route)| route.path == path && route.is_change == is_change)
    else {
        return Ok(show(&visit, "", Err(Error::not_found("the console has no such page"))));
    };
    let visit = Visit { path: route.path, ..visit };
    let respond = |answer: Answer| match answer {
        Err(error) if needs_redirect => Refusal::redirect(&visit.node, route.path, &error, ""),
        answer => show(&visit, section.path, answer),
    };
    if let Some(error) = refused {
        return Ok(respond(Err(error)));
    }

    if route.path == HOME && !visit.may(section.needs) {
        let is_moderator = visit.may("close_report") && !visit.may("put_user");
        return Ok(redirect(if is_moderator { "/console/moderation" } else { "/console/users" }));
    }
    let permission = if is_change { permissions::of_form(path, &visit.field("task")) } else { section.needs };
    if !visit.may(section.needs) || !visit.may(permission) {
        if is_change {
            visit.session.record_refusal(&visit.node, route.path, permission);
        }
        let detail = match visit.session.login.is_read_only {
            true => "this session is read-only",
            false => "your role does not permit this; ask a server administrator",
        };
        return Ok(respond(Err(Error::new(ErrorKind::Forbidden, detail))));
    }
    // In a task, so that a browser that goes away does not end a form between two of its operations.
    let task =
        (route.handler)(visit.clone()).instrument(info_span!("request", by = %visit.session.login.name));
    let answer =
        tokio::spawn(task).await.unwrap_or_else(|_| Err(Error::unavailable("the request was interrupted")));
    Ok(respond(answer))
}

fn show(visit: &Visit, section: &str, answer: Answer) -> Response<Bytes> {
    match answer {
        Ok(Reply::Page { title, actions, body }) => {
            page(StatusCode::OK, layout::full(visit, section, &title, &actions, &body))
        }
        Ok(Reply::Done { location, notice }) => {
            redirect(&url(&location, &[("done", &notice), ("seal", &visit.session.seal(&notice))]))
        }
        Ok(Reply::Unchanged { location, notice }) => {
            redirect(&url(&location, &[("unchanged", &notice), ("seal", &visit.session.seal(&notice))]))
        }
        Err(error) => {
            if error.kind == ErrorKind::Internal {
                tracing::error!(%error, "a console operation failed with an internal error");
            }
            let body = ui::failure(&error);
            page(
                status_of(&error),
                layout::full(visit, section, "That did not work", &Html::default(), &body),
            )
        }
    }
}

pub(crate) fn status_of(error: &Error) -> StatusCode {
    StatusCode::from_u16(error.kind.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

/// Adds a field to a response.
pub(crate) fn with(mut response: Response<Bytes>, name: HeaderName, value: &str) -> Response<Bytes> {
    if let Ok(value) = HeaderValue::from_str(value) {
        response.headers_mut().insert(name, value);
    }
    response
}

pub(crate) fn page(status: StatusCode, markup: Html) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from(markup.into_string()));
    *response.status_mut() = status;
    with(response, header::CONTENT_TYPE, "text/html; charset=utf-8")
}

pub(crate) fn redirect(location: &str) -> Response<Bytes> {
    with(page(StatusCode::SEE_OTHER, Html::default()), header::LOCATION, location)
}
