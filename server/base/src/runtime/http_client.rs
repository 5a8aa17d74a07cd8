//! A client for HTTP requests that the server itself sends. It keeps connections for further requests to the same host.

use std::error::Error as _;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Empty, Full};
use hyper::body::Incoming;
use hyper::header::{HOST, HeaderValue};
use hyper::{Request, Response, StatusCode, Uri};
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use althing_storage::x509::{self, Authorities, Verifier};

/// How long an unused connection is kept. A request fails if the server closes the connection at the same moment, so this is
/// less than the time for which servers commonly keep one: 2 s or more.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of unused connections to one host.
const MAX_IDLE_CONNECTIONS: usize = 256;
/// Ends a connection attempt that has outlived its request, which has got another connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// The body of a request.
pub type RequestBody = BoxBody<Bytes, io::Error>;

/// Why there is no usable answer.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The URL cannot be used.
    #[error("{0} is not a URL with http or https and a host")]
    Url(Uri),
    /// The request is invalid.
    #[error("the request is invalid: {0}")]
    Request(#[from] hyper::http::Error),
    /// There is no connection.
    #[error("no connection to {to}: {error}")]
    Connect {
        /// The host and the port.
        to: String,
        /// The error of the system.
        error: io::Error,
    },
    /// The TLS handshake has failed.
    #[error("no TLS connection to {to}: {}", x509::explain(error))]
    Tls {
        /// The host and the port.
        to: String,
        /// The reason, for example that the certificate is for another name.
        error: io::Error,
    },
    /// The connection has broken, or the other side does not speak HTTP.
    #[error("no answer: {0}")]
    Http(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The body of the answer has more than this number of bytes.
    #[error("the answer has more than {0} bytes")]
    TooLarge(usize),
    /// There was no answer in time.
    #[error("no answer within {} s", .0.as_secs())]
    Timeout(Duration),
    /// The content is not what was sent.
    #[error("the content has changed on the way")]
    Changed,
    /// The answer has an unexpected status.
    #[error("the answer is {0}")]
    Status(StatusCode),
}

impl From<hyper::Error> for HttpError {
    fn from(error: hyper::Error) -> Self {
        HttpError::Http(error.into())
    }
}

impl From<legacy::Error> for HttpError {
    fn from(error: legacy::Error) -> Self {
        let Some(source) = error.source() else { return HttpError::Http(error.into()) };
        let own = source.downcast_ref::<ConnectError>().and_then(|failure| failure.0.lock().take());
        // The pool's own text only names the stage.
        own.unwrap_or_else(|| HttpError::Http(source.to_string().into()))
    }
}

/// A body without content.
#[must_use]
pub fn empty() -> RequestBody {
    Empty::new().map_err(|never| match never {}).boxed()
}

/// A body with this content.
#[must_use]
pub fn full(content: Bytes) -> RequestBody {
    Full::new(content).map_err(|never| match never {}).boxed()
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

impl Connection for Box<dyn Stream> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

/// Carries an error through the pool, which gives back only a reference to it.
#[derive(Debug, thiserror::Error)]
#[error("no connection")]
struct ConnectError(Mutex<Option<HttpError>>);

/// Opens the connections of the pool.
#[derive(Clone)]
struct Connector(TlsConnector);

impl Connector {
    async fn connect(self, url: Uri) -> Result<Box<dyn Stream>, HttpError> {
        let wrong = || HttpError::Url(url.clone());
        let is_https = url.scheme_str() == Some("https");
        let port = url.port_u16().unwrap_or(if is_https { 443 } else { 80 });
        // IPv6 addresses have brackets in URLs only.
        let host = url.host().ok_or_else(wrong)?.trim_matches(['[', ']']);
        let to = format!("{host}:{port}");
        let socket = TcpStream::connect((host, port)).await;
        let socket = socket.and_then(|socket| socket.set_nodelay(true).map(|()| socket));
        let socket = socket.map_err(|error| HttpError::Connect { to: to.clone(), error })?;
        if !is_https {
            return Ok(Box::new(socket));
        }
        let name = ServerName::try_from(host.to_owned()).map_err(|_| wrong())?;
        let stream = self.0.connect(name, socket).await;
        Ok(Box::new(stream.map_err(|error| HttpError::Tls { to, error })?))
    }
}

impl tower_service::Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Stream>>;
    type Error = ConnectError;
    type Future = BoxFuture<'static, Result<Self::Response, ConnectError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ConnectError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        let connecting = Box::pin(self.clone().connect(url));
        Box::pin(async move {
            let stream = timeout(CONNECT_TIMEOUT, connecting).await;
            let stream = stream.unwrap_or(Err(HttpError::Timeout(CONNECT_TIMEOUT)));
            stream.map(TokioIo::new).map_err(|error| ConnectError(Mutex::new(Some(error))))
        })
    }
}

/// The client. Clones share their connections.
#[derive(Clone)]
pub struct HttpClient {
    tls: Arc<ClientConfig>,
    authorities: Arc<Authorities>,
    pool: Arc<Client<Connector, RequestBody>>,
}

impl std::fmt::Debug for HttpClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("HttpClient")
    }
}

impl HttpClient {
    /// A client that trusts the certificate authorities of the system, and those in the PEM file `authority`.
    ///
    /// # Errors
    /// The file cannot be read, or contains something else.
    pub fn new(authority: Option<&Path>) -> io::Result<Self> {
        let mut roots = Authorities::of_system();
        for certificate in authority
            .map(CertificateDer::pem_file_iter)
            .transpose()
            .map_err(io::Error::other)?
            .into_iter()
            .flatten()
        {
            roots.add(certificate.map_err(io::Error::other)?).map_err(io::Error::other)?;
        }
        let authorities = Arc::new(roots);
        let builder = Verifier::new(Some(Arc::clone(&authorities)), true).client(rustls::DEFAULT_VERSIONS);
        let tls = Arc::new(builder.map_err(io::Error::other)?.with_no_client_auth());
        let pool = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(MAX_IDLE_CONNECTIONS)
            .build(Connector(TlsConnector::from(Arc::clone(&tls))));
        Ok(HttpClient { tls, authorities, pool: Arc::new(pool) })
    }

    /// Whether the client trusts any certificate authority. Otherwise, no request over TLS succeeds.
    #[must_use]
    pub fn has_authorities(&self) -> bool {
        !self.authorities().is_empty()
    }

    /// The certificate authorities that the client trusts.
    #[must_use]
    pub fn authorities(&self) -> &RootCertStore {
        self.authorities.roots()
    }

    /// A connector that trusts these authorities.
    #[must_use]
    pub fn connector(&self) -> TlsConnector {
        TlsConnector::from(Arc::clone(&self.tls))
    }

    /// Sends a request to the host in its URL, and returns when the head of the answer has arrived. The connection is
    /// used again if the body is read to its end. Redirections are not followed.
    ///
    /// # Errors
    /// [`HttpError`]. The status of the answer is not checked.
    pub async fn send(
        &self,
        request: Request<RequestBody>,
        deadline: Duration,
    ) -> Result<Response<Incoming>, HttpError> {
        let answer = timeout(deadline, Box::pin(self.exchange(request))).await;
        answer.unwrap_or(Err(HttpError::Timeout(deadline)))
    }

    /// Sends a request and reads the whole answer, both within `deadline`.
    ///
    /// # Errors
    /// [`HttpError`], also for a body of more than `max_bytes`. The status of the answer is not checked.
    pub async fn fetch(
        &self,
        request: Request<RequestBody>,
        deadline: Duration,
        max_bytes: usize,
    ) -> Result<Response<Bytes>, HttpError> {
        let answer = Box::pin(async {
            let (head, body) = self.exchange(request).await?.into_parts();
            Ok(Response::from_parts(head, read_body(body, max_bytes).await?))
        });
        timeout(deadline, answer).await.unwrap_or(Err(HttpError::Timeout(deadline)))
    }

    async fn exchange(&self, mut request: Request<RequestBody>) -> Result<Response<Incoming>, HttpError> {
        let url = request.uri();
        let authority = url.authority().filter(|_| matches!(url.scheme_str(), Some("http" | "https")));
        // The pool would leave a default port out, but signatures for S3 cover the host as the URL has it.
        let host = authority.and_then(|authority| HeaderValue::from_str(authority.as_str()).ok());
        let host = host.ok_or_else(|| HttpError::Url(url.clone()))?;
        request.headers_mut().insert(HOST, host);
        Ok(self.pool.request(request).await?)
    }
}

/// Reads the body of an answer, without a limit of time.
///
/// # Errors
/// The connection breaks, or the body has more than `max_bytes`.
pub async fn read_body(mut body: Incoming, max_bytes: usize) -> Result<Bytes, HttpError> {
    let mut content = Vec::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame?.into_data() else { continue };
        if content.len() + data.len() > max_bytes {
            return Err(HttpError::TooLarge(max_bytes));
        }
        content.extend_from_slice(&data);
    }
    Ok(content.into())
}
