//! The requests that write, list, read and delete objects of an S3 bucket. All of them block.

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use hyper::header::{CONTENT_LENGTH, ETAG, RANGE};
use hyper::{Method, Request, StatusCode};
use minidom::Element;
use tokio::sync::Mutex;
use tokio::time::Instant;

use althing_base::runtime::clock;
use althing_base::runtime::http_client::{HttpClient, HttpError, full, retry_after};
use althing_base::runtime::s3;
use althing_base::runtime::s3::{Location, REQUEST_VALIDITY, Signed, Signer};

use super::s3_role::{Role, Variables};

/// The size of the first parts of an upload, and of the ranges of a download.
const PART_BYTES: usize = 8 << 20;

/// The size of the first range of a download, because the rotation often needs only the header.
const FIRST_RANGE_BYTES: usize = 16 << 10;

/// S3 accepts no more parts for one object.
const MAX_PARTS: usize = 10_000;

/// Maximum number of pages of a list, each with up to 1,000 objects.
const MAX_PAGES: usize = 1_000;

/// The timeout for one attempt of a request, with its answer.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The delays before the repetitions of a request that has failed for a reason that may pass.
const RETRY_DELAYS: [Duration; 3] =
    [Duration::from_millis(200), Duration::from_secs(1), Duration::from_secs(4)];

/// The credentials of a role are valid for 15 minutes or more, and a backup can take longer.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(300);

/// Why a request has failed.
#[derive(Debug, thiserror::Error)]
enum RequestError {
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("cannot get credentials for the role: {0:#}")]
    Role(anyhow::Error),
    #[error("the bucket returned {status} ({code}): {}", advice(.code))]
    Refused { status: StatusCode, code: String, retry_after: Option<Duration> },
}

impl RequestError {
    fn is_temporary(&self) -> bool {
        match self {
            RequestError::Refused { status, code, .. } => {
                status.is_server_error()
                    || *status == StatusCode::TOO_MANY_REQUESTS
                    || ["InternalError", "SlowDown", "RequestTimeout"].contains(&code.as_str())
            }
            RequestError::Http(_) | RequestError::Role(_) => true,
        }
    }
}

/// PURE: the usual cause of an error.
fn advice(code: &str) -> &'static str {
    match code {
        "" => "AWS_ENDPOINT_URL may not point to an S3 server",
        "NoSuchBucket" => "create the bucket, or correct its name",
        "AccessDenied" => {
            "check the clock, and that the key has the permissions ListBucket, GetObject, PutObject, AbortMultipartUpload and DeleteObject"
        }
        "InvalidAccessKeyId" | "SignatureDoesNotMatch" => "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        "ExpiredToken" | "InvalidToken" => "check AWS_SESSION_TOKEN",
        "AuthorizationQueryParametersError" | "PermanentRedirect" => "check AWS_REGION and AWS_ENDPOINT_URL",
        _ => "see the storage provider's documentation",
    }
}

/// PURE: the URL of a bucket. Without an endpoint it is at Amazon.
fn bucket_url(bucket: &str, region: &str, endpoint: Option<&str>) -> anyhow::Result<String> {
    let Some(endpoint) = endpoint else {
        // The certificate of Amazon does not cover a host with further dots.
        return Ok(match bucket.contains('.') {
            true => format!("https://s3.{region}.amazonaws.com/{bucket}"),
            false => format!("https://{bucket}.s3.{region}.amazonaws.com"),
        });
    };
    let rest = endpoint.strip_prefix("https://").or_else(|| endpoint.strip_prefix("http://"));
    ensure!(
        rest.is_some_and(|rest| !rest.is_empty()
            && !rest.starts_with('/')
            && !rest.contains(['@', '?', '#', ' '])),
        "AWS_ENDPOINT_URL must be a URL such as https://s3.example.org:9000"
    );
    Ok(format!("{}/{bucket}", endpoint.trim_end_matches('/')))
}

/// PURE: the size of the part that follows `earlier` parts. It grows to 80 MiB, so that an object can have 429 GiB.
fn part_bytes(earlier: usize) -> usize {
    PART_BYTES * (1 + earlier / 1_000)
}

/// An object in a bucket.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Object {
    pub(super) key: String,
    pub(super) size: u64,
}

/// A request, which can be repeated.
#[derive(Default)]
struct Call<'a> {
    method: Method,
    key: &'a str,
    /// Sorted by name.
    query: Vec<(&'a str, String)>,
    range: Option<String>,
    body: Bytes,
}

/// The answer to a request that has succeeded.
struct Reply {
    etag: Option<String>,
    body: Bytes,
}

impl Reply {
    fn xml(&self, name: &str) -> anyhow::Result<Element> {
        // Not all servers declare a namespace.
        let root = Element::from_reader_with_prefixes(self.body.trim_ascii_start(), String::new()).ok();
        root.filter(|root| root.name() == name)
            .with_context(|| format!("the response is not a {name}: {}", advice("")))
    }
}

fn child_text(parent: &Element, name: &str) -> Option<String> {
    parent.children().find(|child| child.name() == name).map(Element::text)
}

struct Credentials {
    signer: Signer,
    renew_at: Instant,
}

/// A client for one bucket.
pub(super) struct Client {
    credentials: Mutex<Credentials>,
    role: Option<Role>,
    http: HttpClient,
}

impl Client {
    /// Takes the key, the region and the server from the variables that the tools of AWS use.
    pub(super) fn new(bucket: &str, variables: &Variables) -> anyhow::Result<Self> {
        let variable = |name: &str| variables.get(name);
        let region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
        let region = region.unwrap_or_else(|| "us-east-1".to_owned());
        ensure!(
            region.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c)),
            "AWS_REGION must be a name such as eu-west-1"
        );
        let role = Role::new(&region, variables).filter(|_| variable("AWS_ACCESS_KEY_ID").is_none());
        let needed = |name: &str| {
            let value = if role.is_some() { Some(String::new()) } else { variable(name) };
            value.with_context(|| format!("a bucket needs the variable {name}, or a role"))
        };
        let (key_id, secret) = (needed("AWS_ACCESS_KEY_ID")?, needed("AWS_SECRET_ACCESS_KEY")?.into());
        let endpoint = variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL"));
        let url = bucket_url(bucket, &region, endpoint.as_deref())?;
        let location = Location::parse(&url).context("AWS_ENDPOINT_URL is no URL")?;
        let authority = variable("AWS_CA_BUNDLE");
        let http =
            HttpClient::new(authority.as_deref().map(Path::new)).context("AWS_CA_BUNDLE cannot be read")?;
        ensure!(
            !location.is_https() || http.has_authorities(),
            "this system has no CA certificates: install them, or set AWS_CA_BUNDLE"
        );
        let session_token = variable("AWS_SESSION_TOKEN").map(Into::into);
        let signer = Signer { location, region, key_id, secret, session_token };
        Ok(Client { credentials: Mutex::new(Credentials { signer, renew_at: Instant::now() }), role, http })
    }

    /// The objects whose keys are `prefix` followed by a text without a slash, sorted by key.
    pub(super) fn list(&self, prefix: &str) -> anyhow::Result<Vec<Object>> {
        let (mut objects, mut token) = (Vec::new(), None);
        for _ in 0..MAX_PAGES {
            let mut query = Vec::from_iter(token.map(|token| ("continuation-token", token)));
            query.extend([
                ("delimiter", "/".to_owned()),
                ("list-type", "2".to_owned()),
                ("prefix", prefix.to_owned()),
            ]);
            let page = self.call(&Call { query, ..Call::default() })?.xml("ListBucketResult")?;
            for entry in page.children().filter(|child| child.name() == "Contents") {
                let size = child_text(entry, "Size").and_then(|size| size.parse().ok());
                let (key, size) = child_text(entry, "Key")
                    .zip(size)
                    .context("the bucket lists an object without key or size")?;
                objects.push(Object { key, size });
            }
            token = child_text(&page, "NextContinuationToken").filter(|token| !token.is_empty());
            if token.is_none() {
                objects.sort_unstable();
                return Ok(objects);
            }
        }
        bail!("too many objects begin with {prefix}: use a prefix for backups only")
    }

    pub(super) fn delete(&self, key: &str) -> anyhow::Result<()> {
        self.call(&Call { method: Method::DELETE, key, ..Call::default() }).map(drop)
    }

    /// Reads an object in ranges.
    pub(super) fn download(self: &Arc<Self>, object: Object) -> Download {
        Download { client: Arc::clone(self), object, position: 0, ahead: Bytes::new() }
    }

    /// Begins a multipart upload.
    pub(super) fn upload(&self, key: String) -> anyhow::Result<Upload<'_>> {
        let call = Call {
            method: Method::POST,
            key: &key,
            query: vec![("uploads", String::new())],
            ..Call::default()
        };
        let begun = self.call(&call)?.xml("InitiateMultipartUploadResult")?;
        let id = child_text(&begun, "UploadId").context("the bucket has sent no UploadId")?;
        Ok(Upload { client: self, object: Object { key, size: 0 }, id, part: Vec::new(), etags: Vec::new() })
    }

    /// Sends a request on a thread of its own. Backups are written and read through `Write` and `Read` inside a runtime, which
    /// cannot run another task meanwhile.
    fn call(&self, call: &Call<'_>) -> anyhow::Result<Reply> {
        let run = || -> anyhow::Result<Reply> {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let reply = runtime.block_on(self.repeat(call));
            // A name lookup that hangs is not awaited.
            runtime.shutdown_background();
            Ok(reply?)
        };
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, run)?;
            thread.join().map_err(|_| anyhow!("the request to the bucket was aborted"))?
        })
    }

    async fn repeat(&self, call: &Call<'_>) -> Result<Reply, RequestError> {
        let mut delays = RETRY_DELAYS.into_iter();
        loop {
            match (self.attempt(call).await, delays.next()) {
                (Err(error), Some(mut delay)) if error.is_temporary() => {
                    if let RequestError::Refused { retry_after: Some(wanted), .. } = error {
                        delay = delay.max(wanted.min(TIMEOUT));
                    }
                    tokio::time::sleep(delay).await;
                }
                (reply, _) => return reply,
            }
        }
    }

    async fn attempt(&self, call: &Call<'_>) -> Result<Reply, RequestError> {
        let mut credentials = self.credentials.lock().await;
        if let Some(role) = self.role.as_ref().filter(|_| Instant::now() >= credentials.renew_at) {
            role.renew(&self.http, &mut credentials.signer).await.map_err(RequestError::Role)?;
            credentials.renew_at = Instant::now() + RENEWAL_INTERVAL;
        }
        let signed = Signed { headers: Vec::new(), query: call.query.clone() };
        let url = credentials.signer.sign(&call.method, call.key, &signed, clock::now(), REQUEST_VALIDITY);
        let mut request =
            Request::builder().method(&call.method).uri(url).header(CONTENT_LENGTH, call.body.len());
        if let Some(range) = &call.range {
            request = request.header(RANGE, range);
        }
        let request = request.body(full(call.body.clone())).map_err(HttpError::Request)?;
        let (head, body) = self.http.fetch(request, TIMEOUT, PART_BYTES).await?.into_parts();
        let code = || s3::error_code(&String::from_utf8_lossy(&body)).map(str::to_owned);
        // The completion of an upload can fail after its status 200 was sent.
        if !head.status.is_success() || call.method == Method::POST && code().is_some() {
            let (code, retry_after) = (code().unwrap_or_default(), retry_after(&head.headers, clock::now()));
            return Err(RequestError::Refused { status: head.status, code, retry_after });
        }
        let etag = head.headers.get(ETAG).and_then(|etag| etag.to_str().ok()).map(str::to_owned);
        Ok(Reply { etag, body })
    }
}

/// An object that is being written, with one part in memory. It appears in the bucket when it is finished.
pub(super) struct Upload<'a> {
    client: &'a Client,
    object: Object,
    id: String,
    part: Vec<u8>,
    /// The entity tags of the parts that were sent.
    etags: Vec<String>,
}

impl Upload<'_> {
    fn request(&self, method: Method, body: Bytes) -> Call<'_> {
        Call { method, key: &self.object.key, query: vec![("uploadId", self.id.clone())], range: None, body }
    }

    fn send_part(&mut self) -> anyhow::Result<()> {
        ensure!(
            self.etags.len() < MAX_PARTS,
            "it is too large for one object: use --no-files, or write it to a file"
        );
        let part = Bytes::from(std::mem::take(&mut self.part));
        self.object.size += part.len() as u64;
        let mut call = self.request(Method::PUT, part);
        call.query.insert(0, ("partNumber", (self.etags.len() + 1).to_string()));
        let etag = self.client.call(&call)?.etag.context("the bucket has sent no ETag for a part")?;
        self.etags.push(etag);
        Ok(())
    }

    /// Sends the last part and makes the object visible. Returns its size.
    pub(super) fn finish(&mut self) -> anyhow::Result<u64> {
        self.send_part()?;
        let element = |name: &str| Element::builder(name, "http://s3.amazonaws.com/doc/2006-03-01/");
        let parts = self.etags.iter().zip(1_usize..).map(|(etag, number)| {
            let number = element("PartNumber").append(number.to_string()).build();
            element("Part").append(number).append(element("ETag").append(etag.as_str()).build()).build()
        });
        let list = String::from(&element("CompleteMultipartUpload").append_all(parts).build());
        self.client.call(&self.request(Method::POST, list.into()))?.xml("CompleteMultipartUploadResult")?;
        Ok(self.object.size)
    }

    /// Deletes the parts that were sent.
    pub(super) fn abort(&self) -> anyhow::Result<()> {
        self.client.call(&self.request(Method::DELETE, Bytes::new())).map(drop)
    }
}

impl Write for Upload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == part_bytes(self.etags.len()) {
            self.send_part().map_err(io::Error::other)?;
        }
        let room = part_bytes(self.etags.len()) - self.part.len();
        self.part.reserve_exact(room);
        self.part.write(&bytes[..bytes.len().min(room)])
    }

    /// Sends nothing, because only the last part may be short.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// An object that is being read, with one range in memory.
pub(super) struct Download {
    client: Arc<Client>,
    object: Object,
    position: u64,
    /// The bytes from `position` on that have arrived.
    ahead: Bytes,
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.ahead.is_empty() && self.position < self.object.size {
            let step = if self.position == 0 { FIRST_RANGE_BYTES } else { PART_BYTES };
            let length = (self.object.size - self.position).min(step as u64);
            let range = Some(format!("bytes={}-{}", self.position, self.position + length - 1));
            let call = Call { key: &self.object.key, range, ..Call::default() };
            let body = self.client.call(&call).map_err(io::Error::other)?.body;
            if body.len() as u64 != length {
                return Err(io::Error::other("the bucket sent a different range than was requested"));
            }
            self.ahead = body;
        }
        let bytes = self.ahead.split_to(buffer.len().min(self.ahead.len()));
        buffer[..bytes.len()].copy_from_slice(&bytes);
        self.position += bytes.len() as u64;
        Ok(bytes.len())
    }
}

impl Seek for Download {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::End(offset) => self.object.size.checked_add_signed(offset),
            SeekFrom::Current(offset) => self.position.checked_add_signed(offset),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        self.ahead.clear();
        Ok(self.position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_is_at_amazon_or_below_the_endpoint() {
        let url = |bucket, endpoint| bucket_url(bucket, "eu-west-1", endpoint);
        assert_eq!(url("b", None).unwrap(), "https://b.s3.eu-west-1.amazonaws.com");
        assert_eq!(url("b.c", None).unwrap(), "https://s3.eu-west-1.amazonaws.com/b.c");
        assert_eq!(url("b", Some("http://s3.example:9000/")).unwrap(), "http://s3.example:9000/b");
        for wrong in ["s3.example", "ftp://s3.example", "https://", "https://key:secret@s3.example"] {
            assert!(url("b", Some(wrong)).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_parts_hold_the_size_that_the_manual_names() {
        assert_eq!((0..MAX_PARTS).map(|earlier| part_bytes(earlier) as u64).sum::<u64>() >> 30, 429);
    }
}
