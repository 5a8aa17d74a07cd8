//! What all requests to a bucket with the interface of Amazon S3 share: its URL, signatures, and the codes of errors.
//!
//! The signatures are those of AWS Signature Version 4 in query parameters. Only few operations are needed, and ring has the
//! hash functions already.

use std::fmt::Write as _;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::{Method, Response};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::{digest, hmac};
use tokio::time::timeout;

use althing_proto::hex::hex;
use althing_proto::time::Timestamp;

use super::http_client::{HttpError, read_body};
use crate::config::Hidden;

/// The validity of a URL that the server uses itself. The clock of the bucket may be ahead.
pub const REQUEST_VALIDITY: Duration = Duration::from_secs(300);

/// Maximum size of the answer that describes an error.
const MAX_ERROR_BYTES: usize = 16 * 1024;

/// A signed URL escapes all but the unreserved characters (RFC 3986 §2.3).
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Reads the code of the error that `answer` describes. It is empty if the description has none or cannot be read.
///
/// # Errors
/// The description has not arrived within `deadline`.
pub async fn error_code_of(answer: Response<Incoming>, deadline: Duration) -> Result<String, HttpError> {
    let body = timeout(deadline, read_body(answer.into_body(), MAX_ERROR_BYTES)).await;
    let body = body.map_err(|_| HttpError::Timeout(deadline))?.unwrap_or_default();
    Ok(error_code(&String::from_utf8_lossy(&body)).unwrap_or_default().to_owned())
}

/// PURE: the code in the XML that describes an error.
#[must_use]
pub fn error_code(body: &str) -> Option<&str> {
    element_text(body, "Code")
        .filter(|code| code.len() <= 64 && code.chars().all(|c| c.is_ascii_alphanumeric()))
}

/// PURE: the raw text of the first element called `name`.
#[must_use]
pub fn element_text<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once("</")?.0)
}

/// PURE: percent-encodes a path segment or a parameter.
#[must_use]
pub fn escape(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// The URL of a bucket in the form in which clients send it (RFC 3986 §6.2.2, §6.2.3). The signature covers host and path, so it
/// would not fit if a client changed anything.
#[derive(Debug)]
pub struct Location {
    scheme: String,
    /// In lower case, and with a port only if it is not the default.
    host: String,
    /// Empty, or with a slash at the beginning.
    path: String,
}

impl Location {
    /// PURE: normalizes a URL. `None` if it has no scheme.
    #[must_use]
    pub fn parse(url: &str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://")?;
        let mut parts = rest.trim_end_matches('/').split('/');
        let authority = parts.next()?.to_ascii_lowercase();
        let default_port = if scheme == "https" { 443 } else { 80 };
        let host = match authority.rsplit_once(':').map(|(host, port)| (host, port.parse::<u16>())) {
            Some((host, Ok(port))) if port == default_port => host.to_owned(),
            Some((host, Ok(port))) => format!("{host}:{port}"),
            _ => authority.trim_end_matches(':').to_owned(),
        };
        let mut segments = Vec::new();
        for segment in parts {
            match segment {
                "." => {}
                ".." => drop(segments.pop()),
                _ => segments.push(format!("/{}", escape(segment))),
            }
        }
        Some(Location { scheme: scheme.to_owned(), host, path: segments.concat() })
    }

    /// Whether requests use TLS.
    #[must_use]
    pub fn is_https(&self) -> bool {
        self.scheme == "https"
    }
}

/// What a signature covers besides the path.
#[derive(Debug, Default)]
pub struct Signed<'a> {
    /// Headers that the client has to send like this, sorted by name.
    pub headers: Vec<(&'a str, String)>,
    /// Query parameters, sorted by name. They come after those of the signature.
    pub query: Vec<(&'a str, String)>,
}

/// A bucket, and the key that signs requests to it.
#[derive(Debug)]
pub struct Signer {
    /// The URL of the bucket.
    pub location: Location,
    /// The region of the bucket.
    pub region: String,
    /// The name of the key.
    pub key_id: String,
    /// The secret of the key.
    pub secret: Hidden,
    /// The token that belongs to a temporary key.
    pub session_token: Option<Hidden>,
}

impl Signer {
    /// A URL with which everybody can do `method` with the object `key`, or with the bucket if `key` is empty.
    #[must_use]
    pub fn sign(
        &self,
        method: &Method,
        key: &str,
        signed: &Signed<'_>,
        now: Timestamp,
        valid: Duration,
    ) -> String {
        let Location { scheme, host, path } = &self.location;
        let key: Vec<String> = key.split('/').map(escape).collect();
        let (host, path) = (host.as_str(), format!("{path}/{}", key.join("/")));
        let time: String =
            now.to_xep0082().chars().take(19).filter(|c| !"-:".contains(*c)).collect::<String>() + "Z";
        let day = &time[..8];
        let scope = format!("{day}/{}/s3/aws4_request", self.region);
        let names: Vec<&str> = signed.headers.iter().map(|(name, _)| *name).chain(["host"]).collect();
        let own = [
            ("X-Amz-Algorithm", "AWS4-HMAC-SHA256".to_owned()),
            ("X-Amz-Credential", format!("{}/{scope}", self.key_id)),
            ("X-Amz-Date", time.clone()),
            ("X-Amz-Expires", valid.as_secs().to_string()),
        ];
        let token =
            self.session_token.as_ref().map(|token| ("X-Amz-Security-Token", token.expose().to_owned()));
        let signed_headers = ("X-Amz-SignedHeaders", names.join(";"));
        let parameters = own.iter().chain(&token).chain([&signed_headers]).chain(&signed.query);
        let query: Vec<String> =
            parameters.map(|(name, value)| format!("{name}={}", escape(value))).collect();
        let query = query.join("&");
        let mut headers = String::new();
        for (name, value) in
            signed.headers.iter().map(|(name, value)| (*name, value.as_str())).chain([("host", host)])
        {
            // Writing to a string cannot fail.
            let _ = writeln!(headers, "{name}:{}", value.trim());
        }
        let request = format!("{method}\n{path}\n{query}\n{headers}\n{}\nUNSIGNED-PAYLOAD", names.join(";"));
        let hash = hex(digest::digest(&digest::SHA256, request.as_bytes()).as_ref());
        let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{hash}");
        let first = format!("AWS4{}", self.secret.expose()).into_bytes();
        let steps = [day, &self.region, "s3", "aws4_request", &text];
        let signature = steps.iter().fold(first, |key, step| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), step.as_bytes()).as_ref().to_vec()
        });
        format!("{scheme}://{host}{path}?{query}&X-Amz-Signature={}", hex(&signature))
    }
}
