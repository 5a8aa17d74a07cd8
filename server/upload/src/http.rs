//! Answers HTTP requests for files: `PUT` with a slot, `GET` and `HEAD`.

use std::fmt::Display;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Body, Frame};
use hyper::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ALLOW, CACHE_CONTROL, CONTENT_LENGTH,
    CONTENT_RANGE, CONTENT_TYPE, HeaderName, HeaderValue, LOCATION, RETRY_AFTER,
};
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use tracing::{debug, warn};

use althing_base::metrics::{Direction, FileRequest};
use althing_base::runtime::web_body::{SendBudget, WebBody, whole};
use althing_base::runtime::web_part::{RequestedRange, Selection};
use althing_engine::core::context::NodeContext;
use althing_storage::{GetUploads, IN_BUCKET, StorageError, Upload, UploadId};

use super::{Uploads, content, expiry, headers, imported, receive, slot};

const METHODS: HeaderValue = HeaderValue::from_static("OPTIONS, HEAD, GET, PUT");

/// Why a request is refused.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("there is no such file")]
    NotFound,
    #[error("the server has lost this file")]
    Lost,
    #[error("a server that may have this file is down: try again later")]
    HolderDown,
    #[error("this method is not supported")]
    Method,
    #[error("this upload is not allowed: request a new slot")]
    Forbidden,
    #[error("the Content-Length header is missing")]
    NoLength,
    #[error("the slot is for a file of {expected} bytes, not of {found}")]
    Size { expected: u64, found: u64 },
    #[error("the slot is for a file of the type {expected}")]
    Type { expected: String },
    #[error("another file was uploaded with this slot: request a new slot")]
    Used,
    #[error("a later request is uploading this file")]
    Replaced,
    #[error("the user's upload quota is exceeded")]
    Quota,
    #[error("too many files are being uploaded: try again later")]
    Busy,
    #[error("the file did not arrive completely")]
    Incomplete,
    #[error("the client has sent nothing for too long")]
    Timeout,
    #[error("the server has no space for the file")]
    DiskFull,
    #[error("the range is beyond the end of the file")]
    Range { size: u64 },
    #[error("this is not the file that If-Match names")]
    OtherFile,
    #[error("the server is temporarily unavailable")]
    Unavailable,
    #[error("the server cannot read or write the file")]
    Io(#[source] io::Error),
}

impl Refusal {
    fn status(&self) -> StatusCode {
        match self {
            Refusal::NotFound | Refusal::Lost => StatusCode::NOT_FOUND,
            Refusal::Method => StatusCode::METHOD_NOT_ALLOWED,
            Refusal::Forbidden => StatusCode::FORBIDDEN,
            Refusal::NoLength => StatusCode::LENGTH_REQUIRED,
            Refusal::Size { expected, found } if found > expected => StatusCode::PAYLOAD_TOO_LARGE,
            Refusal::Size { .. } | Refusal::Incomplete => StatusCode::BAD_REQUEST,
            Refusal::Type { .. } => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Refusal::Used | Refusal::Replaced => StatusCode::CONFLICT,
            Refusal::Quota | Refusal::DiskFull => StatusCode::INSUFFICIENT_STORAGE,
            Refusal::Busy | Refusal::Unavailable | Refusal::HolderDown => StatusCode::SERVICE_UNAVAILABLE,
            Refusal::Timeout => StatusCode::REQUEST_TIMEOUT,
            Refusal::Range { .. } => StatusCode::RANGE_NOT_SATISFIABLE,
            Refusal::OtherFile => StatusCode::PRECONDITION_FAILED,
            Refusal::Io(_) => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }

    fn answer(&self) -> Response<WebBody> {
        let mut answer = Response::new(whole(format!("{self}\n")));
        *answer.status_mut() = self.status();
        let headers = answer.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
        match self {
            Refusal::Method => set(headers, ALLOW, METHODS),
            Refusal::Busy | Refusal::Unavailable | Refusal::HolderDown => {
                set(headers, RETRY_AFTER, 30.into())
            }
            Refusal::Range { size } => set_text(headers, CONTENT_RANGE, &format!("bytes */{size}")),
            _ => {}
        }
        answer
    }
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::AlreadyExists => Refusal::Used,
            io::ErrorKind::ResourceBusy => Refusal::Busy,
            _ => Refusal::Io(error),
        }
    }
}

impl From<StorageError> for Refusal {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::Full { .. } => Refusal::Quota,
            StorageError::UnknownUser { .. } => Refusal::Forbidden,
            StorageError::NoRoom { .. } | StorageError::NoRoomInGroup | StorageError::DatabaseFull => {
                Refusal::DiskFull
            }
            _ => Refusal::Unavailable,
        }
    }
}

fn set(headers: &mut HeaderMap, name: HeaderName, value: HeaderValue) {
    headers.insert(name, value);
}

fn set_text(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        headers.insert(name, value);
    }
}

/// Answers a request whose path begins with [`PATH`](slot::PATH), or with Prosody's `/file_share/`. `budget` is that of its connection.
pub async fn answer<B>(
    node: &Arc<NodeContext>,
    client: IpAddr,
    budget: &SendBudget,
    request: Request<B>,
) -> Response<WebBody>
where
    B: Body<Data = Bytes>,
    B::Error: Display,
{
    let method = request.method().clone();
    let result = match method {
        // §8: web clients of all sites can use the service.
        Method::OPTIONS => Ok(Response::new(whole(""))),
        Method::PUT => receive::put(node, budget, request).await,
        Method::GET | Method::HEAD => get(node, budget, request).await,
        _ => Err(Refusal::Method),
    };

    let kind = match (&result, &method) {
        (Err(_), _) => FileRequest::Refused,
        (Ok(_), &Method::PUT) => FileRequest::Uploaded,
        (Ok(_), &Method::GET) => FileRequest::Downloaded,
        (Ok(_), _) => FileRequest::Asked,
    };
    node.metrics.files.request(kind);
    if let Err(error) = &result {
        match error {
            Refusal::Io(error) => warn!(
                %error,
                "cannot read or write an uploaded file: the HTTP request fails"
            ),
            error => debug!(peer = %client, %error, "file request refused"),
        }
    }

    let mut answer = result.unwrap_or_else(|refusal| refusal.answer());
    let headers = answer.headers_mut();
    set(headers, ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    set(headers, ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("*"));
    if method == Method::OPTIONS {
        set(headers, ALLOW, METHODS);
        set(headers, ACCESS_CONTROL_ALLOW_METHODS, METHODS);
        // In the Fetch standard, the wildcard does not cover `Authorization`. Old browsers know no wildcard.
        set(
            headers,
            ACCESS_CONTROL_ALLOW_HEADERS,
            HeaderValue::from_static("Authorization, Content-Type, Range, *"),
        );
        set(headers, ACCESS_CONTROL_MAX_AGE, 7_200.into());
    }
    answer
}

/// The value of a header, if it is text.
pub(super) fn header(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// The record of a file.
pub(super) async fn find(node: &NodeContext, id: UploadId) -> Result<Option<Upload>, StorageError> {
    Ok(node.storage.ask(GetUploads { ids: vec![id] }).await?.pop().flatten())
}

/// The file that has this path here, or had it on another server.
pub(super) async fn find_by_path(
    node: &NodeContext,
    path: &str,
) -> Result<Option<(UploadId, Upload)>, StorageError> {
    if let Some((id, name)) = slot::read_path(path)
        && let Some(file) = find(node, id).await?
    {
        return Ok((file.name == name).then_some((id, file)));
    }
    let Some(id) = imported::read_path(path) else { return Ok(None) };
    Ok(find(node, id).await?.map(|file| (id, file)))
}

/// Sends a file, or a part of it.
async fn get<B>(
    node: &Arc<NodeContext>,
    budget: &SendBudget,
    request: Request<B>,
) -> Result<Response<WebBody>, Refusal> {
    let now = node.now();
    let found = find_by_path(node, request.uri().path()).await?;
    let (id, file) = found
        .map(|(id, file)| (id, Upload { expires: expiry::of_file(node, &file), ..file }))
        .filter(|(_, file)| file.expires.is_none_or(|expires| expires > now))
        .ok_or(Refusal::NotFound)?;

    let mut answer = Response::new(whole(""));
    if file.node == IN_BUCKET {
        let bucket = node.state::<Uploads>().bucket.load_full().ok_or(Refusal::Lost)?;
        *answer.status_mut() = StatusCode::FOUND;
        let url = bucket.download_url(request.method(), &id, &file, now);
        set_text(answer.headers_mut(), LOCATION, &url);
        set(answer.headers_mut(), CACHE_CONTROL, HeaderValue::from_static("no-store"));
        return Ok(answer);
    }

    *answer.headers_mut() = headers::of_file(&id, &file, now);
    let range = match Selection::of(&request, &headers::etag(&id), file.size) {
        Selection::OtherFile => return Err(Refusal::OtherFile),
        Selection::Unchanged => {
            *answer.status_mut() = StatusCode::NOT_MODIFIED;
            return Ok(answer);
        }
        Selection::Bytes(range) => range,
    };
    let (first, length) = match range {
        RequestedRange::Whole => (0, file.size),
        RequestedRange::Nothing => return Err(Refusal::Range { size: file.size }),
        RequestedRange::Part { first, last } => {
            *answer.status_mut() = StatusCode::PARTIAL_CONTENT;
            let range = format!("bytes {first}-{last}/{}", file.size);
            set_text(answer.headers_mut(), CONTENT_RANGE, &range);
            (first, last - first + 1)
        }
    };
    set(answer.headers_mut(), CONTENT_LENGTH, length.into());

    // The body of an answer to `HEAD` is not sent, so one byte shows whether the file is there.
    let wanted = if request.method() == Method::HEAD { length.min(1) } else { length };
    let pieces = content::open(node, budget, id, first..first + wanted).await?;
    let node = Arc::clone(node);
    let frames = pieces.map_ok(move |piece| {
        node.metrics.files.transferred(Direction::Out, piece.len());
        Frame::data(piece)
    });
    *answer.body_mut() = StreamBody::new(frames).boxed_unsync();
    Ok(answer)
}
