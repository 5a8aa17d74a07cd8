//! The client for all outgoing HTTP requests, with connection pooling and proxy support.

use std::io;
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Empty, Full};
use hyper::body::{Body as _, Incoming};
use hyper::header::{DATE, HOST, HeaderMap, HeaderValue, PROXY_AUTHORIZATION, RETRY_AFTER, USER_AGENT};
use hyper::{Request, Response, StatusCode, Uri};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{
    CaptureConnection, Connected, Connection, HttpConnector, capture_connection,
};
use hyper_util::client::legacy::{self, Client};
use hyper_util::client::proxy::matcher::Intercept;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tower_service::Service;

use althing_proto::time::Timestamp;
use althing_storage::x509::{self, Authorities, Verifier};

use super::http_gate::ConnectionGate;
use super::http_proxy::ProxySetting;
use crate::config::read_pem;

/// How long an unused connection is kept. A request is resent if the server closes the connection at the same moment, so this is
/// less than the time for which servers commonly keep one: 2 s or more.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for a client that offers HTTP/2. Apple treats frequent new connections as an attack, and NAT gateways forget a silent
/// one after four minutes.
const HTTP2_IDLE_TIMEOUT: Duration = Duration::from_mins(3);
/// Maximum number of unused connections to one host.
const MAX_IDLE_CONNECTIONS: usize = 256;
/// Ends a connection attempt that has outlived its request, which has got another connection.
const CONNECT_TIMEOUT: Duration = Duration::from_mins(1);
/// How long an HTTP/2 connection with open requests may be silent before it is checked.
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// The name of HTTP/2 in the TLS handshake (RFC 9113 §3.2).
const ALPN_HTTP2: &[u8] = b"h2";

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
    #[error("no response: {0}")]
    Http(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The body of the answer has more than this number of bytes.
    #[error("the response exceeds {0} bytes")]
    TooLarge(usize),
    /// There was no answer in time.
    #[error("no response within {} s", .0.as_secs())]
    Timeout(Duration),
    /// The content is not what was sent.
    #[error("the content was modified in transit")]
    Changed,
    /// The answer has an unexpected status.
    #[error("the response is {0}")]
    Status(StatusCode),
}

impl From<hyper::Error> for HttpError {
    fn from(error: hyper::Error) -> Self {
        HttpError::Http(error.into())
    }
}

impl From<legacy::Error> for HttpError {
    fn from(error: legacy::Error) -> Self {
        cause(&error)
    }
}

/// The cause of an error of the pool or the tunnel, whose own texts only name the stage.
fn cause(error: &(dyn std::error::Error + 'static)) -> HttpError {
    let source = error.source().unwrap_or(error);
    let own = source.downcast_ref::<ConnectError>().and_then(|failure| failure.0.lock().take());
    own.unwrap_or_else(|| HttpError::Http(source.to_string().into()))
}

/// Whether body parsers, validators or web application firewalls use `status` to reject a request for its content.
pub fn may_reject_content(status: StatusCode) -> bool {
    matches!(status.as_u16(), 400 | 403 | 406 | 413 | 422)
}

/// The delay in `Retry-After` (RFC 9110 §10.2.3). A date counts from the response's `Date`, because clocks differ.
pub fn retry_after(headers: &HeaderMap, now: Timestamp) -> Option<Duration> {
    let date = |value: &HeaderValue| httpdate::parse_http_date(value.to_str().ok()?).ok();
    let value = headers.get(RETRY_AFTER)?;
    value.to_str().ok()?.parse().ok().map(Duration::from_secs).or_else(|| {
        let now =
            headers.get(DATE).and_then(date).unwrap_or(UNIX_EPOCH + Duration::from_millis(now.as_millis()));
        Some(date(value)?.duration_since(now).unwrap_or_default())
    })
}

/// A body without content.
pub fn empty() -> RequestBody {
    Empty::new().map_err(|never| match never {}).boxed()
}

/// A body with this content.
pub fn full(content: Bytes) -> RequestBody {
    Full::new(content).map_err(|never| match never {}).boxed()
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {
    /// Whether requests name their whole URL, as a proxy needs (RFC 9112 §3.2.2).
    fn is_proxy(&self) -> bool {
        false
    }

    /// Whether the server has chosen HTTP/2 (RFC 9113 §3.2).
    fn is_http2(&self) -> bool {
        false
    }
}

impl Stream for TcpStream {}

impl Stream for TlsStream<Box<dyn Stream>> {
    fn is_http2(&self) -> bool {
        self.get_ref().1.alpn_protocol() == Some(ALPN_HTTP2)
    }
}

/// A connection to a proxy that forwards plain HTTP. The wrapper only provides a distinct type.
type ProxyStream = BufReader<Box<dyn Stream>>;

impl Stream for ProxyStream {
    fn is_proxy(&self) -> bool {
        true
    }
}

impl Connection for Box<dyn Stream> {
    fn connected(&self) -> Connected {
        let connected = Connected::new().proxy(self.is_proxy());
        if self.is_http2() { connected.negotiated_h2() } else { connected }
    }
}

/// Carries an error through the pool, which gives back only a reference to it.
#[derive(Debug, thiserror::Error)]
#[error("no connection")]
struct ConnectError(Mutex<Option<HttpError>>);

fn is_https(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}

/// The proxy that the environment sets for `url`.
fn proxy_for(url: &Uri) -> Result<Option<&'static Intercept>, HttpError> {
    static SETTINGS: LazyLock<[Option<ProxySetting>; 2]> = LazyLock::new(|| {
        ["http", "https"].map(|scheme| ProxySetting::read(scheme, |name| std::env::var(name).ok()))
    });
    let Some(setting) = &SETTINGS[usize::from(is_https(url))] else { return Ok(None) };
    setting
        .select(url)
        .map_err(|error| HttpError::Connect { to: "the proxy".to_owned(), error: io::Error::other(error) })
}

/// Opens the connections of the pool.
#[derive(Clone)]
struct Connector {
    tls: TlsConnector,
    /// Never offers HTTP/2, because requests to a proxy use HTTP/1.1.
    proxy_tls: TlsConnector,
    /// Whether it connects to the proxy itself.
    is_direct: bool,
}

impl Connector {
    async fn connect(self, url: Uri) -> Result<Box<dyn Stream>, HttpError> {
        let invalid_url = || HttpError::Url(url.clone());
        let port = url.port_u16().unwrap_or(if is_https(&url) { 443 } else { 80 });
        // IPv6 addresses have brackets in URLs only.
        let host = url.host().ok_or_else(invalid_url)?.trim_matches(['[', ']']);
        let to = format!("{host}:{port}");

        let proxy = if self.is_direct { None } else { proxy_for(&url)? };
        let socket: Box<dyn Stream> = if let Some(proxy) = proxy {
            self.connect_through(proxy, &url).await.map_err(|error| HttpError::Connect {
                to: format!("{to} through the proxy {}", proxy.uri()),
                error: io::Error::other(if let HttpError::Http(reason) = error {
                    reason
                } else {
                    error.into()
                }),
            })?
        } else {
            // It also tries IPv4 while an IPv6 address does not respond (RFC 8305).
            let mut tcp = HttpConnector::new();
            tcp.enforce_http(false);
            tcp.set_nodelay(true);
            let socket = tcp.call(url.clone()).await.map_err(|error| {
                let reason = std::error::Error::source(&error).unwrap_or(&error);
                let kind = reason.downcast_ref::<io::Error>().map_or(io::ErrorKind::Other, io::Error::kind);
                HttpError::Connect { to: to.clone(), error: io::Error::new(kind, reason.to_string()) }
            })?;
            Box::new(socket.into_inner())
        };

        if !is_https(&url) {
            return Ok(socket);
        }
        let name = ServerName::try_from(host.to_owned()).map_err(|_| invalid_url())?;
        let stream = self.tls.connect(name, socket).await;
        Ok(Box::new(stream.map_err(|error| HttpError::Tls { to, error })?))
    }

    /// Only HTTPS is tunneled (RFC 9110 §9.3.6), because proxies commonly allow `CONNECT` to port 443 alone.
    async fn connect_through(&self, proxy: &Intercept, url: &Uri) -> Result<Box<dyn Stream>, HttpError> {
        let mut direct = Connector { tls: self.proxy_tls.clone(), is_direct: true, ..self.clone() };
        if !is_https(url) {
            let stream = direct.call(proxy.uri().clone()).await.map_err(|error| cause(&error))?;
            return Ok(Box::new(ProxyStream::new(stream.into_inner())));
        }
        let headers =
            HeaderMap::from_iter(proxy.basic_auth().map(|value| (PROXY_AUTHORIZATION, value.clone())));
        let tunnel: BoxFuture<'static, _> =
            Box::pin(Tunnel::new(proxy.uri().clone(), direct).with_headers(headers).call(url.clone()));
        Ok(tunnel.await.map_err(|error| cause(&error))?.into_inner())
    }
}

impl Service<Uri> for Connector {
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
    /// Opens a new connection for each request: if one pooled connection is broken, the others probably are too.
    unpooled: Arc<Client<Connector, RequestBody>>,
    /// Present if the client offers HTTP/2.
    gate: Option<Arc<ConnectionGate>>,
}

impl std::fmt::Debug for HttpClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("HttpClient")
    }
}

/// A client with HTTP/2 that is created for its first request, on a thread that may wait for the system's CA files.
#[derive(Debug, Default)]
pub struct LazyHttpClient(tokio::sync::OnceCell<HttpClient>);

impl LazyHttpClient {
    /// Returns the client.
    ///
    /// # Errors
    /// It cannot be created. The next call tries again.
    pub async fn get(&self) -> io::Result<&HttpClient> {
        let create = async || tokio::task::spawn_blocking(|| HttpClient::with_http2(None)).await?;
        self.0.get_or_try_init(create).await
    }
}

impl HttpClient {
    /// A client that trusts the certificate authorities of the system, and those in the PEM file `authority`.
    ///
    /// # Errors
    /// The file cannot be read, or contains something else.
    pub fn new(authority: Option<&Path>) -> io::Result<Self> {
        Self::build(authority, false)
    }

    /// As [`new`](Self::new), for a client that also offers HTTP/2 over TLS. Concurrent requests to a server that accepts it share one
    /// connection.
    ///
    /// # Errors
    /// As [`new`](Self::new).
    pub(crate) fn with_http2(authority: Option<&Path>) -> io::Result<Self> {
        Self::build(authority, true)
    }

    fn build(authority: Option<&Path>, offers_http2: bool) -> io::Result<Self> {
        let mut roots = Authorities::of_system();
        if let Some(file) = authority {
            let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read_pem(file)?).collect();
            // The text of the error would quote a line, and the file may have a key too.
            let certificates = certificates.map_err(|_| io::Error::other("it has a damaged PEM block"))?;
            if certificates.is_empty() {
                tracing::warn!(
                    path = %file.display(),
                    "ignoring a CA file without PEM certificates: convert it with `openssl x509`"
                );
            }
            for certificate in certificates {
                roots.add(certificate).map_err(io::Error::other)?;
            }
        }

        let authorities = Arc::new(roots);
        let builder = Verifier::new(Some(Arc::clone(&authorities)), true).client(rustls::DEFAULT_VERSIONS);
        let tls = Arc::new(builder.map_err(io::Error::other)?.with_no_client_auth());
        let proxy_tls = TlsConnector::from(Arc::clone(&tls));
        let mut connector = Connector { tls: proxy_tls.clone(), proxy_tls, is_direct: false };

        let mut builder = Client::builder(TokioExecutor::new());
        if offers_http2 {
            let mut offering = ClientConfig::clone(&tls);
            offering.alpn_protocols = vec![ALPN_HTTP2.to_vec(), b"http/1.1".to_vec()];
            connector.tls = TlsConnector::from(Arc::new(offering));
            // All requests to a host share one connection, so a dead one must be noticed.
            builder.timer(TokioTimer::new()).http2_keep_alive_interval(PING_INTERVAL);
            // A server refuses the streams above its limit, which is unknown until its settings arrive (RFC 9113 §5.1.2).
            builder.http2_initial_max_send_streams(1);
            // The pool's own retries would bypass the gate.
            builder.retry_canceled_requests(false);
        }
        let idle_timeout = if offers_http2 { HTTP2_IDLE_TIMEOUT } else { IDLE_TIMEOUT };
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(idle_timeout);
        // RFC 9112 §5.2.
        builder.http1_allow_obsolete_multiline_headers_in_responses(true);

        let pool = Arc::new(builder.pool_max_idle_per_host(MAX_IDLE_CONNECTIONS).build(connector.clone()));
        let unpooled = Arc::new(builder.pool_max_idle_per_host(0).build(connector));
        Ok(HttpClient { tls, authorities, pool, unpooled, gate: offers_http2.then(Arc::default) })
    }

    /// Whether the client trusts any certificate authority. Otherwise, no request over TLS succeeds.
    pub fn has_authorities(&self) -> bool {
        !self.authorities().is_empty()
    }

    /// The certificate authorities that the client trusts.
    pub fn authorities(&self) -> &RootCertStore {
        self.authorities.roots()
    }

    /// A connector that trusts these authorities.
    pub fn connector(&self) -> TlsConnector {
        TlsConnector::from(Arc::clone(&self.tls))
    }

    /// Sends a request to the host in its URL, and returns when the head of the answer has arrived. The connection is
    /// used again if the body is read to its end. Redirections are not followed.
    ///
    /// A server may close a connection at any time (RFC 9112 §9.5). The request is then resent once, on a new connection, so it must be
    /// safe to repeat (RFC 9110 §9.2.2). A body of unknown length is streamed, and not resent.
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
        if !matches!(url.scheme_str(), Some("http" | "https")) {
            return Err(HttpError::Url(url.clone()));
        }
        // The pool would leave a default port out, but signatures for S3 cover the host as the URL has it.
        let host = url.authority().and_then(|authority| HeaderValue::from_str(authority.as_str()).ok());
        let host = host.ok_or_else(|| HttpError::Url(url.clone()))?;

        // In a tunnel, the header would reach the origin server.
        if !is_https(url)
            && let Some(credentials) = proxy_for(url)?.and_then(Intercept::basic_auth)
        {
            request.headers_mut().insert(PROXY_AUTHORIZATION, credentials.clone());
        }
        if self.gate.is_some() {
            // HTTP/2 has `:authority` instead (RFC 9113 §8.3.1). The pool adds the header for HTTP/1.1.
            request.headers_mut().remove(HOST);
        } else {
            request.headers_mut().insert(HOST, host);
        }
        request.headers_mut().entry(USER_AGENT).or_insert(HeaderValue::from_static("althing"));

        if request.body().size_hint().exact().is_none() {
            return Ok(self.unpooled.request(request).await?);
        }

        let (head, body) = request.into_parts();
        let content = body.collect().await.map_err(|error| HttpError::Http(error.into()))?.to_bytes();
        let copy = || Request::from_parts(head.clone(), full(content.clone()));
        let mut first = copy();
        let connection = capture_connection(&mut first);
        match self.send_pooled(first, connection.clone()).await {
            Err(error) if !error.is_connect() => {}
            // Some servers close an idle connection with this status (RFC 9110 §15.5.9).
            Ok(response) if response.status() == StatusCode::REQUEST_TIMEOUT => {}
            result => return Ok(result?),
        }

        // All requests on an HTTP/2 connection fail together, so they share its replacement too.
        let was_shared = match &*connection.connection_metadata() {
            Some(connected) if connected.is_negotiated_h2() => {
                connected.poison();
                true
            }
            _ => false,
        };
        let mut second = copy();
        if !was_shared {
            return Ok(self.unpooled.request(second).await?);
        }
        let connection = capture_connection(&mut second);
        Ok(self.send_pooled(second, connection).await?)
    }

    /// `connection` is the capture of `request`.
    async fn send_pooled(
        &self,
        request: Request<RequestBody>,
        connection: CaptureConnection,
    ) -> Result<Response<Incoming>, legacy::Error> {
        let authority = if is_https(request.uri()) { request.uri().authority().cloned() } else { None };
        let response = self.pool.request(request);
        match self.gate.as_ref().zip(authority) {
            Some((gate, authority)) => gate.pass(authority, connection, response).await,
            None => response.await,
        }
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

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::future::join_all;
    use hyper::Version;
    use hyper::server::conn::{http1, http2};
    use hyper::service::service_fn;
    use rustls::ServerConfig;
    use rustls_pki_types::PrivateKeyDer;
    use tempfile::NamedTempFile;
    use tokio::net::TcpListener;
    use tokio::sync::Barrier;
    use tokio::task::JoinSet;
    use tokio_rustls::TlsAcceptor;

    use super::*;

    const ALPN_HTTP1: &[u8] = b"http/1.1";
    const DEADLINE: Duration = Duration::from_mins(1);
    const BURST: usize = 60;

    /// A server that speaks one protocol, and tells whether a request has `Host`.
    struct Server {
        url: String,
        certificate: NamedTempFile,
        accepted: Arc<AtomicUsize>,
        /// Aborting a task closes its connection.
        connections: Arc<Mutex<JoinSet<()>>>,
        /// Requests for `/together` get their responses when a whole burst has arrived.
        together: Arc<Barrier>,
    }

    /// How a server behaves besides its protocol.
    #[derive(Clone, Copy, Default)]
    struct Behaviour {
        /// The number of first connections whose handshake never continues.
        stalled: usize,
        /// The number of first connections on which requests get no response, but wait at `together` with the test.
        silent: usize,
        max_streams: Option<u32>,
    }

    impl Server {
        async fn start(protocol: &'static [u8], behaviour: Behaviour) -> Server {
            let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
            let certificate = NamedTempFile::new().unwrap();
            std::fs::write(certificate.path(), issued.cert.pem()).unwrap();
            let key = PrivateKeyDer::Pkcs8(issued.signing_key.serialize_der().into());
            let mut config = ServerConfig::builder_with_provider(althing_storage::x509::crypto_provider())
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_no_client_auth()
                .with_single_cert(vec![issued.cert.der().clone()], key)
                .unwrap();
            config.alpn_protocols = vec![protocol.to_vec()];
            let acceptor = TlsAcceptor::from(Arc::new(config));
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let server = Server {
                url: format!("https://{}", listener.local_addr().unwrap()),
                certificate,
                accepted: Arc::default(),
                connections: Arc::default(),
                together: Arc::new(Barrier::new(BURST + behaviour.silent)),
            };
            let accepted = server.accepted.clone();
            let connections = server.connections.clone();
            let together = server.together.clone();
            tokio::spawn(async move {
                while let Ok((socket, _)) = listener.accept().await {
                    let number = accepted.fetch_add(1, Ordering::Relaxed);
                    let handshake = acceptor.accept(socket);
                    let together = together.clone();
                    let service = service_fn(move |request| {
                        respond(request, together.clone(), number < behaviour.silent)
                    });
                    connections.lock().spawn(async move {
                        if number < behaviour.stalled {
                            std::future::pending::<()>().await;
                        }
                        let Ok(stream) = handshake.await.map(TokioIo::new) else { return };
                        let _closed = if protocol == ALPN_HTTP2 {
                            let mut builder = http2::Builder::new(TokioExecutor::new());
                            builder.max_concurrent_streams(behaviour.max_streams);
                            builder.serve_connection(stream, service).await
                        } else {
                            http1::Builder::new().serve_connection(stream, service).await
                        };
                    });
                }
            });
            server
        }

        /// On a busy machine, a handshake can take longer than the usual delay.
        fn patient_client(&self) -> HttpClient {
            let client = HttpClient::with_http2(Some(self.certificate.path())).unwrap();
            HttpClient { gate: Some(Arc::new(ConnectionGate::new(DEADLINE))), ..client }
        }

        async fn get(&self, client: &HttpClient, path: &str) -> Result<Response<Bytes>, HttpError> {
            client
                .fetch(Request::get(format!("{}{path}", self.url)).body(empty()).unwrap(), DEADLINE, 100)
                .await
        }

        async fn burst(&self, client: &HttpClient, path: &str) {
            for response in join_all((0..BURST).map(|_| self.get(client, path))).await {
                assert_eq!(response.unwrap().status(), StatusCode::OK);
            }
        }

        fn accepted(&self) -> usize {
            self.accepted.load(Ordering::Relaxed)
        }
    }

    async fn respond(
        request: Request<Incoming>,
        together: Arc<Barrier>,
        is_silent: bool,
    ) -> io::Result<Response<Full<Bytes>>> {
        if is_silent || request.uri().path() == "/together" {
            together.wait().await;
        }
        if is_silent {
            std::future::pending::<()>().await;
        }
        Ok(Response::new(Full::new(format!("host: {}", request.headers().contains_key(HOST)).into())))
    }

    #[tokio::test]
    async fn http2_is_used_only_if_both_sides_offer_it() {
        let get = async |client: io::Result<HttpClient>, server: &Server| {
            let response = server.get(&client.unwrap(), "/").await;
            response.ok().map(|response| (response.version(), response.into_body()))
        };
        let server = Server::start(ALPN_HTTP2, Behaviour::default()).await;
        let response = get(HttpClient::with_http2(Some(server.certificate.path())), &server).await;
        assert_eq!(response, Some((Version::HTTP_2, Bytes::from("host: false"))));
        assert_eq!(get(HttpClient::new(Some(server.certificate.path())), &server).await, None);

        let server = Server::start(ALPN_HTTP1, Behaviour::default()).await;
        let response = get(HttpClient::with_http2(Some(server.certificate.path())), &server).await;
        assert_eq!(response, Some((Version::HTTP_11, Bytes::from("host: true"))));
    }

    #[tokio::test]
    async fn a_burst_shares_one_http2_connection_without_waiting_for_responses() {
        let server = Server::start(ALPN_HTTP2, Behaviour::default()).await;
        let client = server.patient_client();
        server.burst(&client, "/together").await;
        assert_eq!(server.accepted(), 1);

        server.connections.lock().abort_all();
        server.burst(&client, "/together").await;
        assert_eq!(server.accepted(), 2);
    }

    #[tokio::test]
    async fn the_requests_of_a_lost_connection_share_its_replacement() {
        let server = Server::start(ALPN_HTTP2, Behaviour { silent: 1, ..Behaviour::default() }).await;
        let client = server.patient_client();
        let close = async {
            server.together.wait().await;
            server.connections.lock().abort_all();
        };
        tokio::join!(server.burst(&client, "/"), close);
        assert_eq!(server.accepted(), 2);
    }

    /// APNs allows one stream until it has seen a valid token.
    #[tokio::test]
    async fn a_burst_respects_the_limit_of_streams() {
        let server =
            Server::start(ALPN_HTTP2, Behaviour { max_streams: Some(1), ..Behaviour::default() }).await;
        server.burst(&server.patient_client(), "/").await;
        assert_eq!(server.accepted(), 1);
    }

    #[tokio::test]
    async fn a_stalled_handshake_fails_no_request() {
        let server = Server::start(ALPN_HTTP2, Behaviour { stalled: 1, ..Behaviour::default() }).await;
        let client = HttpClient::with_http2(Some(server.certificate.path())).unwrap();
        server.burst(&client, "/together").await;
    }

    #[tokio::test]
    async fn requests_over_http1_run_concurrently() {
        let server = Server::start(ALPN_HTTP1, Behaviour::default()).await;
        let client = server.patient_client();
        server.burst(&client, "/together").await;
        assert_eq!(server.accepted(), BURST);
    }

    #[test]
    fn retry_after_is_a_number_or_a_date_in_any_of_three_formats() {
        let seconds = |text| {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, HeaderValue::from_static(text))]);
            retry_after(&headers, Timestamp::from_millis(60_000)).map(|delay| delay.as_secs())
        };
        for text in [
            "3540",
            "Thu, 01 Jan 1970 01:00:00 GMT",
            "Thursday, 01-Jan-70 01:00:00 GMT",
            "Thu Jan  1 01:00:00 1970",
        ] {
            assert_eq!(seconds(text), Some(3_540), "{text}");
        }
        assert_eq!(seconds("Thu, 01 Jan 1970 00:00:00 GMT"), Some(0));
        assert_eq!(seconds("-1"), None);
    }
}
