//! `fetch` and `plugin.fetch`: HTTP requests to the origins of the manifest, also after a redirect.
//!
//! No error quotes a URL, whose path may be a secret.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use hyper::header::LOCATION;
use hyper::{Method, Request, Response, StatusCode, Uri};
use serde::Deserialize;
use serde_json::json;
use tokio::time::timeout;
use url::Url;

use althing_base::config::origin::origin_of;
use althing_base::runtime::http_client::{HttpError, RequestBody, full};

use super::CallHost;
use crate::api::RequestError;
use crate::fixture::Fixture;
use crate::routes::header_fields;
use crate::runtime::Payload;

/// Shorter than the time limit of a hook, so that the hook can handle the error.
const DEFAULT_TIMEOUT_MS: u32 = 4_000;
/// For a response that is not streamed.
const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// A body that is known to be this short comes with the head, which frees the connection even if nothing reads it.
const SHORT_BODY_BYTES: u64 = 64 << 10;
/// JavaScript must be able to parse a chunk within its CPU time limit.
const MAX_CHUNK_BYTES: usize = 8 << 10;
/// Maximum number of bodies that one call has neither read nor cancelled.
const MAX_OPEN_BODIES: usize = 128;
const MAX_REDIRECTS: usize = 5;
/// The client sets these.
const RESERVED_HEADERS: [&str; 5] = ["connection", "content-length", "host", "transfer-encoding", "upgrade"];

#[derive(Deserialize)]
pub(super) struct FetchRequest {
    url: String,
    method: String,
    /// The names are in lower case.
    headers: BTreeMap<String, String>,
    /// Only for [`run`].
    #[serde(default)]
    body: String,
    /// In milliseconds.
    timeout: Option<u32>,
    #[serde(default)]
    redirect: Redirect,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Redirect {
    #[default]
    Follow,
    Manual,
    Error,
}

/// The response to the last request.
struct Fetched {
    response: Response<RequestBody>,
    url: Uri,
    is_redirected: bool,
}

/// The response bodies that a call is streaming, by id. They are closed with the call.
#[derive(Default)]
pub(super) struct OpenBodies {
    /// Each with the rest of its last frame. A body is absent while it is being read.
    bodies: HashMap<u64, (RequestBody, Bytes)>,
    last_id: u64,
}

fn invalid(error: impl Display) -> RequestError {
    RequestError::invalid(format!("fetch: {error}"))
}

fn network(error: impl Display) -> RequestError {
    RequestError::new("network", format!("fetch: {error}"))
}

/// Performs a request, and reads the whole response as text.
pub(super) async fn run(host: Arc<CallHost>, mut request: FetchRequest) -> Result<String, RequestError> {
    if let Some(name) = RESERVED_HEADERS.iter().find(|name| request.headers.contains_key(**name)) {
        return Err(invalid(format_args!("the header {name} cannot be set")));
    }
    let limit = Duration::from_millis(request.timeout.unwrap_or(DEFAULT_TIMEOUT_MS).into());
    let work = Box::pin(async {
        let body = std::mem::take(&mut request.body).into();
        let (head, body) = follow_redirects(&host, request, body).await?.response.into_parts();
        let body = read_all(body).await?;
        let headers = header_fields(&head.headers);
        let body = String::from_utf8_lossy(&body);
        Ok(json!({ "status": head.status.as_u16(), "headers": headers, "body": body }).to_string())
    });
    let late = || Err(network(format_args!("no response within {} ms", limit.as_millis())));
    timeout(limit, work).await.unwrap_or_else(|_| late())
}

/// Performs a request, and returns the head of the response with either its body or the id of its `stream`.
pub(super) async fn open(
    host: Arc<CallHost>,
    mut request: FetchRequest,
    body: Bytes,
) -> Result<Payload, RequestError> {
    // Fetch Standard §5.1 ignores forbidden headers, and packages rely on that.
    request.headers.retain(|name, _| !RESERVED_HEADERS.contains(&name.as_str()));
    let Fetched { response, url, is_redirected } = follow_redirects(&host, request, body).await?;

    let (head, body) = response.into_parts();
    let (bytes, stream) = if body.size_hint().upper().is_some_and(|size| size <= SHORT_BODY_BYTES) {
        (Some(Bytes::from(read_all(body).await?)), None)
    } else {
        let OpenBodies { bodies, last_id } = &mut *host.bodies.lock();
        if bodies.len() >= MAX_OPEN_BODIES {
            return Err(invalid("too many responses are open: read or cancel their bodies"));
        }
        *last_id += 1;
        bodies.insert(*last_id, (body, Bytes::new()));
        (None, Some(*last_id))
    };

    let fields = head.headers.iter();
    let fields = fields.map(|(name, value)| (name.as_str(), String::from_utf8_lossy(value.as_bytes())));
    let response = json!({
        "status": head.status.as_u16(),
        "statusText": head.status.canonical_reason(),
        "headers": Vec::from_iter(fields),
        "url": url.to_string(),
        "redirected": is_redirected,
        "stream": stream,
    });
    Ok(Payload { json: response.to_string(), bytes })
}

/// The next chunk of a body, or null at its end.
pub(super) async fn read(host: Arc<CallHost>, id: u64) -> Result<Payload, RequestError> {
    let taken = host.bodies.lock().bodies.remove(&id);
    let (mut body, mut rest) = taken.ok_or_else(|| invalid("the body is closed"))?;
    while rest.is_empty() {
        let Some(data) = next_data(&mut body).await? else { return Ok("null".to_owned().into()) };
        rest = data;
    }
    let chunk = rest.split_to(rest.len().min(MAX_CHUNK_BYTES));
    host.bodies.lock().bodies.insert(id, (body, rest));
    Ok(Payload { json: "{}".to_owned(), bytes: Some(chunk) })
}

/// Drops a body, which ends its transfer.
pub(super) fn close(host: &CallHost, id: u64) -> String {
    host.bodies.lock().bodies.remove(&id).is_some().to_string()
}

async fn next_data(body: &mut RequestBody) -> Result<Option<Bytes>, RequestError> {
    let frame = body.frame().await.transpose().map_err(|error| network(HttpError::Http(error.into())))?;
    // Trailers are ignored.
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

async fn read_all(mut body: RequestBody) -> Result<Vec<u8>, RequestError> {
    let mut content = Vec::new();
    while let Some(data) = next_data(&mut body).await? {
        if content.len() + data.len() > MAX_RESPONSE_BYTES {
            return Err(network(HttpError::TooLarge(MAX_RESPONSE_BYTES)));
        }
        content.extend_from_slice(&data);
    }
    Ok(content)
}

async fn follow_redirects(
    host: &CallHost,
    request: FetchRequest,
    mut body: Bytes,
) -> Result<Fetched, RequestError> {
    let FetchRequest { url: mut text, method, mut headers, redirect, .. } = request;
    let mut method = method.parse::<Method>().map_err(invalid)?;
    let mut first_origin = None;
    let bad_url = || invalid("the URL must be an encoded http or https URL without credentials");

    for hop in 0..=MAX_REDIRECTS {
        if !text.is_ascii() {
            return Err(bad_url());
        }
        let url = text.parse::<Uri>().map_err(|_| bad_url())?;
        let origin = origin_of(&url).ok_or_else(bad_url)?;
        if !host.plugin.origins.contains(&origin) {
            return Err(RequestError::new(
                "forbidden",
                format!("fetch: {origin} is not in the manifest's http list"),
            ));
        }
        // RFC 9110 §15.4.
        if *first_origin.get_or_insert_with(|| origin.clone()) != origin {
            headers.retain(|name, _| !["authorization", "cookie"].contains(&name.as_str()));
        }

        let request =
            headers.iter().fold(Request::builder(), |request, (name, value)| request.header(name, value));
        let response =
            send(host, request.method(&method).uri(&url).body(body.clone()).map_err(invalid)?).await?;

        let status = response.status();
        let location = response.headers().get(LOCATION).and_then(|it| str::from_utf8(it.as_bytes()).ok());
        let is_redirect = matches!(status.as_u16(), 301..=303 | 307 | 308);
        let location = match (location, redirect) {
            (Some(location), Redirect::Follow) if is_redirect => location,
            (Some(_), Redirect::Error) if is_redirect => return Err(network("the response is a redirect")),
            _ => return Ok(Fetched { response, url, is_redirected: hop > 0 }),
        };

        if (status == StatusCode::SEE_OTHER && method != Method::HEAD)
            || (status.as_u16() < 303 && method == Method::POST)
        {
            method = Method::GET;
            body = Bytes::new();
            headers.remove("content-type");
        }
        text = Url::parse(&text).and_then(|base| base.join(location)).map_err(|_| bad_url())?.into();
    }
    Err(network(format_args!("more than {MAX_REDIRECTS} redirects")))
}

/// Sends one request, whose origin has been checked.
async fn send(host: &CallHost, request: Request<Bytes>) -> Result<Response<RequestBody>, RequestError> {
    if let Some(fixture) = Fixture::of(&host.node).filter(|fixture| fixture.has_stubs()) {
        return fixture.respond(request).await;
    }
    let response = host.plugin.http_client().await?.send(request.map(full), Duration::MAX).await;
    Ok(response.map_err(network)?.map(|body| body.map_err(std::io::Error::other).boxed()))
}
