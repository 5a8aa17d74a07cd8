//! Mutual TLS between nodes. Both sides prove their names by certificates of the cluster's own CA.
//!
//! Certificates are verified during the handshake, so a replacement applies only to new connections.

use std::io;
use std::os::fd::AsFd as _;
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::client::Resumption;
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

use althing_x509::Groups;

/// The stream of a dialed connection.
pub(crate) type Stream = client::TlsStream<TcpStream>;

/// A connection that another node has opened.
pub(crate) type AcceptedStream = server::TlsStream<TcpStream>;

/// The ALPN protocol, which distinguishes links from all other services of the node.
const ALPN: &[u8] = b"althing-link";

/// Why links cannot be set up with the given certificates.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LinkTlsError {
    /// An input is not PEM, or does not contain the expected items.
    #[error("{what}: {why}")]
    Pem {
        /// The name of the input.
        what: &'static str,
        /// The error as text.
        why: String,
    },
    /// rustls refuses the certificates: the key belongs to another certificate, or is not supported.
    #[error("{0}")]
    Setup(String),
}

/// The TLS 1.3 configuration of both sides of links. Clones share it.
#[derive(Clone)]
pub struct LinkTls(Arc<RwLock<Sides>>);

#[derive(Clone)]
struct Sides {
    connector: TlsConnector,
    acceptor: TlsAcceptor,
}

impl LinkTls {
    /// Creates the configuration from PEM data: the certificates of the cluster's CA, the node's certificate with any
    /// intermediate certificates, and the node's private key. The node's certificate must contain its name as a DNS
    /// name, and be valid for servers and for clients.
    ///
    /// # Errors
    /// [`LinkTlsError`].
    pub fn from_pem(ca: &[u8], certificate: &[u8], key: &[u8]) -> Result<Self, LinkTlsError> {
        let mut roots = RootCertStore::empty();
        for root in certificates("CA", ca)? {
            roots.add(root).map_err(setup)?;
        }
        let chain = certificates("certificate", certificate)?;
        let key = PrivateKeyDer::from_pem_slice(key)
            .map_err(|error| LinkTlsError::Pem { what: "key", why: error.to_string() })?;
        // Every release has X25519, so no node needs P-384.
        let provider = Groups::Usual.provider();
        let roots = Arc::new(roots);
        let versions = &[&rustls::version::TLS13];

        let mut client = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(versions)
            .map_err(setup)?
            .with_root_certificates(roots.clone())
            .with_client_auth_cert(chain.clone(), key.clone_key())
            .map_err(setup)?;
        client.alpn_protocols = vec![ALPN.to_vec()];
        // Links last long, so session tickets would cost memory without a benefit.
        client.resumption = Resumption::disabled();

        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider.clone())
            .build()
            .map_err(|error| LinkTlsError::Setup(error.to_string()))?;
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(versions)
            .map_err(setup)?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain, key)
            .map_err(setup)?;
        server.alpn_protocols = vec![ALPN.to_vec()];
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;

        let sides = Sides { connector: Arc::new(client).into(), acceptor: Arc::new(server).into() };
        Ok(LinkTls(Arc::new(RwLock::new(sides))))
    }

    /// Uses the certificates of `other` for new connections. Open connections stay.
    pub fn replace(&self, other: &LinkTls) {
        let sides = other.0.read().clone();
        *self.0.write() = sides;
    }

    /// Completes the handshake with a node whose certificate must contain `name`.
    pub(crate) async fn connect(&self, name: ServerName<'static>, stream: TcpStream) -> io::Result<Stream> {
        let connector = self.0.read().connector.clone();
        connector.connect(name, stream).await
    }

    /// Completes the handshake with a node that has connected. Also returns its certificates.
    pub(crate) async fn accept(
        &self,
        stream: TcpStream,
    ) -> io::Result<(AcceptedStream, Option<Vec<CertificateDer<'static>>>)> {
        let acceptor = self.0.read().acceptor.clone();
        let stream = acceptor.accept(stream).await?;
        let chain = stream.get_ref().1.peer_certificates().map(<[_]>::to_vec);
        Ok((stream, chain))
    }
}

impl std::fmt::Debug for LinkTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LinkTls").finish_non_exhaustive()
    }
}

/// The address at which the peer has answered.
pub(crate) fn peer_address(stream: &Stream) -> io::Result<std::net::SocketAddr> {
    stream.get_ref().0.peer_addr()
}

/// Registers the socket with the calling runtime. Otherwise each packet would first wake the runtime that has accepted it.
pub(crate) fn move_to_current_runtime(stream: &mut AcceptedStream) -> io::Result<()> {
    let (socket, _) = stream.get_mut();
    // TLS only lends its socket, so a duplicate replaces it.
    *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
    Ok(())
}

/// Whether the first certificate of the peer contains `name` as a DNS name.
pub(crate) fn bears_name(chain: Option<&[CertificateDer<'_>]>, name: &str) -> bool {
    let Some(leaf) = chain.and_then(<[_]>::first) else { return false };
    let (Ok(parsed), Ok(name)) = (ParsedCertificate::try_from(leaf), ServerName::try_from(name)) else {
        return false;
    };
    matches!(name, ServerName::DnsName(_)) && rustls::client::verify_server_name(&parsed, &name).is_ok()
}

fn certificates(what: &'static str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, LinkTlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(LinkTlsError::Pem { what, why: "holds no certificate".to_owned() }),
        Err(error) => Err(LinkTlsError::Pem { what, why: error.to_string() }),
    }
}

fn setup(error: rustls::Error) -> LinkTlsError {
    LinkTlsError::Setup(error.to_string())
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    fn certificate(names: &[&str]) -> (String, String, CertificateDer<'static>) {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let key = KeyPair::generate().unwrap();
        let made = CertificateParams::new(names).unwrap().self_signed(&key).unwrap();
        (made.pem(), key.serialize_pem(), made.der().clone())
    }

    #[test]
    fn only_the_dns_names_of_the_first_certificate_count() {
        let chain = [certificate(&["althing-0", "127.0.0.1"]).2, certificate(&["althing-1"]).2];
        assert!(bears_name(Some(&chain), "althing-0"));
        for other in ["althing-1", "althing-00", "127.0.0.1", "", "*", "not a name"] {
            assert!(!bears_name(Some(&chain), other), "{other}");
        }
        assert!(!bears_name(None, "althing-0"));
        assert!(!bears_name(Some(&[CertificateDer::from(vec![1, 2, 3])]), "althing-0"));
    }

    #[tokio::test]
    async fn links_use_the_post_quantum_key_exchange_with_one_hello() {
        let (certificate, key, _) = certificate(&["althing-0"]);
        let tls = LinkTls::from_pem(certificate.as_bytes(), certificate.as_bytes(), key.as_bytes()).unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dialed = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();

        let name = ServerName::try_from("althing-0").unwrap();
        let (dialed, accepted) =
            tokio::join!(Box::pin(tls.connect(name, dialed)), Box::pin(tls.accept(accepted)));
        accepted.unwrap();

        let (_, connection) = dialed.unwrap().into_inner();
        let group = connection.negotiated_key_exchange_group().unwrap();
        assert_eq!(group.name(), rustls::NamedGroup::X25519MLKEM768);
        assert_eq!(connection.handshake_kind(), Some(rustls::HandshakeKind::Full));
    }

    #[test]
    fn what_is_missing_or_mixed_up_is_named() {
        let ((ca, _, _), (leaf, key, _), (_, other, _)) =
            (certificate(&["ca"]), certificate(&["a"]), certificate(&["b"]));
        let load = |ca: &str, leaf: &str, key: &str| {
            LinkTls::from_pem(ca.as_bytes(), leaf.as_bytes(), key.as_bytes()).err()
        };
        assert_eq!(load(&ca, &leaf, &key), None);
        let part = |error| match error {
            Some(LinkTlsError::Pem { what, .. }) => what,
            _ => "",
        };
        assert_eq!(part(load("", &leaf, &key)), "CA");
        assert_eq!(part(load(&ca, "x", &key)), "certificate");
        assert_eq!(part(load(&ca, &leaf, &ca)), "key");
        assert!(matches!(load(&ca, &leaf, &other), Some(LinkTlsError::Setup(_))));
    }
}
