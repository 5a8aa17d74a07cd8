//! `plugin.route`: HTTP requests below `/plugins/NAME/` on the web ports.
//!
//! These share their origin with the web chat. So no cookie passes in either direction, and pages run in a sandbox.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde_json::json;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use althing_base::runtime::rate_limit::network;
use althing_base::runtime::shares::Holder;
use althing_engine::core::context::NodeContext;

use crate::handler::Handler;
use crate::plugin::{Invocation, Plugin};
use crate::registry::{self, Plugins};
use crate::runtime::Failure;

const MAX_BODY_BYTES: usize = 1 << 20;
/// Maximum size of all request bodies on a node, in bytes.
const MAX_NODE_BYTES: usize = 32 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// The response headers that affect the connection or the whole origin.
const RESERVED_HEADERS: [&str; 11] = [
    "alt-svc",
    "clear-site-data",
    "connection",
    "content-length",
    "keep-alive",
    "service-worker-allowed",
    "set-cookie",
    "strict-transport-security",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// One permit for each byte of a request body.
pub(crate) struct BodyBudget(Semaphore);

impl Default for BodyBudget {
    fn default() -> Self {
        BodyBudget(Semaphore::new(MAX_NODE_BYTES))
    }
}

/// The handler of a request.
pub struct Route {
    plugin: Arc<Plugin>,
    position: usize,
    scope: Option<String>,
    /// The path below that of the plug-in.
    path: String,
    parameters: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Returned {
    status: u16,
    headers: BTreeMap<String, String>,
    body: String,
}

/// A response with a line of text.
pub fn failure(status: StatusCode, text: &str) -> Response<Bytes> {
    let mut response = Response::new(format!("{text}\n").into());
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    protect(response)
}

fn protect(mut response: Response<Bytes>) -> Response<Bytes> {
    let headers = response.headers_mut();
    // Browsers enforce all policies, so the plug-in's own can only be stricter.
    headers.append(
        header::CONTENT_SECURITY_POLICY,
        HeaderValue::from_static("sandbox allow-forms allow-scripts"),
    );
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

/// PURE: the values of the `:name` segments, if `path` matches `pattern`.
fn parameters(pattern: &str, path: &str) -> Option<BTreeMap<String, String>> {
    let mut found = BTreeMap::new();
    for (own, sent) in pattern.split('/').zip(path.split('/')) {
        let sent = percent_decode_str(sent).decode_utf8().ok()?;
        match own.strip_prefix(':') {
            Some(name) if !sent.is_empty() => drop(found.insert(name.to_owned(), sent.into_owned())),
            None if own == sent => {}
            _ => return None,
        }
    }
    (pattern.split('/').count() == path.split('/').count()).then_some(found)
}

/// The fields of a header by their lowercase names. Repeated ones are joined (RFC 9110 §5.3).
pub(crate) fn header_fields(headers: &HeaderMap) -> BTreeMap<&str, String> {
    let values = |name| {
        Vec::from_iter(headers.get_all(name).iter().map(|value| String::from_utf8_lossy(value.as_bytes())))
    };
    headers.keys().map(|name| (name.as_str(), values(name).join(", "))).collect()
}

/// Finds the handler for a path that begins with `/plugins`.
///
/// # Errors
/// The response if there is none.
pub async fn find(node: &NodeContext, method: &Method, path: &str) -> Result<Route, Box<Response<Bytes>>> {
    let plugins = registry::known_soon(node).await;
    let plugins =
        plugins.ok_or_else(|| failure(StatusCode::SERVICE_UNAVAILABLE, "the server is starting"))?;

    let rest = path.strip_prefix("/plugins/").unwrap_or_default();
    let (name, path) = rest.split_once('/').unwrap_or((rest, ""));
    let path = format!("/{path}");

    let mut allowed = Vec::new();
    let wanted = if method == Method::HEAD { "GET" } else { method.as_str() };
    for plugin in plugins.enabled().filter(|plugin| plugin.head.name == name) {
        for (position, handler) in plugin.handlers() {
            let Handler::Route { method, path: pattern, scope } = handler else { continue };
            match parameters(pattern, &path) {
                Some(parameters) if method == wanted => {
                    return Ok(Route {
                        plugin: Arc::clone(plugin),
                        position,
                        scope: scope.clone(),
                        path,
                        parameters,
                    });
                }
                Some(_) => allowed.push(method.as_str()),
                None => {}
            }
        }
    }

    let allowed = HeaderValue::try_from(allowed.join(", ")).ok().filter(|allowed| !allowed.is_empty());
    let allowed = allowed.ok_or_else(|| failure(StatusCode::NOT_FOUND, "no plug-in has this route"))?;
    let mut response = failure(StatusCode::METHOD_NOT_ALLOWED, "this route does not support the method");
    response.headers_mut().insert(header::ALLOW, allowed);
    Err(response.into())
}

impl Route {
    /// The scope that the request's API key needs. `None` for a public route.
    pub fn scope(&self) -> Option<&str> {
        self.scope.as_deref()
    }

    /// The domains of the plug-in; empty for all.
    pub fn domains(&self) -> &[String] {
        &self.plugin.domains
    }

    /// Runs the handler. `key` is the name of the API key that has been checked.
    pub async fn respond(
        self,
        node: &Arc<NodeContext>,
        client: IpAddr,
        key: Option<String>,
        request: Request<Incoming>,
    ) -> Response<Bytes> {
        let (mut head, body) = request.into_parts();
        let (body, _bytes) = match timeout(BODY_TIMEOUT, read_body(node, body)).await {
            Ok(Ok(read)) => read,
            Ok(Err((status, text))) => return failure(status, text),
            Err(_) => return failure(StatusCode::REQUEST_TIMEOUT, "the request body did not arrive in time"),
        };

        head.headers.remove(header::COOKIE);
        if key.is_some() {
            head.headers.remove(header::AUTHORIZATION);
        }

        let fields = |text: &str| BTreeMap::from_iter(form_urlencoded::parse(text.as_bytes()).into_owned());
        let media_type = head.headers.get(header::CONTENT_TYPE);
        let is_form =
            media_type.is_some_and(|it| it.as_bytes().starts_with(b"application/x-www-form-urlencoded"));
        let input = json!({
            "method": head.method.as_str(),
            "path": self.path,
            "params": self.parameters,
            "query": fields(head.uri.query().unwrap_or_default()),
            "headers": header_fields(&head.headers),
            "form": fields(if is_form { &body } else { "" }),
            "body": body,
            "address": client.to_canonical(),
            "key": key,
        })
        .to_string();

        let holder = Holder {
            sender: node.seen_keys.hash_one(network(client)),
            group: Some(node.seen_keys.hash_one("web")),
        };
        let invocation = Invocation { input, holder: Some(holder), ..Invocation::default() };
        match self.plugin.call(node, self.position, invocation, response_of).await {
            Ok(response) => protect(response),
            Err(Failure::Threw(_) | Failure::Invalid(_)) => {
                failure(StatusCode::INTERNAL_SERVER_ERROR, "the plug-in has failed: see its log")
            }
            Err(_) => failure(StatusCode::SERVICE_UNAVAILABLE, "the plug-in is not responding: see its log"),
        }
    }
}

/// Bytes count as they arrive, so that slow requests cannot reserve the budget.
async fn read_body(
    node: &NodeContext,
    mut body: Incoming,
) -> Result<(String, Option<SemaphorePermit<'_>>), (StatusCode, &'static str)> {
    let budget = &node.state::<Plugins>().bodies.0;
    let mut content = Vec::new();
    let mut held = None::<SemaphorePermit<'_>>;
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|_| (StatusCode::BAD_REQUEST, "the request body cannot be read"))?;
        let Ok(data) = frame.into_data() else { continue };
        let size = match u32::try_from(data.len()) {
            Ok(size) if content.len() + data.len() <= MAX_BODY_BYTES => size,
            _ => return Err((StatusCode::PAYLOAD_TOO_LARGE, "the request body exceeds 1 MiB")),
        };

        let mut permit = budget
            .try_acquire_many(size)
            .map_err(|_| (StatusCode::SERVICE_UNAVAILABLE, "the server is busy"))?;
        if let Some(earlier) = held.take() {
            permit.merge(earlier);
        }
        held = Some(permit);
        content.extend_from_slice(&data);
    }

    let text = String::from_utf8(content)
        .map_err(|_| (StatusCode::BAD_REQUEST, "the request body is not in UTF-8"))?;
    Ok((text, held))
}

fn response_of(
    Returned { status, headers, body }: Returned,
) -> Result<(Response<Bytes>, &'static str), String> {
    let mut response = Response::new(Bytes::from(body));
    *response.status_mut() = match StatusCode::from_u16(status) {
        Ok(code) if (200..600).contains(&status) => code,
        _ => return Err(format!("{status} is not a status from 200 to 599")),
    };

    for (name, value) in headers {
        let invalid = || format!("the response header {name:?} is invalid or reserved");
        if RESERVED_HEADERS.contains(&name.as_str()) {
            return Err(invalid());
        }
        let field = HeaderName::try_from(&name).ok().zip(HeaderValue::try_from(value).ok());
        let (name, value) = field.ok_or_else(invalid)?;
        response.headers_mut().insert(name, value);
    }
    Ok((response, "ok"))
}
