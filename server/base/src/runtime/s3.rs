//! The URLs, signatures and error responses of S3-compatible buckets.
//!
//! The signatures are those of AWS Signature Version 4 in query parameters. Only few operations are needed, and ring has the
//! hash functions already.

use std::fmt::{self, Write as _};
use std::time::Duration;

use data_encoding::HEXLOWER;
use hyper::body::Incoming;
use hyper::{Method, Response, StatusCode};
use minidom::Element;
use percent_encoding::percent_decode_str;
use ring::{digest, hmac};
use tokio::time::timeout;
use url::{Position, Url};

use althing_proto::text::strip_mark;
use althing_proto::time::Timestamp;

use super::http_client::{HttpError, read_body};
use super::percent;
use crate::config::Hidden;

/// The validity of a URL that the server uses itself. The clock of the bucket may be ahead.
pub const REQUEST_VALIDITY: Duration = Duration::from_mins(5);

/// Maximum size of the answer that describes an error.
const MAX_ERROR_BYTES: usize = 16 * 1024;

/// Maximum length of a provider's message. Amazon's can name a role, an action, a resource and a policy.
const MAX_MESSAGE_CHARS: usize = 600;

/// A longer word in a message is probably a token.
const MAX_WORD_BYTES: usize = 256;

/// An error from a storage provider, or from a proxy in front of it.
#[derive(Debug)]
pub struct ErrorResponse {
    /// The HTTP status, which can be 200.
    pub status: StatusCode,
    /// The S3 error code, or empty.
    pub code: String,
    /// The provider's explanation as one line that is safe to log, or empty.
    pub message: String,
}

impl ErrorResponse {
    /// Reads a response. A body that is broken or too large counts as empty.
    ///
    /// # Errors
    /// The body has not arrived within `deadline`.
    pub async fn read(response: Response<Incoming>, deadline: Duration) -> Result<Self, HttpError> {
        let status = response.status();
        let body = timeout(deadline, read_body(response.into_body(), MAX_ERROR_BYTES)).await;
        Ok(Self::parse(status, &body.map_err(|_| HttpError::Timeout(deadline))?.unwrap_or_default()))
    }

    /// PURE: extracts the explanation from S3's XML, an HTML page or plain text.
    pub fn parse(status: StatusCode, body: &[u8]) -> Self {
        let body = String::from_utf8_lossy(body);
        // Google puts the reason into `Details`. Elements that are not listed here can contain the session token.
        let labels = [
            ("Message", ""),
            ("Details", ""),
            ("Region", "Region: "),
            ("Endpoint", "Endpoint: "),
            ("title", ""),
        ];
        let texts = labels.into_iter().filter_map(|(name, label)| {
            let raw = element_text(&body, name).filter(|raw| !raw.is_empty())?;
            let decoded = parse_xml(format!("<text>{raw}</text>").as_bytes()).map(|element| element.text());
            Some(format!("{label}{}", decoded.as_deref().unwrap_or(raw)))
        });
        let message =
            if body.contains('<') { loggable(&Vec::from_iter(texts).join(" ")) } else { loggable(&body) };
        ErrorResponse { status, code: error_code(&body).unwrap_or_default().to_owned(), message }
    }

    /// The response as text, followed by `advice` if there is any.
    pub fn with_advice(&self, advice: &str) -> String {
        if advice.is_empty() { self.to_string() } else { format!("{self}; {advice}") }
    }
}

impl fmt::Display for ErrorResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.status)?;
        if !self.code.is_empty() {
            write!(f, " ({})", self.code)?;
        }
        if !self.message.is_empty() {
            write!(f, ": \"{}\"", self.message)?;
        }
        Ok(())
    }
}

/// PURE: remote text as one bounded line, without the signed URL or token that it may quote.
fn loggable(text: &str) -> String {
    let is_secret =
        |word: &str| word.len() > MAX_WORD_BYTES || (word.contains("X-Amz-") && word.contains(['=', '%']));
    let words = text.split(|c: char| c.is_whitespace() || c.is_control()).filter(|word| !word.is_empty());
    let mut line =
        Vec::from_iter(words.map(|word| if is_secret(word) { "[hidden]" } else { word })).join(" ");
    if let Some((end, _)) = line.char_indices().nth(MAX_MESSAGE_CHARS) {
        line.replace_range(end.., "...");
    }
    line
}

/// PURE: parses a response. Servers pad slow responses with white space, and differ in their XML declarations and namespaces.
pub fn parse_xml(body: &[u8]) -> Option<Element> {
    let text = strip_mark(std::str::from_utf8(body).ok()?).trim_start();
    let root = if text.starts_with("<?xml") { text.split_once("?>")?.1.trim_start() } else { text };
    Element::from_reader_with_prefixes(root.as_bytes(), String::new()).ok()
}

/// PURE: the text of the first child called `name`, in any namespace.
pub fn child_text(parent: &Element, name: &str) -> Option<String> {
    parent.children().find(|child| child.name() == name).map(Element::text)
}

/// PURE: the code in the XML that describes an error.
pub fn error_code(body: &str) -> Option<&str> {
    element_text(body, "Code")
        .filter(|code| code.len() <= 64 && code.chars().all(|c| c.is_ascii_alphanumeric()))
}

/// PURE: the raw text of the first element called `name`.
pub fn element_text<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once("</")?.0)
}

/// PURE: percent-encodes each segment of a path.
fn encode_path(path: &str) -> String {
    Vec::from_iter(path.split('/').map(|segment| percent::encode(segment).to_string())).join("/")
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
    /// PURE: normalizes a URL. `None` if it is invalid.
    pub fn parse(url: &str) -> Option<Self> {
        let url = Url::parse(url).ok()?;
        let path = percent_decode_str(url.path().trim_end_matches('/')).decode_utf8().ok()?;
        Some(Location {
            scheme: url.scheme().to_owned(),
            host: url[Position::BeforeHost..Position::AfterPort].to_owned(),
            path: encode_path(&path),
        })
    }

    /// Whether requests use TLS.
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

/// A request that lists a single key.
pub struct KeyListing {
    /// The signed URL.
    pub url: String,
    /// The name of the bucket, if the request assumes that it is in the path.
    bucket: Option<String>,
}

impl KeyListing {
    /// PURE: whether the response lists the key. `None` unless it is a complete listing of the expected bucket.
    pub fn has_key(&self, body: &[u8]) -> Option<bool> {
        let page = parse_xml(body).filter(|page| page.name() == "ListBucketResult")?;
        let is_same_bucket = self.bucket.is_none() || child_text(&page, "Name") == self.bucket;
        let is_complete = child_text(&page, "IsTruncated").as_deref() != Some("true");
        (is_same_bucket && is_complete).then(|| child_text(&page, "Contents").is_some())
    }
}

impl Signer {
    /// The requests that may list `key`. A location does not show whether its path begins with the bucket's name or is only a
    /// prefix, so there is one request for each reading.
    pub fn key_listings(&self, key: &str, now: Timestamp) -> Vec<KeyListing> {
        let path = format!("{}/{key}", percent_decode_str(&self.location.path).decode_utf8_lossy());
        let path = path.trim_start_matches('/');
        let listing = |bucket: Option<&str>, prefix: &str| {
            let root = bucket.map_or_else(|| "/".to_owned(), |name| format!("/{}/", percent::encode(name)));
            let query = vec![
                ("delimiter", "/".to_owned()),
                ("list-type", "2".to_owned()),
                ("prefix", prefix.to_owned()),
            ];
            let url = self.sign_path(
                &Method::GET,
                &root,
                &Signed { headers: Vec::new(), query },
                now,
                REQUEST_VALIDITY,
            );
            KeyListing { url, bucket: bucket.map(str::to_owned) }
        };
        let path_style = path.split_once('/').map(|(bucket, prefix)| listing(Some(bucket), prefix));
        path_style.into_iter().chain([listing(None, path)]).collect()
    }

    /// A URL with which everybody can do `method` with the object `key`, or with the bucket if `key` is empty.
    pub fn sign(
        &self,
        method: &Method,
        key: &str,
        signed: &Signed<'_>,
        now: Timestamp,
        valid: Duration,
    ) -> String {
        self.sign_path(method, &format!("{}/{}", self.location.path, encode_path(key)), signed, now, valid)
    }

    fn sign_path(
        &self,
        method: &Method,
        path: &str,
        signed: &Signed<'_>,
        now: Timestamp,
        valid: Duration,
    ) -> String {
        let scheme = &self.location.scheme;
        let host = self.location.host.as_str();
        let time = now.to_basic();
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
            parameters.map(|(name, value)| format!("{name}={}", percent::encode(value))).collect();
        let query = query.join("&");

        let mut headers = String::new();
        for (name, value) in
            signed.headers.iter().map(|(name, value)| (*name, value.as_str())).chain([("host", host)])
        {
            // Writing to a string cannot fail.
            let _ = writeln!(headers, "{name}:{}", value.trim());
        }
        let request = format!("{method}\n{path}\n{query}\n{headers}\n{}\nUNSIGNED-PAYLOAD", names.join(";"));
        let hash = HEXLOWER.encode(digest::digest(&digest::SHA256, request.as_bytes()).as_ref());

        let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{hash}");
        let first = format!("AWS4{}", self.secret.expose()).into_bytes();
        let steps = [day, &self.region, "s3", "aws4_request", &text];
        let signature = steps.iter().fold(first, |key, step| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), step.as_bytes()).as_ref().to_vec()
        });
        format!("{scheme}://{host}{path}?{query}&X-Amz-Signature={}", HEXLOWER.encode(&signature))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_has_the_form_that_clients_send() {
        for (url, host, path) in [
            ("https://S3.Example:443/", "s3.example", ""),
            ("http://s3.example:0443/a/./b/../c:d//", "s3.example:443", "/a/c%3Ad"),
            ("http://[::1]:9000/ü", "[::1]:9000", "/%C3%BC"),
            ("https://s3.example:/a", "s3.example", "/a"),
        ] {
            let location = Location::parse(url).unwrap();
            assert_eq!((location.host.as_str(), location.path.as_str()), (host, path), "{url}");
        }
    }
}
