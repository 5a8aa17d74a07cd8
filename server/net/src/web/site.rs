//! Responds to requests for the operator's own files (`web.sites`).
//!
//! The web chat keeps its token in the storage of its origin. So a host has either the server's pages and files in a sandbox, or
//! files with scripts and none of these pages.

mod digests;
mod file;
pub(super) mod path;

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use mime_guess::mime;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tracing::warn;

use althing_base::config::Config;
use althing_base::metrics::SiteAnswer;
use althing_base::runtime::rate_limit::{Limiter, Rate};
use althing_base::runtime::web_body::{Reservation, SMALL_PIECE_BYTES, SendBudget, WebBody, whole};
use althing_base::runtime::web_part::{RequestedRange, Selection};
use althing_engine::core::context::NodeContext;

use super::request::requested_host;
use digests::Digests;
use file::{Found, SiteFile};

/// Maximum number of files that are being read at the same time.
const MAX_READS: usize = 8;

/// Size of the pieces in which a file is read.
const PIECE_BYTES: u32 = 64 * 1024;

/// Maximum size of such pieces that wait to be sent on all connections of a node.
const SEND_BYTES: usize = 32 << 20;

/// Blocks scripts and forms. A page in a new tab gets the policy of its own response, so the web chat works there.
///
/// Without `allow-scripts`, browsers also ignore `<meta http-equiv="refresh">`, so `script-src` blocks the scripts instead. The page
/// still has no origin, and so no access to the web chat's storage.
const SANDBOX: &str =
    "sandbox allow-downloads allow-popups allow-popups-to-escape-sandbox allow-scripts; script-src 'none'";

/// Anyone can request a file that causes a warning.
const WARNING_RATE: Rate = Rate::per_hour(60, 10);

/// The site that a request's host names.
pub(super) struct RequestedSite {
    directory: PathBuf,
    pub(super) runs_scripts: bool,
}

/// The limits and the cache that all sites of a node share.
pub(crate) struct SiteLimits {
    reads: Arc<Semaphore>,
    send_budget: SendBudget,
    warnings: Limiter,
    digests: Digests,
}

impl Default for SiteLimits {
    fn default() -> Self {
        SiteLimits {
            reads: Arc::new(Semaphore::new(MAX_READS)),
            send_budget: SendBudget::new(SEND_BYTES),
            warnings: Limiter::default(),
            digests: Digests::default(),
        }
    }
}

/// Why a request gets no file.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("there is no such file")]
    NotFound,
    #[error("there is no such file")]
    ForbiddenLink,
    #[error("this method is not supported")]
    Method,
    #[error("service workers need a site with scripts = true")]
    ServiceWorker,
    #[error("this is not the file that If-Match names")]
    OtherFile,
    #[error("the range is beyond the end of the file")]
    Range { size: u64 },
    #[error("the server cannot read this file")]
    Io(#[from] io::Error),
}

impl Refusal {
    fn kind(&self) -> SiteAnswer {
        match self {
            Refusal::NotFound => SiteAnswer::Missing,
            Refusal::Io(_) => SiteAnswer::Failed,
            _ => SiteAnswer::Refused,
        }
    }

    fn response(&self) -> Response<WebBody> {
        let mut response = Response::new(whole(format!("{self}\n")));
        set(&mut response, header::CONTENT_TYPE, "text/plain; charset=utf-8");
        let status = match self {
            Refusal::NotFound | Refusal::ForbiddenLink => StatusCode::NOT_FOUND,
            Refusal::Method => {
                set(&mut response, header::ALLOW, "GET, HEAD");
                StatusCode::METHOD_NOT_ALLOWED
            }
            Refusal::ServiceWorker => StatusCode::FORBIDDEN,
            Refusal::OtherFile => StatusCode::PRECONDITION_FAILED,
            Refusal::Range { size } => {
                set(&mut response, header::CONTENT_RANGE, &format!("bytes */{size}"));
                StatusCode::RANGE_NOT_SATISFIABLE
            }
            Refusal::Io(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        *response.status_mut() = status;
        response
    }
}

impl RequestedSite {
    pub(super) fn of<B>(config: &Config, request: &Request<B>) -> Option<Self> {
        let site = config.site(requested_host(request))?;
        Some(RequestedSite { directory: site.directory.clone(), runs_scripts: config.runs_scripts(site) })
    }

    /// Responds to a request whose path is not built in. `budget` is that of its connection.
    pub(super) async fn respond<B>(
        &self,
        node: &Arc<NodeContext>,
        budget: &SendBudget,
        request: &Request<B>,
    ) -> Response<WebBody> {
        let result = self.serve(node, budget, request).await;
        node.metrics.site_answer(result.as_ref().map_or_else(Refusal::kind, |_| SiteAnswer::Served));

        let mut response = result.unwrap_or_else(|refusal| {
            self.report(node, request.uri().path(), &refusal);
            refusal.response()
        });
        set(&mut response, header::X_CONTENT_TYPE_OPTIONS, "nosniff");
        set(&mut response, header::CACHE_CONTROL, "no-cache");
        if !self.runs_scripts {
            set(&mut response, header::CONTENT_SECURITY_POLICY, SANDBOX);
            // A page in a sandbox has no origin, so it needs this for its own fonts.
            set(&mut response, header::ACCESS_CONTROL_ALLOW_ORIGIN, "*");
        }
        response
    }

    async fn serve<B>(
        &self,
        node: &Arc<NodeContext>,
        budget: &SendBudget,
        request: &Request<B>,
    ) -> Result<Response<WebBody>, Refusal> {
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return Err(Refusal::Method);
        }
        if !self.runs_scripts && is_for_service_worker(request.headers()) {
            return Err(Refusal::ServiceWorker);
        }

        let name = path::requested_file(request.uri().path()).ok_or(Refusal::NotFound)?;
        let media_type = media_type(&name);
        let directory = self.directory.clone();
        let file = match run_blocking(node, move || file::find(&directory, &name)).await? {
            Found::File(file) => Arc::new(file),
            Found::Directory if !request.uri().path().ends_with('/') => {
                return Ok(redirect_to_index(request));
            }
            Found::Directory | Found::Nothing => return Err(Refusal::NotFound),
            Found::ForbiddenLink => return Err(Refusal::ForbiddenLink),
        };

        let digest = node.state::<SiteLimits>().digests.of(node, &file).await?;
        // After a 304, a cache keeps the fields that it lacks (RFC 9111 §3.2), so a lifted sandbox needs another tag.
        let tag = format!("\"{digest}-{}\"", u8::from(self.runs_scripts));
        let mut response = Response::new(whole(""));
        set(&mut response, header::ETAG, &tag);
        let size = file.size;
        let unread = match Selection::of(request, &tag, size) {
            Selection::OtherFile => return Err(Refusal::OtherFile),
            Selection::Unchanged => {
                *response.status_mut() = StatusCode::NOT_MODIFIED;
                return Ok(response);
            }
            Selection::Bytes(RequestedRange::Nothing) => return Err(Refusal::Range { size }),
            Selection::Bytes(RequestedRange::Whole) => 0..size,
            Selection::Bytes(RequestedRange::Part { first, last }) => {
                *response.status_mut() = StatusCode::PARTIAL_CONTENT;
                set(&mut response, header::CONTENT_RANGE, &format!("bytes {first}-{last}/{size}"));
                first..last + 1
            }
        };

        set(&mut response, header::CONTENT_TYPE, &media_type);
        set(&mut response, header::CONTENT_LENGTH, &(unread.end - unread.start).to_string());
        set(&mut response, header::ACCEPT_RANGES, "bytes");
        let download = Download { node: Arc::clone(node), budget: budget.clone(), file, unread };
        *response.body_mut() =
            StreamBody::new(stream::try_unfold(download, Download::read_piece)).boxed_unsync();
        Ok(response)
    }

    /// Logs a refusal that only the operator can fix.
    fn report(&self, node: &NodeContext, path: &str, refusal: &Refusal) {
        let error = match refusal {
            Refusal::ForbiddenLink => "a link leads out of the directory, or to a hidden file".to_owned(),
            Refusal::Io(error) => error.to_string(),
            _ => return,
        };
        if node.state::<SiteLimits>().warnings.admit(&self.directory, WARNING_RATE) {
            let path = format!("{}{path}", self.directory.display());
            warn!(
                path,
                error, "cannot serve a file of web.sites: copy it into the directory, and make it readable"
            );
        }
    }
}

/// The rest of a response's content.
struct Download {
    node: Arc<NodeContext>,
    budget: SendBudget,
    file: Arc<SiteFile>,
    unread: Range<u64>,
}

impl Download {
    /// The next piece, which is small while the connection or the node has too many bytes that wait to be sent.
    async fn read_piece(mut self) -> io::Result<Option<(Frame<Bytes>, Self)>> {
        if self.unread.is_empty() {
            return Ok(None);
        }

        let position = self.unread.start;
        let large = u32::try_from(self.unread.end - position).unwrap_or(u32::MAX).min(PIECE_BYTES);
        let reservation =
            Reservation::take(&self.budget, &self.node.state::<SiteLimits>().send_budget, large);
        let length = if reservation.is_some() { large } else { large.min(SMALL_PIECE_BYTES) };

        let file = Arc::clone(&self.file);
        let piece = run_blocking(&self.node, move || file.read(position, length)).await?;
        self.unread.start += u64::from(length);

        let piece = match reservation {
            Some(reservation) => reservation.attach(piece),
            None => piece,
        };
        Ok(Some((Frame::data(piece), self)))
    }
}

/// Runs `work` in a thread that may block. A mount that hangs occupies at most [`MAX_READS`] of these threads.
async fn run_blocking<T: Send + 'static>(
    node: &NodeContext,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let reads = Arc::clone(&node.state::<SiteLimits>().reads);
    let permit = reads.acquire_owned().await.map_err(io::Error::other)?;
    spawn_blocking(move || {
        let _permit = permit;
        work()
    })
    .await?
}

/// Redirects a browser that has tried a site on port 80.
pub(crate) fn redirect_to_https<B>(config: &Config, request: &Request<B>) -> Option<Response<Bytes>> {
    let site = config.site(requested_host(request))?;
    let target = request.uri().path_and_query()?.as_str();
    if !target.starts_with('/') || target.starts_with(crate::acme::CHALLENGE_PATH) {
        return None;
    }
    Some(redirect(&format!("{}{target}", config.site_url(site))))
}

/// Adds the slash to a directory's path, so that the relative links of its page work.
fn redirect_to_index<B>(request: &Request<B>) -> Response<WebBody> {
    let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
    redirect(&format!("{}/{query}", request.uri().path())).map(whole)
}

fn redirect(location: &str) -> Response<Bytes> {
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = StatusCode::FOUND;
    set(&mut response, header::LOCATION, location);
    response
}

/// A service worker would see the requests of all pages below its path. Browsers mark the request for its script (Service Workers,
/// "Service Worker Script Request").
fn is_for_service_worker(headers: &HeaderMap) -> bool {
    headers.contains_key("service-worker")
        || headers.get("sec-fetch-dest").is_some_and(|destination| destination == "serviceworker")
}

fn media_type(name: &Path) -> String {
    let guessed = mime_guess::from_path(name).first_or_octet_stream();
    if guessed.type_() == mime::TEXT { format!("{guessed}; charset=utf-8") } else { guessed.to_string() }
}

fn set<B>(response: &mut Response<B>, name: HeaderName, value: &str) {
    // The values are constants, numbers and parts of a valid URI.
    if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
        response.headers_mut().insert(name, value);
    }
}
