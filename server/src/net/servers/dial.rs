//! Finds the addresses of another server and connects to them (RFC 6120 §3.2, XEP-0368).

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::TcpStream;

use althing_proto::jid::DomainRef;

use crate::core::context::NodeContext;
use crate::routing::servers::link::{ConnectFailure, FailureKind};

/// A TCP connection to another server.
#[derive(Debug)]
pub struct Dialed {
    /// The socket.
    pub tcp: TcpStream,
    /// Its peer.
    pub address: SocketAddr,
    /// Whether TLS begins at once (XEP-0368), and not by STARTTLS.
    pub is_direct_tls: bool,
}

/// The permitted targets of a domain that were not tried yet.
#[derive(Debug)]
pub struct Targets {}

impl Targets {
    /// Looks up the targets of `domain`, in `federation.hosts` or in DNS.
    ///
    /// # Errors
    /// The domain is not permitted or has no service, or DNS has failed.
    pub async fn find(node: &Arc<NodeContext>, domain: &DomainRef) -> Result<Targets, ConnectFailure> {
        // SKELETON(dial)
        let _ = (node, domain);
        Err(ConnectFailure { kind: FailureKind::NoService, text: String::new() })
    }

    /// Connects to the next target, in bounded time. `None` if all were tried. The caller also continues after TLS has failed.
    pub async fn connect_next(&mut self) -> Option<Result<Dialed, ConnectFailure>> {
        // SKELETON(dial)
        None
    }
}
