//! The port at which a certificate authority verifies names (HTTP-01, RFC 8555 §8.3). It also redirects to the web chat and
//! the operator's sites.
//!
//! The answer comes from the store, so the authority may reach any node. The host of the request does not count, because a
//! proxy may have replaced it.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use tracing::debug;

use althing_base::metrics::{SiteAnswer, WebAnswer};
use althing_engine::core::context::NodeContext;
use althing_storage::{ACME_CHALLENGE, GetAcmeRow, StorageError};

use crate::web::{chat, site};

/// The path before the token.
pub(crate) const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// Maximum size of a request head, in bytes.
const MAX_HEAD: usize = 8 * 1024;

/// How long a connection may last. It has one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(15);

/// Reads the open challenge from the store, with one read at a time however many requests arrive.
#[derive(Default)]
pub(crate) struct ChallengeReader(Mutex<Option<LastRead>>);

struct LastRead {
    began: Instant,
    found: Result<Option<Bytes>, StorageError>,
}

impl ChallengeReader {
    /// The key authorization of the open challenge, from a read that began after this call.
    async fn read(&self, node: &NodeContext) -> Result<Option<Bytes>, StorageError> {
        let asked = Instant::now();
        let mut last = self.0.lock().await;
        if let Some(read) = last.as_ref().filter(|read| read.began > asked) {
            return read.found.clone();
        }
        let began = Instant::now();
        let row = node.storage.ask(GetAcmeRow { key: ACME_CHALLENGE.to_owned() }).await;
        let found = row.map(|row| row.map(|row| row.content));
        *last = Some(LastRead { began, found: found.clone() });
        found
    }
}

/// Answers one request and closes the connection.
pub(super) async fn serve(node: Arc<NodeContext>, tcp: TcpStream, peer: IpAddr) {
    let mut stopping = node.stopping.subscribe();
    let service = service_fn(move |request: Request<Incoming>| {
        let node = Arc::clone(&node);
        let is_read = [Method::GET, Method::HEAD].contains(request.method());
        let token =
            if is_read { request.uri().path().strip_prefix(CHALLENGE_PATH).map(str::to_owned) } else { None };
        let redirect = redirect_to_https(&node, &request);
        async move {
            if let Some(redirect) = redirect {
                return Ok(redirect.map(Full::new));
            }
            Ok::<_, !>(answer(&node, token, peer).await)
        }
    });

    let connection = http1::Builder::new()
        .keep_alive(false)
        .max_buf_size(MAX_HEAD)
        .serve_connection(TokioIo::new(tcp), service);
    tokio::select! {
        ended = timeout(CONNECTION_TIMEOUT, connection) => {
            if let Ok(Err(error)) = ended {
                debug!(%peer, %error, "connection for an ACME challenge failed");
            }
        }
        _ = stopping.wait_for(|stopping| *stopping) => {}
    }
}

/// The redirect for a browser whose user has typed an address without `https://`.
fn redirect_to_https(node: &NodeContext, request: &Request<Incoming>) -> Option<Response<Bytes>> {
    let config = node.config();
    if let Some(redirect) = site::redirect_to_https(&config, request) {
        node.metrics.site_answer(SiteAnswer::Served);
        return Some(redirect);
    }

    let redirect = chat::redirect_to_https(&config, request)?;
    node.metrics.web_answer(WebAnswer::Chat);
    Some(redirect)
}

async fn answer(node: &NodeContext, token: Option<String>, peer: IpAddr) -> Response<Full<Bytes>> {
    let found = match token {
        Some(token) => {
            let open = node.state::<ChallengeReader>().read(node).await;
            open.map(|open| open.filter(|open| is_for(open, &token)))
        }
        None => Ok(None),
    };
    let refusal = |status: StatusCode| (WebAnswer::Refused, status, Bytes::from(format!("{status}\n")));
    let (kind, status, body) = match found {
        Ok(Some(authorization)) => (WebAnswer::AcmeChallenge, StatusCode::OK, authorization),
        Ok(None) => refusal(StatusCode::NOT_FOUND),
        Err(_) => refusal(StatusCode::SERVICE_UNAVAILABLE),
    };
    node.metrics.web_answer(kind);
    debug!(%peer, answer = kind.name(), "request answered");
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
}

/// RFC 8555 §8.1: a key authorization is the token, a dot, and the thumbprint of the account's key.
fn is_for(authorization: &[u8], token: &str) -> bool {
    authorization.strip_prefix(token.as_bytes()).is_some_and(|rest| rest.starts_with(b"."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_token_gets_the_answer() {
        assert!(is_for(b"token.print", "token"));
        for other in ["", "tok", "token.", "token.print", "tokens"] {
            assert!(!is_for(b"token.print", other), "{other}");
        }
    }
}
