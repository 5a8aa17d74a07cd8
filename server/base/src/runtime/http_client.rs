//! A client for HTTP requests that the server itself sends. Each request has a connection of its own, because there are few.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::header::{HOST, HeaderValue};
use hyper::{Request, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use althing_storage::x509::{self, Authorities, Verifier};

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
    Http(#[from] hyper::Error),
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

/// A body without content.
#[must_use]
pub fn empty() -> RequestBody {
    Empty::new().map_err(|never| match never {}).boxed()
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// The client.
#[derive(Clone)]
pub struct HttpClient {
    tls: Arc<ClientConfig>,
    authorities: Arc<Authorities>,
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
        Ok(HttpClient { tls, authorities })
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

    /// Sends a request to the host in its URL, and returns when the head of the answer has arrived.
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

    async fn exchange(&self, mut request: Request<RequestBody>) -> Result<Response<Incoming>, HttpError> {
        let url = request.uri().clone();
        let wrong = || HttpError::Url(url.clone());
        let authority = url.authority().ok_or_else(wrong)?;
        let port = match url.scheme_str() {
            Some("https") => authority.port_u16().unwrap_or(443),
            Some("http") => authority.port_u16().unwrap_or(80),
            _ => return Err(wrong()),
        };
        // IPv6 addresses have brackets in URLs only.
        let host = authority.host().trim_matches(['[', ']']);
        let to = format!("{host}:{port}");
        let socket = TcpStream::connect((host, port)).await;
        let socket = socket.map_err(|error| HttpError::Connect { to: to.clone(), error })?;
        let stream: Box<dyn Stream> = if url.scheme_str() == Some("https") {
            let name = ServerName::try_from(host.to_owned()).map_err(|_| wrong())?;
            let stream = self.connector().connect(name, socket).await;
            Box::new(stream.map_err(|error| HttpError::Tls { to, error })?)
        } else {
            Box::new(socket)
        };
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        // Ends with the request. An error is an error of the answer too.
        tokio::spawn(async move { drop(connection.with_upgrades().await) });
        let named = HeaderValue::from_str(authority.as_str()).map_err(|_| wrong())?;
        request.headers_mut().insert(HOST, named);
        let path = url.path_and_query().map_or("/", |path| path.as_str());
        *request.uri_mut() = path.parse().map_err(|_| wrong())?;
        Ok(sender.send_request(request).await?)
    }
}
