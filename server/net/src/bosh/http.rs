//! The HTTP side of BOSH: reads a request and writes its answer, with the header fields for CORS.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use tokio::time::timeout;

use althing_base::metrics::WebAnswer;
use althing_base::runtime::web_body::{Reservation, SendBudget};
use althing_engine::core::context::NodeContext;
use althing_proto::bosh::{Answer, Head, max_request_bytes};

use super::dispatch::{self, Bosh};
use crate::web::request;
use crate::web::request::Client;

/// A request or an answer of up to this many bytes needs no [`Reservation`].
const SMALL_BYTES: usize = 16 * 1024;

/// How many requests or answers of the maximum size an HTTP connection may have in memory.
const LARGE_BODIES_PER_CONNECTION: usize = 4;

const METHODS: &str = "GET, HEAD, POST, OPTIONS";

/// For a person who opens the URL in a browser.
const EXPLANATION: &str = "This is the URL for BOSH (XEP-0124). Enter it in an XMPP client.\n";

/// The memory for the large requests and answers of one HTTP connection.
pub(crate) fn connection_budget(node: &NodeContext) -> SendBudget {
    SendBudget::new(most_bytes(node) * LARGE_BODIES_PER_CONNECTION)
}

/// The size of the largest request that any session accepts.
fn most_bytes(node: &NodeContext) -> usize {
    let config = node.stream_config();
    max_request_bytes(config.limits_after).max(max_request_bytes(config.limits_before))
}

/// Answers a request. `client.secured` tells whether it came with TLS.
pub(crate) async fn answer(
    node: &Arc<NodeContext>,
    client: Client,
    budget: &SendBudget,
    request: Request<Incoming>,
) -> (WebAnswer, Response<Bytes>) {
    let (head, body) = request.into_parts();
    if !request::has_allowed_origin(&node.config(), &head.headers) {
        let text = Bytes::from_static(b"web.allowed_origins does not include the origin of this page\n");
        return (WebAnswer::Origin, response(StatusCode::FORBIDDEN, "text/plain", text));
    }

    let plain = |status| response(status, "text/plain", Bytes::from_static(EXPLANATION.as_bytes()));
    let (kind, mut response) = if head.method == Method::POST {
        let (kind, Answer { status, body }) = post(node, client, budget, body).await;
        let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        // A content type that the client requests (XEP-0124 §7.1) is ignored: as HTML, stanzas could run scripts.
        (kind, response(status, "text/xml; charset=utf-8", body))
    } else if matches!(head.method, Method::GET | Method::HEAD | Method::OPTIONS) {
        (WebAnswer::Bosh, plain(StatusCode::OK))
    } else {
        (WebAnswer::Refused, plain(StatusCode::METHOD_NOT_ALLOWED))
    };

    let headers = response.headers_mut();
    if let Some(origin) = head.headers.get(header::ORIGIN) {
        // With `*`, any page could otherwise pass a reverse proxy with its visitor's cookies.
        if origin.to_str().is_ok_and(|origin| request::is_named_origin(&node.config(), origin)) {
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
            headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        } else {
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
        }
    }
    if head.method != Method::POST {
        headers.insert(header::ALLOW, HeaderValue::from_static(METHODS));
    }
    if head.method == Method::OPTIONS {
        headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static(METHODS));
        // Fetch standard, "CORS protocol and credentials": `*` is no wildcard with credentials, and never covers `Authorization`.
        let requested = head.headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS).cloned();
        headers
            .insert(header::ACCESS_CONTROL_ALLOW_HEADERS, requested.unwrap_or(HeaderValue::from_static("*")));
        headers.insert(header::ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("7200"));
    }

    (kind, response)
}

async fn post(
    node: &Arc<NodeContext>,
    client: Client,
    budget: &SendBudget,
    body: Incoming,
) -> (WebAnswer, Answer) {
    let body_timeout = Duration::from_secs(node.config().limits.login_timeout_s);
    let Ok(Some(body)) = timeout(body_timeout, read(node, budget, body)).await else {
        return (WebAnswer::BoshBusy, Answer::busy());
    };
    let head = match Head::read(&body) {
        Ok(head) => head,
        Err(refusal) => return (WebAnswer::Refused, refusal.answer(false)),
    };
    let (kind, answer) = dispatch::exchange(node, client, head, body).await;
    if answer.body.len() <= SMALL_BYTES {
        return (kind, answer);
    }
    match reserve(&node.state::<Bosh>().answers, budget, answer.body.len().min(most_bytes(node))) {
        Some(reservation) => (kind, Answer { status: answer.status, body: reservation.attach(answer.body) }),
        // The session keeps the answer for the repetition.
        None => (WebAnswer::BoshBusy, Answer::busy()),
    }
}

/// Reads a body, but only one byte more than a session accepts: the session has to learn of the violation. `None` if there is
/// no memory for it, or if the connection fails.
async fn read(node: &NodeContext, budget: &SendBudget, mut body: Incoming) -> Option<Bytes> {
    let most = most_bytes(node) + 1;
    let mut bytes = Vec::new();
    let mut reservations = Vec::new();
    let mut reserved = SMALL_BYTES;
    while bytes.len() < most
        && let Some(frame) = body.frame().await
    {
        let Ok(mut data) = frame.ok()?.into_data() else { continue };
        data.truncate(most - bytes.len());
        while reserved < bytes.len() + data.len() {
            reservations.push(reserve(&node.state::<Bosh>().requests, budget, SMALL_BYTES)?);
            reserved += SMALL_BYTES;
        }
        bytes.extend_from_slice(&data);
    }
    // From here on, the queues of the session and of the links limit the memory.
    drop(reservations);
    Some(bytes.into())
}

fn reserve(of_node: &SendBudget, of_connection: &SendBudget, bytes: usize) -> Option<Reservation> {
    Reservation::take(of_connection, of_node, u32::try_from(bytes).ok()?)
}

fn response(status: StatusCode, content: &'static str, body: Bytes) -> Response<Bytes> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    for (name, value) in [
        (header::CONTENT_TYPE, content),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
        // A form can make a browser show an answer, and XML can contain XHTML.
        (header::CONTENT_SECURITY_POLICY, "default-src 'none'; sandbox"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
