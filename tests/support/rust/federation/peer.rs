//! Another server whose XML a test writes and reads itself.

use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::sync::Arc;

use althing_proto::ns;
use anyhow::{Context, Result, ensure};
use minidom::Element;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::{PORT_TLS, Server};
use crate::client::{Client, connect_tcp, stream_header};
use crate::deadline::within;
use crate::{random, tls};

/// A scripted server. It does nothing by itself: connections wait until the test accepts them.
pub struct Peer {
    domain: String,
    listener: TcpListener,
    client_config: ClientConfig,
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
        let provider = althing_x509::crypto_provider();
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
            client_config: client,
            acceptor: TlsAcceptor::from(Arc::new(server)),
        })
    }

    /// The domain of the peer.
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
            stream.request_tls().await?;
        }
        let tls = tls::connect(stream.take_socket(), to, self.client_config.clone()).await?;
        stream.set_socket(tls);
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
        let handshake = Box::pin(self.acceptor.accept(stream.take_socket()));
        stream.set_socket(within("the TLS handshake", async { Ok(Box::new(handshake.await?)) }).await?);
        stream.answer(features).await?;
        Ok(stream)
    }

    /// Accepts the next connection, and neither reads nor writes.
    ///
    /// # Errors
    /// Nobody calls in time.
    pub async fn accept_tcp(&self) -> Result<PeerStream> {
        let (tcp, _) = within("a call to the peer", async { Ok(self.listener.accept().await?) }).await?;
        tcp.set_nodelay(true)?;
        Ok(PeerStream::new(tcp, &self.domain, ""))
    }
}

/// A stream between the peer and a server. It is a [`Client`] that also knows the domains and the id.
pub struct PeerStream {
    client: Client,
    /// The peer's domain on this stream.
    pub local: String,
    /// The server's domain on this stream.
    pub remote: String,
    /// The current stream id, whichever side has chosen it.
    pub id: String,
    /// The last features that the server has offered; `None` if the server has called.
    pub features: Option<Element>,
}

impl Deref for PeerStream {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl DerefMut for PeerStream {
    fn deref_mut(&mut self) -> &mut Client {
        &mut self.client
    }
}

impl PeerStream {
    fn new(tcp: TcpStream, local: &str, remote: &str) -> PeerStream {
        let client = Client::new(Box::new(tcp), ns::SERVER, local);
        PeerStream {
            client,
            local: local.to_owned(),
            remote: remote.to_owned(),
            id: String::new(),
            features: None,
        }
    }

    /// Connects without TLS and sends nothing.
    ///
    /// # Errors
    /// The connection fails.
    pub async fn connect(from: &str, to: &str, address: SocketAddr) -> Result<PeerStream> {
        Ok(PeerStream::new(connect_tcp(address).await?, from, to))
    }

    /// Opens or restarts the stream as the caller, and reads the server's header and features.
    ///
    /// # Errors
    /// The server sends something else, for example a stream error.
    pub async fn open(&mut self) -> Result<()> {
        let (id, features) = self.client.restart_with(&self.header(&[])).await?;
        (self.id, self.features) = (id, Some(features));
        Ok(())
    }

    /// Reads the header of a new or restarted stream of the server, and answers with a header and these features.
    ///
    /// # Errors
    /// The server sends something else.
    pub async fn answer(&mut self, features: &str) -> Result<()> {
        let header = self.recv_header().await?;
        self.local = header.to.context("the header has no `to`")?;
        (self.remote, self.id) = (header.from.unwrap_or_default(), random::hex(8));
        let header = self.header(&[("id", &self.id)]);
        self.send(&format!("{header}<stream:features>{features}</stream:features>")).await
    }

    fn header(&self, more: &[(&str, &str)]) -> String {
        let usual = [
            ("xmlns:db", "jabber:server:dialback"),
            ("from", &*self.local),
            ("to", &*self.remote),
            ("version", "1.0"),
        ];
        stream_header(ns::SERVER, &[&usual, more].concat())
    }

    /// Like [`Client::recv_until`], but answers pings to the peer's domain on `back`, a stream that the peer has
    /// opened. Without XEP-0198, these answers confirm the stanzas before them.
    ///
    /// # Errors
    /// See [`Client::recv`].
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
}
