//! A form with a password is answered by a redirect, whatever its result. A browser keeps the request of any other response in its
//! history, where the next person at the computer can send it again, and read the password.
//!
//! The result travels in the URL, [sealed] because it can contain what the user has typed.

use std::time::Duration;

use hyper::HeaderMap;
use hyper::header::ACCEPT;
use serde::Serialize;
use serde::de::DeserializeOwned;

use althing_engine::core::context::NodeContext;

use super::sealed;

const PARAMETER: &str = "result";

/// Long enough to return to the page after installing an app.
const RESULT_LIFETIME: Duration = Duration::from_mins(30);

/// Maximum length of a typed text in a result, in characters. Proxies limit the length of URLs.
const MAX_TEXT_CHARS: usize = 250;

/// Whether the response will be an entry in a browser's history. Scripts and other programs have none, and get the result directly.
pub fn is_navigation(headers: &HeaderMap) -> bool {
    headers.get_all(ACCEPT).iter().any(|line| line.to_str().is_ok_and(|line| line.contains("text/html")))
}

/// The beginning of a text that a result is to carry.
pub fn shortened(text: &str) -> String {
    text.chars().take(MAX_TEXT_CHARS).collect()
}

/// The URL of `page` with the result of the form `name`. An empty `page` is the one that was requested. The result is omitted if
/// the node cannot seal it.
pub fn result_url(node: &NodeContext, name: &str, page: &str, result: &impl Serialize) -> String {
    let text = sealed::seal(node, name, result, RESULT_LIFETIME).unwrap_or_default();
    let separator = if page.contains('?') { '&' } else { '?' };
    format!("{page}{separator}{PARAMETER}={text}")
}

/// The result in the query of a [`result_url`], unless it has expired.
pub fn read_result<T: DeserializeOwned>(node: &NodeContext, name: &str, query: Option<&str>) -> Option<T> {
    let text = query?.split('&').find_map(|field| field.strip_prefix(PARAMETER)?.strip_prefix('='))?;
    sealed::open(node, name, text)
}
