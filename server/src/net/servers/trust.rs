//! TLS between servers, and the names that their certificates prove (RFC 6120 §13.7, RFC 6125).

use std::io;

use rustls_pki_types::CertificateDer;
use tokio::net::TcpStream;
use tokio_rustls::{client, server};

use althing_proto::jid::DomainRef;
use althing_proto::stream::server::Pair;

use crate::core::context::NodeContext;

/// The certificates that a peer has presented. It has proven that it has the key, but the chain is not checked yet.
#[derive(Debug, Clone, Default)]
pub struct PeerChain(pub Vec<CertificateDer<'static>>);

impl PeerChain {
    /// Checks that a trusted authority has issued the certificate for `domain`, for servers or for clients.
    ///
    /// # Errors
    /// The reason, for an operator.
    pub fn verify(&self, node: &NodeContext, domain: &DomainRef) -> Result<(), String> {
        // SKELETON(dial)
        let _ = (node, domain);
        Err(String::new())
    }
}

/// Makes the handshake as the client: names `pair.remote()` and presents the certificate of `pair.local()`. The caller sets the
/// deadline, and verifies the chain.
///
/// # Errors
/// The handshake has failed.
pub async fn connect(
    node: &NodeContext,
    tcp: TcpStream,
    pair: &Pair,
    is_direct_tls: bool,
) -> io::Result<(client::TlsStream<TcpStream>, PeerChain)> {
    // SKELETON(dial)
    let _ = (node, tcp, pair, is_direct_tls);
    Err(io::ErrorKind::Unsupported.into())
}

/// Makes the handshake as the server, and asks for a certificate. Without SNI, it presents the certificate of `named`, the
/// domain in the stream header. The caller sets the deadline, and verifies the chain.
///
/// # Errors
/// The handshake has failed.
pub async fn accept(
    node: &NodeContext,
    tcp: TcpStream,
    named: Option<&DomainRef>,
) -> io::Result<(server::TlsStream<TcpStream>, PeerChain)> {
    // SKELETON(dial)
    let _ = (node, tcp, named);
    Err(io::ErrorKind::Unsupported.into())
}
