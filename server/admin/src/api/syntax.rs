//! PURE: the syntax of a request: path, query, body and credentials. A fuzz target includes this file, so it uses nothing of the crate.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value};

/// The part of a request that is malformed.
#[derive(Debug, thiserror::Error)]
pub(super) enum SyntaxError {
    #[error("the URL is not in UTF-8")]
    Url,
    #[error("the body is not a JSON object: {0}")]
    Body(serde_json::Error),
}

/// The field that a segment of a route stands for.
pub(super) fn parameter(segment: &str) -> Option<&str> {
    segment.strip_circumfix('{', '}')
}

/// Whether the segments of a path fit those of a route.
pub(super) fn matches_path(route: &[&str], segments: &[&str]) -> bool {
    let fits = |(own, sent): (&&str, &&str)| own == sent || parameter(own).is_some() && !sent.is_empty();
    route.len() == segments.len() && route.iter().zip(segments).all(fits)
}

/// The path of a command of ejabberd.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct CommandPath<'a> {
    /// `None` unless the path has exactly one name.
    pub(super) name: Option<&'a str>,
    pub(super) version: Option<u32>,
}

impl<'a> CommandPath<'a> {
    /// `None` if the path is not below `/api`. A segment `vN` can be at any place, so it can be a part of a base URL.
    pub(super) fn parse(path: &'a str) -> Option<Self> {
        let version_of = |segment: &str| segment.strip_prefix('v')?.parse::<u32>().ok();
        let mut words =
            path.split('/').filter(|segment| !segment.is_empty() && version_of(segment).is_none());
        if words.next() != Some("api") {
            return None;
        }

        let name = match (words.next(), words.next()) {
            (Some(name), None) => Some(name),
            _ => None,
        };
        Some(CommandPath { name, version: path.rsplit('/').find_map(version_of) })
    }
}

/// Decodes a part of a URL (RFC 3986 §2.1).
pub(super) fn decode(text: &str) -> Result<String, SyntaxError> {
    let decoded = percent_decode_str(text).decode_utf8();
    decoded.map(Into::into).map_err(|_| SyntaxError::Url)
}

/// The names and values of a query.
pub(super) fn query_pairs(query: Option<&str>) -> Result<Vec<(String, String)>, SyntaxError> {
    let pairs = query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
    let split = |pair: &str| {
        let pair = pair.replace('+', " ");
        let (name, value) = pair.split_once('=').unwrap_or((&pair, ""));
        Ok((decode(name)?, decode(value)?))
    };
    pairs.map(split).collect()
}

/// The fields of a body. The media type does not matter: `curl -d` names another one.
pub(super) fn body_fields(body: &[u8]) -> Result<Map<String, Value>, SyntaxError> {
    // RFC 8259 §8.1: a parser may ignore a byte order mark.
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    if body.is_empty() {
        return Ok(Map::new());
    }
    serde_json::from_slice(body).map_err(SyntaxError::Body)
}

/// JSON Schema counts `5.0` as an integer, and some languages write it so.
pub(super) fn make_integers(value: &mut Value) {
    match value {
        Value::Number(number) if number.is_f64() => {
            // A whole number is shown without a fraction.
            if let Some(whole) =
                number.as_f64().and_then(|float| (float + 0.0).to_string().parse::<u64>().ok())
            {
                *number = whole.into();
            }
        }
        Value::Object(fields) => fields.values_mut().for_each(make_integers),
        _ => {}
    }
}

/// The credentials in a value of `Authorization`, if it has this scheme (RFC 9110 §11.4).
pub(super) fn credentials<'a>(authorization: &'a str, scheme: &str) -> Option<&'a str> {
    let (sent, credentials) = authorization.split_once(' ')?;
    sent.eq_ignore_ascii_case(scheme).then(|| credentials.trim())
}

/// The key that a value of `Authorization` has as its password (RFC 7617). A key has no colon, but the address before it can.
pub(super) fn basic_key(authorization: &str) -> Option<String> {
    let login = STANDARD.decode(credentials(authorization, "Basic")?).ok()?;
    Some(String::from_utf8_lossy(&login).rsplit_once(':')?.1.to_owned())
}
