//! PURE: the responses of the API.

use bytes::Bytes;
use hyper::header::{
    CACHE_CONTROL, CONTENT_TYPE, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use hyper::{Response, StatusCode};
use serde_json::json;

use crate::operations::{Error, ErrorKind};

/// The media type of errors (RFC 9457).
pub(super) const PROBLEM: &str = "application/problem+json";

/// The `type` of a problem.
pub(super) fn problem_type(kind: ErrorKind) -> String {
    format!("urn:althing:error:{}", kind.name())
}

pub(super) fn json(status: StatusCode, body: Bytes) -> Response<Bytes> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

pub(super) fn problem(Error { kind, detail }: &Error) -> Response<Bytes> {
    let body = json!({ "type": problem_type(*kind), "title": kind.title(), "status": kind.status(), "detail": detail });
    let status = StatusCode::from_u16(kind.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = json(status, body.to_string().into());
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(PROBLEM));
    match kind {
        // RFC 6750 §3.
        ErrorKind::Unauthorized => drop(headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))),
        ErrorKind::TooManyRequests | ErrorKind::Unavailable => drop(headers.insert(RETRY_AFTER, 1.into())),
        _ => {}
    }
    response
}
