//! The requests that write, list, read and delete objects of an S3 bucket. All of them block.

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::header::{CONTENT_LENGTH, ETAG, RANGE};
use hyper::{Method, Request, StatusCode};
use minidom::Element;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Mutex;
use tokio::time::Instant;

use althing_base::config::is_web_url;
use althing_base::runtime::clock;
use althing_base::runtime::http_client::{HttpClient, HttpError, full, retry_after};
use althing_base::runtime::s3;
use althing_base::runtime::s3::{ErrorResponse, Location, REQUEST_VALIDITY, Signed, Signer, child_text};

use super::failure::to_io_error;
use super::s3_role::{Role, Variables};

/// The size of the ranges of a download, and the limit for any response.
pub(super) const RANGE_BYTES: usize = 8 << 20;

/// The size of the first range of a download, because the rotation often needs only the header.
const FIRST_RANGE_BYTES: usize = 16 << 10;

/// The smallest part size. S3 requires 5 MiB.
const MIN_PART_BYTES: usize = 8 << 20;

/// The largest part size. One part is in memory, and the chart's backup job has 512 MiB.
const MAX_PART_BYTES: usize = 128 << 20;

/// Scaleway accepts no more parts for one object.
const PORTABLE_PARTS: usize = 1_000;

/// S3 accepts no more parts for one object.
const MAX_PARTS: usize = 10_000;

/// Maximum number of pages of a list, each with up to 1,000 objects.
const MAX_PAGES: usize = 1_000;

/// The timeout for one attempt of a request, with its answer.
const TIMEOUT: Duration = Duration::from_mins(2);

/// A request gets additional time to send its body at this rate.
const MIN_BYTES_PER_SECOND: u64 = 512 << 10;

/// The additional time that a provider gets to assemble an object, for each part up to [`PORTABLE_PARTS`].
const ASSEMBLY_TIME_PER_PART: Duration = Duration::from_secs(1);

/// How often to look for an object whose completion was not confirmed.
const ASSEMBLY_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Errors that a retry can fix, whatever their status. Some providers briefly report `NoSuchUpload` for an upload that exists.
const TEMPORARY_CODES: [&str; 8] = [
    "BadDigest",
    "IncompleteBody",
    "InternalError",
    "NoSuchUpload",
    "OperationAborted",
    "RequestTimeout",
    "ServiceUnavailable",
    "SlowDown",
];

/// The delays before the repetitions of a request that has failed for a reason that may pass.
const RETRY_DELAYS: [Duration; 3] =
    [Duration::from_millis(200), Duration::from_secs(1), Duration::from_secs(4)];

/// A long transfer goes on retrying at this interval, because starting over would cost much more.
const LATE_RETRY_DELAY: Duration = Duration::from_secs(10);
/// It gets one such retry for each minute that it has run, up to this number. A node abandons a backup that pauses much longer.
const MAX_LATE_RETRIES: u64 = 20;

/// PURE: the delays before the retries of a request, in a backup or restore that has run for `elapsed`.
fn retry_delays(elapsed: Duration) -> impl Iterator<Item = Duration> {
    let late = (elapsed.as_secs() / 60).min(MAX_LATE_RETRIES);
    RETRY_DELAYS.into_iter().chain(std::iter::repeat_n(LATE_RETRY_DELAY, late as usize))
}

/// The credentials of a role are valid for 15 minutes or more, and a backup can take longer.
const RENEWAL_INTERVAL: Duration = Duration::from_mins(5);

/// Why a request has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("cannot get credentials for the role: {0:#}")]
    Role(anyhow::Error),
    #[error("the bucket's response is incomplete")]
    Incomplete,
    #[error("{action} failed: the bucket returned {}", .response.with_advice(advice(.response)))]
    Refused { action: &'static str, response: ErrorResponse, retry_after: Option<Duration> },
}

impl RequestError {
    pub(super) fn is_temporary(&self) -> bool {
        match self {
            RequestError::Refused { response, .. } => {
                matches!(response.status.as_u16(), 408 | 429 | 500..)
                    || TEMPORARY_CODES.contains(&response.code.as_str())
            }
            RequestError::Http(_) | RequestError::Role(_) | RequestError::Incomplete => true,
        }
    }
}

/// Whether the bucket has denied access, as it does outside the prefix that a key is limited to.
pub(super) fn is_denied(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(RequestError::Refused { response, .. }) if response.status == StatusCode::FORBIDDEN)
}

/// Whether a request has got no response. Another one would probably only wait as long again.
pub(super) fn is_unanswered(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(RequestError::Http(_) | RequestError::Role(_)))
}

/// PURE: the settings that an error concerns, if that is known.
fn advice(response: &ErrorResponse) -> &'static str {
    match response.code.as_str() {
        "" if response.status == StatusCode::PAYLOAD_TOO_LARGE => {
            "raise the request size limit of the proxy in front of the bucket"
        }
        "" if matches!(response.status.as_u16(), 300..=399 | 404 | 405) => "check AWS_ENDPOINT_URL",
        "NoSuchBucket" => "create the bucket, or correct its name",
        "InvalidAccessKeyId" | "SignatureDoesNotMatch" => "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        "ExpiredToken" | "InvalidToken" => "check AWS_SESSION_TOKEN",
        "AuthorizationQueryParametersError" | "PermanentRedirect" => "check AWS_REGION and AWS_ENDPOINT_URL",
        _ => "",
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
    ensure!(
        is_web_url(endpoint) && !endpoint.contains(['?', '#']),
        "AWS_ENDPOINT_URL must be a URL such as https://s3.example.org:9000"
    );
    Ok(format!("{}/{bucket}", endpoint.trim_end_matches('/')))
}

/// The size in bytes of all parts of an upload but the last. Cloudflare R2 requires them to be equal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PartSize(usize);

impl PartSize {
    /// PURE: the size for an object of about `bytes`, with room for a quarter more.
    pub(super) fn for_object(bytes: u64) -> Self {
        let part = (bytes / PORTABLE_PARTS as u64 * 5 / 4).next_multiple_of(1 << 20);
        PartSize(usize::try_from(part).unwrap_or(usize::MAX).clamp(MIN_PART_BYTES, MAX_PART_BYTES))
    }

    /// PURE: the largest object for this size, in bytes. It exceeds [`PORTABLE_PARTS`] only if the parts cannot be larger.
    pub(super) fn capacity(self) -> u64 {
        let parts = if self.0 < MAX_PART_BYTES { PORTABLE_PARTS } else { MAX_PARTS };
        self.0 as u64 * parts as u64
    }
}

/// An object in a bucket.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Object {
    pub(super) key: String,
    pub(super) size: u64,
}

/// The content of a prefix.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// Sorted by key.
    pub(super) objects: Vec<Object>,
    /// The longer prefixes, each with its final slash, sorted.
    pub(super) folders: Vec<String>,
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
    /// The Base64 MD5 digest of the body, which buckets with Object Lock require for parts.
    checksum: Option<String>,
    /// Added to [`TIMEOUT`].
    extra_time: Duration,
}

impl Call<'_> {
    /// The name of the permission that the request needs.
    fn action(&self) -> &'static str {
        match self.method {
            Method::GET if self.key.is_empty() => "ListBucket",
            Method::GET => "GetObject",
            Method::DELETE if self.query.is_empty() => "DeleteObject",
            Method::DELETE => "AbortMultipartUpload",
            _ => "PutObject",
        }
    }

    /// PURE: the error in a response, if there is one.
    fn error_in(&self, status: StatusCode, body: &[u8]) -> Option<ErrorResponse> {
        // A request can fail after its status 200 was sent. The content of an object may look like an error.
        if status.is_success()
            && (self.range.is_some() || s3::error_code(&String::from_utf8_lossy(body)).is_none())
        {
            return None;
        }
        let response = ErrorResponse::parse(status, body);
        // An earlier attempt may have succeeded, although its response was lost.
        let is_gone =
            self.method == Method::DELETE && ["NoSuchKey", "NoSuchUpload"].contains(&response.code.as_str());
        (!is_gone).then_some(response)
    }
}

/// The answer to a request that has succeeded.
struct Reply {
    etag: Option<String>,
    body: Bytes,
}

impl Reply {
    fn xml(&self, name: &str) -> anyhow::Result<Element> {
        s3::parse_xml(&self.body).filter(|root| root.name() == name)
            .with_context(|| format!("the response is not a {name}: AWS_ENDPOINT_URL must be an S3 server's URL, without the bucket"))
    }
}

/// PURE: the query parameter that requests the page after this one, or `None` after the last page.
fn next_page(page: &Element, last: Option<&Object>) -> Option<(&'static str, String)> {
    let text = |name: &str| child_text(page, name).filter(|text| !text.is_empty());
    match (text("IsTruncated").as_deref(), text("NextContinuationToken")) {
        (Some("false"), _) | (None, None) => None,
        (_, Some(token)) => Some(("continuation-token", token)),
        // The server only knows the first version of ListObjects.
        (Some(_), None) => {
            let marker = text("NextMarker").or_else(|| last.map(|object| object.key.clone()));
            Some(("marker", marker.unwrap_or_default()))
        }
    }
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
    /// Each backup or restore has a client of its own.
    created: Instant,
    /// Runs the connections, which requests share. `None` only while the client is dropped.
    runtime: Option<Runtime>,
}

impl Drop for Client {
    fn drop(&mut self) {
        // A name lookup that hangs is not awaited.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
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

        let role = if variable("AWS_ACCESS_KEY_ID").is_none() { Role::new(&region, variables) } else { None };
        let needed = |name: &str| {
            let value = if role.is_some() { Some(String::new()) } else { variable(name) };
            value.with_context(|| format!("a bucket needs the variable {name}, or a role"))
        };
        let key_id = needed("AWS_ACCESS_KEY_ID")?;
        let secret = needed("AWS_SECRET_ACCESS_KEY")?.into();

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
        let created = Instant::now();
        let credentials = Mutex::new(Credentials { signer, renew_at: created });
        let runtime =
            Builder::new_multi_thread().worker_threads(1).thread_name("bucket").enable_all().build()?;
        Ok(Client { credentials, role, http, created, runtime: Some(runtime) })
    }

    /// The objects whose keys are `prefix` followed by a text without a slash, sorted by key.
    pub(super) fn list(&self, prefix: &str) -> anyhow::Result<Vec<Object>> {
        Ok(self.list_with_folders(prefix)?.objects)
    }

    /// As [`Client::list`], and the prefixes of the keys that have another slash.
    pub(super) fn list_with_folders(&self, prefix: &str) -> anyhow::Result<Listing> {
        let Listing { mut objects, mut folders } = Listing::default();
        let mut cursor = None;
        for _ in 0..MAX_PAGES {
            let mut query = Vec::from_iter(cursor.clone());
            query.extend([
                ("delimiter", "/".to_owned()),
                ("list-type", "2".to_owned()),
                ("prefix", prefix.to_owned()),
            ]);
            query.sort_unstable();
            let page = self.call(&Call { query, ..Call::default() })?.xml("ListBucketResult")?;

            for entry in page.children().filter(|child| child.name() == "Contents") {
                let size = child_text(entry, "Size").and_then(|size| size.parse().ok());
                let (key, size) = child_text(entry, "Key")
                    .zip(size)
                    .context("the bucket lists an object without key or size")?;
                objects.push(Object { key, size });
            }
            for folder in page.children().filter(|child| child.name() == "CommonPrefixes") {
                folders
                    .push(child_text(folder, "Prefix").context("the bucket lists a folder without a name")?);
            }

            let next = next_page(&page, objects.last());
            if next.is_none() {
                objects.sort_unstable();
                // Rotation must not count a backup twice if pages overlap.
                objects.dedup();
                folders.sort_unstable();
                folders.dedup();
                return Ok(Listing { objects, folders });
            }
            ensure!(
                next != cursor,
                "the bucket lists only some objects of {prefix}: use a prefix for backups only"
            );
            cursor = next;
        }
        bail!("too many objects begin with {prefix}: use a prefix for backups only")
    }

    /// Looks an object up in a listing, because a direct request for a missing one can return 403 instead of 404.
    pub(super) fn find(&self, key: &str) -> anyhow::Result<Option<Object>> {
        let objects = match self.list(key) {
            // A policy may allow exactly one prefix.
            Err(error) if is_denied(&error) => self.list(key.trim_end_matches(|c| c != '/'))?,
            objects => objects?,
        };
        Ok(objects.into_iter().find(|object| object.key == key))
    }

    pub(super) fn delete(&self, key: &str) -> anyhow::Result<()> {
        self.call(&Call { method: Method::DELETE, key, ..Call::default() }).map(drop)
    }

    /// Writes a small object with one request.
    pub(super) fn put(&self, key: &str, body: Bytes) -> anyhow::Result<()> {
        let checksum = Some(STANDARD.encode(md5::compute(&body).0));
        let extra_time = Duration::from_secs(body.len() as u64 / MIN_BYTES_PER_SECOND);
        self.call(&Call { method: Method::PUT, key, body, checksum, extra_time, ..Call::default() }).map(drop)
    }

    /// Reads the first [`RANGE_BYTES`] of an object with one request. `None` if there is no such object.
    pub(super) fn get(&self, key: &str) -> anyhow::Result<Option<Bytes>> {
        let range = Some(format!("bytes=0-{}", RANGE_BYTES - 1));
        let error = match self.call(&Call { key, range, ..Call::default() }) {
            Ok(reply) => return Ok(Some(reply.body)),
            Err(error) => error,
        };
        let Some(RequestError::Refused { response, .. }) = error.downcast_ref() else { return Err(error) };
        match response.status {
            StatusCode::NOT_FOUND if response.code == "NoSuchKey" => Ok(None),
            StatusCode::FORBIDDEN if matches!(self.find(key), Ok(None)) => Ok(None),
            StatusCode::RANGE_NOT_SATISFIABLE => Ok(Some(Bytes::new())),
            _ => Err(error),
        }
    }

    /// Reads an object in ranges.
    pub(super) fn download(self: &Arc<Self>, object: Object) -> Download {
        Download { client: Arc::clone(self), object, position: 0, ahead: Bytes::new() }
    }

    /// Begins a multipart upload.
    pub(super) fn upload(&self, key: String, part_size: PartSize) -> anyhow::Result<Upload<'_>> {
        let call = Call {
            method: Method::POST,
            key: &key,
            query: vec![("uploads", String::new())],
            ..Call::default()
        };
        let begun = self.call(&call)?.xml("InitiateMultipartUploadResult")?;
        let id = child_text(&begun, "UploadId").context("the bucket has sent no UploadId")?;
        Ok(Upload {
            client: self,
            object: Object { key, size: 0 },
            id,
            part_size,
            part: Vec::new(),
            etags: Vec::new(),
        })
    }

    /// Sends a request on a thread of its own. Backups are written and read through `Write` and `Read` inside a runtime, which
    /// cannot run another task meanwhile.
    fn call(&self, call: &Call<'_>) -> anyhow::Result<Reply> {
        let runtime = self.runtime.as_ref().context("the client is closed")?;
        let run = || Ok(runtime.block_on(self.repeat(call))?);
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, run)?;
            thread.join().map_err(|_| anyhow!("the request to the bucket was aborted"))?
        })
    }

    async fn repeat(&self, call: &Call<'_>) -> Result<Reply, RequestError> {
        let mut delays = retry_delays(self.created.elapsed());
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
        if let Some(role) = &self.role
            && Instant::now() >= credentials.renew_at
        {
            role.renew(&self.http, &mut credentials.signer).await.map_err(RequestError::Role)?;
            credentials.renew_at = Instant::now() + RENEWAL_INTERVAL;
        }
        let headers = Vec::from_iter(call.checksum.clone().map(|checksum| ("content-md5", checksum)));
        let signed = Signed { headers, query: call.query.clone() };
        let url = credentials.signer.sign(&call.method, call.key, &signed, clock::now(), REQUEST_VALIDITY);
        drop(credentials);

        let mut request =
            Request::builder().method(&call.method).uri(url).header(CONTENT_LENGTH, call.body.len());
        for (name, value) in signed.headers {
            request = request.header(name, value);
        }
        if let Some(range) = &call.range {
            request = request.header(RANGE, range);
        }
        let request = request.body(full(call.body.clone())).map_err(HttpError::Request)?;
        let (head, body) =
            self.http.fetch(request, TIMEOUT + call.extra_time, RANGE_BYTES).await?.into_parts();

        if let Some(response) = call.error_in(head.status, &body) {
            let retry_after = retry_after(&head.headers, clock::now());
            return Err(RequestError::Refused { action: call.action(), response, retry_after });
        }
        if call.method == Method::POST && s3::parse_xml(&body).is_none() {
            return Err(RequestError::Incomplete);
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
    part_size: PartSize,
    part: Vec<u8>,
    /// The entity tags of the parts that were sent.
    etags: Vec<String>,
}

impl Upload<'_> {
    fn request(&self, method: Method, body: Bytes) -> Call<'_> {
        Call {
            method,
            key: &self.object.key,
            query: vec![("uploadId", self.id.clone())],
            body,
            ..Call::default()
        }
    }

    fn send_part(&mut self) -> anyhow::Result<()> {
        let part = Bytes::from(std::mem::take(&mut self.part));
        self.object.size += part.len() as u64;
        let mut call = self.request(Method::PUT, part);
        call.checksum = Some(STANDARD.encode(md5::compute(&call.body).0));
        call.extra_time = Duration::from_secs(call.body.len() as u64 / MIN_BYTES_PER_SECOND);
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
        let extra_time = ASSEMBLY_TIME_PER_PART * u32::try_from(self.etags.len().min(PORTABLE_PARTS))?;
        let reply = self.client.call(&Call { extra_time, ..self.request(Method::POST, list.into()) });
        let Err(error) = reply.and_then(|reply| reply.xml("CompleteMultipartUploadResult")) else {
            return Ok(self.object.size);
        };
        // If a response was lost, the error may be that of a retry, while the first request has succeeded or is still running.
        let may_be_running = error.downcast_ref().is_some_and(RequestError::is_temporary);
        match self.wait_for_object(if may_be_running { extra_time } else { Duration::ZERO }) {
            Ok(true) => Ok(self.object.size),
            Ok(false) => Err(error),
            Err(lookup) => {
                Err(error.context(format!("cannot tell whether {} was stored ({lookup:#})", self.object.key)))
            }
        }
    }

    /// Whether the object appears with its full size within `timeout`.
    fn wait_for_object(&self, timeout: Duration) -> anyhow::Result<bool> {
        let deadline = Instant::now() + timeout;
        loop {
            let found = self.client.find(&self.object.key).map(|found| found.as_ref() == Some(&self.object));
            if matches!(found, Ok(true)) || Instant::now() >= deadline {
                return found;
            }
            std::thread::sleep(ASSEMBLY_POLL_INTERVAL);
        }
    }

    /// Deletes the parts that were sent.
    pub(super) fn abort(&self) -> anyhow::Result<()> {
        self.client.call(&self.request(Method::DELETE, Bytes::new())).map(drop)
    }
}

impl Write for Upload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == self.part_size.0 {
            self.send_part().map_err(io::Error::other)?;
        }
        let room = self.part_size.0 - self.part.len();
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
            let step = if self.position == 0 { FIRST_RANGE_BYTES } else { RANGE_BYTES };
            let length = (self.object.size - self.position).min(step as u64);
            let range = Some(format!("bytes={}-{}", self.position, self.position + length - 1));
            let call = Call { key: &self.object.key, range, ..Call::default() };
            let body = self.client.call(&call).map_err(|error| to_io_error(&error))?.body;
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
    fn a_long_transfer_outlasts_a_longer_outage() {
        let patience = |seconds| retry_delays(Duration::from_secs(seconds)).sum::<Duration>().as_secs();
        assert_eq!([0, 300, 36_000].map(patience), [5, 55, 205]);
    }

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
    fn the_parts_hold_the_sizes_that_the_manual_names() {
        for bytes in (0..=125_u64).map(|gib| gib << 30) {
            let size = PartSize::for_object(bytes);
            assert!(size.capacity() >= bytes && bytes.div_ceil(size.0 as u64) <= 1_000, "{bytes}");
        }
        assert_eq!(PartSize::for_object(0), PartSize(8 << 20));
        assert_eq!(PartSize::for_object(u64::MAX), PartSize(128 << 20));
        assert_eq!(PartSize::for_object(u64::MAX).capacity() >> 30, 1_250);
    }
}
