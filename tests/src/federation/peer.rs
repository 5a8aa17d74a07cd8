//! Another server whose XML a test writes and reads itself.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use althing_proto::ns;
use althing_proto::xml::limits::Limits;
use althing_proto::xml::reader::{StreamHeader, StreamReader};
use anyhow::{Context, Result, bail, ensure};
use minidom::Element;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{PORT_TLS, Server};
use crate::client::condition_of;
use crate::deadline::within;
use crate::random;
use crate::stream::Event;

const LIMITS: Limits = Limits { stanza_bytes: 8 << 20, depth: 2048, attributes: 1024, children: 1 << 20 };

/// A scripted server. It does nothing by itself: connections wait until the test accepts them.
pub struct Peer {
    domain: String,
    listener: TcpListener,
    connector: TlsConnector,
    acceptor: TlsAcceptor,
}

impl Peer {
    pub(super) async fn listen(
        domain: &str,
        address: SocketAddr,
        certificates: &Path,
        authority: &Path,
    ) -> Result<Peer> {
        let chain = vec![CertificateDer::from_pem_file(certificates.join("server.pem"))?];
        let key = PrivateKeyDer::from_pem_file(certificates.join("server.key"))?;
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(authority)?)?;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain.clone(), key.clone_key())?;
        let server = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain, key)?;
        Ok(Peer {
            domain: domain.to_owned(),
            listener: TcpListener::bind(address).await?,
            connector: TlsConnector::from(Arc::new(client)),
            acceptor: TlsAcceptor::from(Arc::new(server)),
        })
    }

    /// The domain of the peer.
    #[must_use]
    pub fn domain(&self) -> &str {
        &self.domain
    }

    /// Opens a stream to the first node of a server, authenticated by SASL EXTERNAL and ready for stanzas.
    ///
    /// # Errors
    /// A step fails.
    pub async fn call(&self, server: &Server) -> Result<PeerStream> {
        self.call_as(&self.domain, server.domain(), server.address(0)).await
    }

    /// Like [`Peer::call`], for any pair of domains and any node.
    ///
    /// # Errors
    /// A step fails.
    pub async fn call_as(&self, from: &str, to: &str, address: SocketAddr) -> Result<PeerStream> {
        let mut stream = self.call_tls(from, to, address).await?;
        stream.send(&format!("<auth xmlns='{}' mechanism='EXTERNAL'>=</auth>", ns::SASL)).await?;
        let answer = stream.element().await?;
        ensure!(answer.is("success", ns::SASL), "EXTERNAL was answered with {answer:?}");
        stream.open().await?;
        Ok(stream)
    }

    /// Opens a stream up to the features after TLS, which is direct on [`PORT_TLS`]. It is not authenticated.
    ///
    /// # Errors
    /// A step fails.
    pub async fn call_tls(&self, from: &str, to: &str, address: SocketAddr) -> Result<PeerStream> {
        let mut stream = PeerStream::connect(from, to, address).await?;
        if address.port() != PORT_TLS {
            stream.open().await?;
            stream.send(&format!("<starttls xmlns='{}'/>", ns::TLS)).await?;
            let answer = stream.element().await?;
            ensure!(answer.is("proceed", ns::TLS), "STARTTLS was answered with {answer:?}");
        }
        let handshake = Box::pin(self.connector.connect(ServerName::try_from(to.to_owned())?, stream.socket));
        stream.socket = Box::new(within("the TLS handshake", async { Ok(handshake.await?) }).await?);
        stream.open().await?;
        Ok(stream)
    }

    /// Accepts the next stream and its SASL EXTERNAL, and offers no further feature. Stanzas follow.
    ///
    /// # Errors
    /// Nobody calls in time, or a step fails.
    pub async fn accept(&self) -> Result<PeerStream> {
        self.accept_offering("").await
    }

    /// Like [`Peer::accept`], with these features after authentication, such as `<sm xmlns='urn:xmpp:sm:3'/>`.
    ///
    /// # Errors
    /// See [`Peer::accept`].
    pub async fn accept_offering(&self, features: &str) -> Result<PeerStream> {
        let external =
            format!("<mechanisms xmlns='{}'><mechanism>EXTERNAL</mechanism></mechanisms>", ns::SASL);
        let mut stream = self.accept_tls(&external).await?;
        let request = stream.element().await?;
        ensure!(request.is("auth", ns::SASL), "expected <auth/>, got {request:?}");
        stream.send(&format!("<success xmlns='{}'/>", ns::SASL)).await?;
        stream.answer(features).await?;
        Ok(stream)
    }

    /// Accepts the next stream and its STARTTLS, and offers these features. The caller's certificate is not requested.
    ///
    /// # Errors
    /// See [`Peer::accept`].
    pub async fn accept_tls(&self, features: &str) -> Result<PeerStream> {
        let mut stream = self.accept_tcp().await?;
        stream.answer(&format!("<starttls xmlns='{}'><required/></starttls>", ns::TLS)).await?;
        let request = stream.element().await?;
        ensure!(request.is("starttls", ns::TLS), "expected <starttls/>, got {request:?}");
        stream.send(&format!("<proceed xmlns='{}'/>", ns::TLS)).await?;
        let handshake = Box::pin(self.acceptor.accept(stream.socket));
        stream.socket = Box::new(within("the TLS handshake", async { Ok(handshake.await?) }).await?);
        stream.answer(features).await?;
        Ok(stream)
    }

    /// Accepts the next connection, and neither reads nor writes.
    ///
    /// # Errors
    /// Nobody calls in time.
    pub async fn accept_tcp(&self) -> Result<PeerStream> {
        let (tcp, _) = within("a call to the peer", async { Ok(self.listener.accept().await?) }).await?;
        PeerStream::new(tcp, &self.domain, "")
    }
}

trait Io: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Io for T {}

/// A stream between the peer and a server. Received stanzas are in the namespace `jabber:client`. Drop closes it.
pub struct PeerStream {
    socket: Box<dyn Io>,
    reader: StreamReader,
    inbox: Vec<u8>,
    /// The peer's domain on this stream.
    pub local: String,
    /// The server's domain on this stream.
    pub remote: String,
    /// The current stream id, whichever side has chosen it.
    pub id: String,
    /// The last features that the server has offered; `None` if the server has called.
    pub features: Option<Element>,
}

impl PeerStream {
    fn new(tcp: TcpStream, local: &str, remote: &str) -> Result<PeerStream> {
        tcp.set_nodelay(true)?;
        Ok(PeerStream {
            socket: Box::new(tcp),
            reader: StreamReader::new(LIMITS).with_content(ns::SERVER),
            inbox: Vec::new(),
            local: local.to_owned(),
            remote: remote.to_owned(),
            id: String::new(),
            features: None,
        })
    }

    /// Connects without TLS and sends nothing.
    ///
    /// # Errors
    /// The connection fails.
    pub async fn connect(from: &str, to: &str, address: SocketAddr) -> Result<PeerStream> {
        PeerStream::new(
            within("connecting", async { Ok(TcpStream::connect(address).await?) }).await?,
            from,
            to,
        )
    }

    /// Opens or restarts the stream as the caller, and reads the server's header and features.
    ///
    /// # Errors
    /// The server sends something else, for example a stream error.
    pub async fn open(&mut self) -> Result<()> {
        self.send(&self.header_text("")).await?;
        self.id = self.header().await?.id.context("the header has no id")?;
        let features = self.recv().await?;
        ensure!(features.is("features", ns::STREAM), "expected features, got {features:?}");
        self.features = Some(features);
        Ok(())
    }

    /// Reads the header of a new or restarted stream of the server, and answers with a header and these features.
    ///
    /// # Errors
    /// The server sends something else.
    pub async fn answer(&mut self, features: &str) -> Result<()> {
        let header = self.header().await?;
        self.local = header.to.context("the header has no `to`")?;
        (self.remote, self.id) = (header.from.unwrap_or_default(), random::hex(8));
        let header = self.header_text(&format!(" id='{}'", self.id));
        self.send(&format!("{header}<stream:features>{features}</stream:features>")).await
    }

    fn header_text(&self, more: &str) -> String {
        format!(
            "<?xml version='1.0'?><stream:stream xmlns='{}' xmlns:stream='{}' xmlns:db='jabber:server:dialback' \
             from='{}' to='{}' version='1.0'{more}>",
            ns::SERVER,
            ns::STREAM,
            self.local,
            self.remote
        )
    }

    /// Reads the header of a new stream.
    ///
    /// # Errors
    /// The server sends something else.
    pub async fn header(&mut self) -> Result<StreamHeader> {
        self.reader = StreamReader::new(LIMITS).with_content(ns::SERVER);
        match self.event().await? {
            Event::Header(header) => Ok(header),
            other => bail!("expected the server's header, got {other:?}"),
        }
    }

    /// Sends text unchanged.
    ///
    /// # Errors
    /// The connection is closed, or does not accept the text in time.
    pub async fn send(&mut self, text: &str) -> Result<()> {
        within("sending", async {
            self.socket.write_all(text.as_bytes()).await?;
            Ok(self.socket.flush().await?)
        })
        .await
    }

    /// Waits for the next event, for one step at most.
    ///
    /// # Errors
    /// No event arrives in time, or the server sends invalid XML.
    pub async fn event(&mut self) -> Result<Event> {
        within("the next element for the peer", async {
            loop {
                let mut input = self.inbox.as_slice();
                let event = self.reader.next(&mut input).context("the server sent bad XML")?;
                let consumed = self.inbox.len() - input.len();
                self.inbox.drain(..consumed);
                if let Some(event) = event {
                    return Ok(event.into());
                }
                self.inbox.reserve(16 * 1024);
                if !matches!(self.socket.read_buf(&mut self.inbox).await, Ok(1..)) {
                    return Ok(Event::Eof);
                }
            }
        })
        .await
    }

    /// Waits for the next element, which can be a stream error.
    ///
    /// # Errors
    /// Another event arrives, or none in time.
    pub async fn element(&mut self) -> Result<Element> {
        match self.event().await? {
            Event::Element(element) => Ok(element),
            other => bail!("expected an element for the peer, got {other:?}"),
        }
    }

    /// Waits for the next element.
    ///
    /// # Errors
    /// See [`PeerStream::element`]. The element is a stream error.
    pub async fn recv(&mut self) -> Result<Element> {
        let element = self.element().await?;
        ensure!(!element.is("error", ns::STREAM), "stream error for the peer: {}", condition_of(&element));
        Ok(element)
    }

    /// Waits for the next element that matches `wanted`, and drops all others before it.
    ///
    /// # Errors
    /// See [`PeerStream::recv`].
    pub async fn recv_until(&mut self, wanted: impl Fn(&Element) -> bool) -> Result<Element> {
        loop {
            let element = self.recv().await?;
            if wanted(&element) {
                return Ok(element);
            }
        }
    }

    /// Like [`PeerStream::recv_until`], but answers pings to the peer's domain on `back`, a stream that the peer has
    /// opened. Without XEP-0198, these answers confirm the stanzas before them.
    ///
    /// # Errors
    /// See [`PeerStream::recv`].
    pub async fn recv_confirming(
        &mut self,
        back: &mut PeerStream,
        wanted: impl Fn(&Element) -> bool,
    ) -> Result<Element> {
        loop {
            let element = self.recv().await?;
            if element.has_child("ping", ns::PING) && element.attr("to") == Some(self.local.as_str()) {
                let [id, from, to] = ["id", "from", "to"].map(|name| element.attr(name).unwrap_or_default());
                back.send(&format!("<iq type='result' id='{id}' from='{to}' to='{from}'/>")).await?;
            }
            if wanted(&element) {
                return Ok(element);
            }
        }
    }

    /// Waits for a stream error and returns the name of its condition.
    ///
    /// # Errors
    /// The stream ends without an error, or does not end in time.
    pub async fn expect_stream_error(&mut self) -> Result<String> {
        loop {
            let element = self.element().await?;
            if element.is("error", ns::STREAM) {
                return Ok(condition_of(&element));
            }
        }
    }
}
