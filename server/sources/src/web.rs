//! TLS, HTTP and files with secrets, for all sources.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::header::{ACCEPT, CONTENT_LENGTH, CONTENT_TYPE, HeaderValue};
use hyper::http::request::Builder;
use hyper::{Request, Response, StatusCode};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;

use althing_base::config::{Hidden, read_pem};
use althing_base::runtime::http_client::{HttpClient, HttpError, RequestBody, full};

/// Maximum size of an answer. Sets of keys with their certificates are the largest.
const MAX_ANSWER_BYTES: usize = 256 * 1024;

/// A client that trusts the authorities of the system and those in the file `ca`.
pub(crate) fn client(ca: Option<&Path>) -> anyhow::Result<HttpClient> {
    let Some(file) = ca else { return Ok(HttpClient::new(None)?) };
    let client = HttpClient::new(ca).with_context(|| format!("ca: {} cannot be read", file.display()))?;
    let pem = read_pem(file)?;
    ensure!(CertificateDer::from_pem_slice(&pem).is_ok(), "ca: {} has no PEM certificate", file.display());
    Ok(client)
}

/// Reads the file that the configuration key `key` names.
pub(crate) fn read_secret(key: &'static str, file: Option<&Path>) -> anyhow::Result<Option<Hidden>> {
    Hidden::read(None, file).context(key)
}

/// Sends a request and returns the body of an answer with status 200. Redirections are not followed.
pub(crate) async fn fetch(
    client: &HttpClient,
    mut request: Request<RequestBody>,
    time_limit: Duration,
) -> anyhow::Result<Bytes> {
    request.headers_mut().insert(ACCEPT, HeaderValue::from_static("application/json"));
    let response = client.fetch(request, time_limit, MAX_ANSWER_BYTES).await?;
    ensure!(response.status() == StatusCode::OK, HttpError::Status(response.status()));
    Ok(response.into_body())
}

/// Sends a form at most once, and returns the response with any status.
pub(crate) async fn submit_once(
    client: &HttpClient,
    request: Builder,
    form: String,
    time_limit: Duration,
) -> Result<Response<Bytes>, HttpError> {
    let request = request
        .header(ACCEPT, "application/json")
        .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
        .header(CONTENT_LENGTH, form.len());
    // The mapping hides the length from the client, which then uses a new connection and never resends.
    let body = full(form.into()).map_frame(|frame| frame).boxed();
    client.fetch(request.body(body)?, time_limit, MAX_ANSWER_BYTES).await
}
