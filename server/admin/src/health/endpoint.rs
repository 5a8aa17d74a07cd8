//! One request to a URL in `[health]`. No error contains the URL's path or query, which are often secrets.

use std::io;
use std::time::Duration;

use hyper::{Request, StatusCode};
use percent_encoding::percent_decode_str;
use tokio::time::timeout;

use althing_base::config::Hidden;
use althing_base::runtime::http_client::{HttpError, empty, full, read_body, retry_after};
use althing_engine::core::context::NodeContext;
use althing_services::webhooks::MAX_RETRY_AFTER;
use althing_services::webhooks::endpoint::new_client;

use super::format::{Format, Message, truncate};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Beyond this size or time, an error is reported without its body.
const MAX_BODY_BYTES: usize = 16 * 1024;
const BODY_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_QUOTED_BYTES: usize = 300;
/// A word of the URL with this length is also hidden inside a longer word, as after `%2F`.
const MIN_TOKEN_BYTES: usize = 6;

/// Why an endpoint has not accepted a request.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error("the URL cannot be used")]
    Url,
    #[error("events.webhook_ca cannot be read: {0}")]
    Authorities(#[from] io::Error),
    #[error(transparent)]
    Http(HttpError),
    #[error("the response is {status}{detail}")]
    Status { status: StatusCode, detail: String, delay: Option<Duration> },
}

impl RequestError {
    /// How long the endpoint wants no requests.
    pub(super) fn delay(&self) -> Duration {
        match self {
            RequestError::Status { delay: Some(delay), .. } => MAX_RETRY_AFTER.min(*delay),
            _ => Duration::ZERO,
        }
    }
}

/// Posts `message`, or else sends a GET request. Only a status of 2xx is a success.
pub(super) async fn request(
    node: &NodeContext,
    url: &Hidden,
    message: Option<&Message<'_>>,
) -> Result<StatusCode, RequestError> {
    let url = url.expose();
    let format = Format::of(url);
    let request = match message {
        Some(message) => format.request(url, message).map(|request| request.map(|body| full(body.into()))),
        None => Request::get(url).body(empty()),
    };
    let request = request.map_err(|_| RequestError::Url)?;

    let client = new_client(node).await?;
    let (head, body) = match client.send(request, REQUEST_TIMEOUT).await {
        Ok(response) => response.into_parts(),
        Err(HttpError::Url(_)) => return Err(RequestError::Url),
        Err(error) => return Err(RequestError::Http(error)),
    };
    if head.status.is_success() {
        return Ok(head.status);
    }

    let body = timeout(BODY_TIMEOUT, read_body(body, MAX_BODY_BYTES)).await;
    let body = body.ok().and_then(Result::ok).unwrap_or_default();
    let delay = format.retry_delay(&body).or_else(|| retry_after(&head.headers, node.now()));
    let detail = if head.status.is_redirection() {
        ": redirects are not followed, so configure the final URL".to_owned()
    } else if body.is_empty() {
        String::new()
    } else {
        format!(": {}", quote(&String::from_utf8_lossy(&body), url))
    };
    Err(RequestError::Status { status: head.status, detail, delay })
}

/// PURE: the beginning of `body` on one line. Error pages repeat the URL in various encodings, so each word of its path and query
/// is hidden.
fn quote(body: &str, url: &str) -> String {
    let is_separator = |c: char| !c.is_alphanumeric();
    let target = url.splitn(4, ['/', '?']).nth(3).and_then(|rest| rest.split('#').next()).unwrap_or_default();
    let forms = format!("{target} {}", percent_decode_str(target).decode_utf8_lossy());
    let secrets: Vec<&str> = forms.split(is_separator).filter(|word| !word.is_empty()).collect();
    let mut text = String::new();
    for piece in body.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        let is_secret = secrets
            .iter()
            .any(|&secret| word == secret || (secret.len() >= MIN_TOKEN_BYTES && word.contains(secret)));
        text.push_str(if is_secret { "***" } else { word });
        text.push_str(&piece[word.len()..].replace(char::is_control, " "));
    }
    truncate(&text.split_whitespace().collect::<Vec<_>>().join(" "), MAX_QUOTED_BYTES, char::len_utf8)
}
