//! Carries the requests of the ACME library over the HTTP client of the server, with limits on time and size.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::header::{HeaderValue, RETRY_AFTER};
use hyper::{Method, Request};
use instant_acme::{BodyWrapper, BytesResponse, Error};
use parking_lot::Mutex;

use althing_base::runtime::clock;
use althing_base::runtime::http_client::{HttpClient, HttpError, full, retry_after};

/// Timeout for a request and its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum size of an answer in bytes. A chain with its key has to fit into a row of the store.
const MAX_ANSWER_BYTES: usize = 48 << 10;

/// The longest pause that an authority can demand. The limits of Let's Encrypt count a week.
const MAX_RETRY_AFTER: Duration = Duration::from_hours(7 * 24);

/// The connection to an authority for one attempt.
#[derive(Clone)]
pub(super) struct Transport {
    client: HttpClient,
    /// The library does not pass this header on with an error.
    retry_after: Arc<Mutex<Option<Duration>>>,
}

impl Transport {
    pub(super) fn new(client: HttpClient) -> Transport {
        Transport { client, retry_after: Arc::default() }
    }

    /// The pause that the last answer demands.
    pub(super) fn retry_after(&self) -> Option<Duration> {
        *self.retry_after.lock()
    }

    async fn exchange(self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, Error> {
        let failed = |error: HttpError| Error::Other(Box::new(error));
        *self.retry_after.lock() = None;
        // RFC 8555 §6.1. The authority chooses all URLs but the first.
        if request.uri().scheme_str() != Some("https") {
            return Err(Error::Other(format!("{} is not an https URL", request.uri()).into()));
        }

        let is_signed = request.method() == Method::POST;
        let (head, body) = request.into_parts();
        let Ok(body) = body.collect().await;
        let request = Request::from_parts(head, full(body.to_bytes()));
        let (mut parts, body) =
            self.client.fetch(request, REQUEST_TIMEOUT, MAX_ANSWER_BYTES).await.map_err(failed)?.into_parts();

        let delay = retry_after(&parts.headers, clock::now());
        parts.headers.remove(RETRY_AFTER);
        // At least a second, since the library polls as fast as it is told.
        if let Some(delay) = delay.map(|delay| delay.clamp(Duration::from_secs(1), MAX_RETRY_AFTER)) {
            // The library adds the number to the time without a check.
            parts.headers.insert(RETRY_AFTER, HeaderValue::from(delay.as_secs()));
            *self.retry_after.lock() = Some(delay);
        }

        // For the error page of a proxy, the library would report only that it is not JSON.
        let is_problem = is_signed && body.trim_ascii_start().starts_with(b"{");
        if !parts.status.is_success() && !is_problem {
            return Err(failed(HttpError::Status(parts.status)));
        }
        Ok(BytesResponse { parts, body: Box::new(body) })
    }
}

impl instant_acme::HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        Box::pin(self.clone().exchange(request))
    }
}
