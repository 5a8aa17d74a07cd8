//! Carries the requests of the ACME library over the HTTP client of the server, with limits on time and size.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use hyper::header::{HeaderValue, RETRY_AFTER};
use hyper::{Method, Request};
use instant_acme::{BodyWrapper, BytesResponse, Error};
use parking_lot::Mutex;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;
use tokio::time::timeout;

use althing_base::runtime::clock;
use althing_base::runtime::http_client::{HttpClient, HttpError};
use althing_proto::time::Timestamp;

/// Timeout for the head of an answer, and again for its body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum size of an answer in bytes. A chain with its key has to fit into a row of the store.
const MAX_ANSWER_BYTES: usize = 48 << 10;

/// The longest pause that an authority can demand. The limits of Let's Encrypt count a week.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(7 * 24 * 60 * 60);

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
            return Err(Error::Other(format!("{} is not a URL with https", request.uri()).into()));
        }
        let is_signed = request.method() == Method::POST;
        let request = request.map(|body| body.map_err(|never| -> std::io::Error { match never {} }).boxed());
        let (mut parts, body) =
            self.client.send(request, REQUEST_TIMEOUT).await.map_err(failed)?.into_parts();
        let header = parts.headers.remove(RETRY_AFTER);
        if let Some(delay) = header.and_then(|value| retry_after(value.to_str().ok()?, clock::now())) {
            // The library adds the number to the time without a check.
            parts.headers.insert(RETRY_AFTER, HeaderValue::from(delay.as_secs()));
            *self.retry_after.lock() = Some(delay);
        }
        let body = timeout(REQUEST_TIMEOUT, Limited::new(body, MAX_ANSWER_BYTES).collect()).await;
        let body =
            body.map_err(|_| failed(HttpError::Timeout(REQUEST_TIMEOUT)))?.map_err(Error::Other)?.to_bytes();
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

/// RFC 9110 §10.2.3: a number of seconds, or a date. At least a second, since the library polls as fast as it is told.
fn retry_after(text: &str, now: Timestamp) -> Option<Duration> {
    let delay = match text.trim().parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => {
            let seconds = OffsetDateTime::parse(text.trim(), &Rfc2822).ok()?.unix_timestamp();
            Timestamp::from_millis(u64::try_from(seconds).ok()?.saturating_mul(1_000)).since(now)
        }
    };
    Some(delay.clamp(Duration::from_secs(1), MAX_RETRY_AFTER))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_read_in_both_forms_and_limited() {
        let seconds = |text| retry_after(text, Timestamp::from_millis(60_000)).map(|delay| delay.as_secs());
        assert_eq!(seconds("120"), Some(120));
        assert_eq!(seconds("Thu, 01 Jan 1970 01:00:00 GMT"), Some(3_540));
        assert_eq!(seconds("0"), Some(1));
        assert_eq!(seconds("18446744073709551615"), Some(MAX_RETRY_AFTER.as_secs()));
        assert_eq!(seconds("-1"), None);
    }
}
