//! The admin port (`listen.admin`): the protocol of the admin socket over mutual TLS, for commands on other machines.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{Instrument, debug, info, info_span, warn};

use althing_base::metrics::{Handshake, NodeMetrics};
use althing_base::runtime::connections::Connections;
use althing_cluster::incidents::{Incident, Incidents};
use althing_engine::core::context::NodeContext;
use althing_net::listener;
use althing_services::certificates::AdminTls;

use super::backend::AdminBackend;
use super::socket::serve_connection;
use crate::operations::OPERATOR_NAME;

/// Maximum number of connections on all addresses, including those in the handshake.
const CONNECTIONS: usize = 32;
/// Maximum number of them from one address, so that one stranger cannot occupy all.
const CONNECTIONS_PER_ADDRESS: usize = 8;
/// Time in which a client has to prove that it has a certificate.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay after a failed accept. If the file descriptors have run out, retrying at once does not help.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The open listeners. Dropping this closes them and their connections.
pub struct AdminPort {
    _accepting: JoinSet<()>,
}

/// The state that the connections of all listeners share.
struct Service {
    tls: AdminTls,
    backend: Arc<dyn AdminBackend>,
    metrics: NodeMetrics,
    connections: Arc<Connections>,
}

impl AdminPort {
    /// Listens on `addresses`.
    ///
    /// # Errors
    /// An address cannot be used.
    pub fn open(
        addresses: &[SocketAddr],
        tls: AdminTls,
        backend: Arc<dyn AdminBackend>,
        node: &NodeContext,
    ) -> anyhow::Result<Self> {
        let metrics = node.metrics.clone();
        let supervisor = node.links.supervisor();
        let service = Arc::new(Service { tls, backend, metrics, connections: Arc::default() });
        let mut accepting = JoinSet::new();
        for address in addresses {
            let listener = listener::bind(*address, addresses)
                .with_context(|| format!("listen.admin: cannot listen on {address}"))?;
            let task = accept(listener, Arc::clone(&service), node.incidents().clone());
            accepting.spawn(supervisor.critical("admin_port", task));
        }
        Ok(AdminPort { _accepting: accepting })
    }
}

async fn accept(listener: TcpListener, service: Arc<Service>, incidents: Incidents) {
    // When this task ends, the set is dropped, which closes the connections.
    let mut open = JoinSet::new();
    loop {
        while open.try_join_next().is_some() {}
        let accepted = listener.accept().await;
        incidents.update(Incident::Listener, "admin", accepted.as_ref().err());
        let (tcp, peer) = match accepted {
            Ok((tcp, peer)) => (tcp, peer.ip().to_canonical()),
            Err(error) => {
                warn!(%error, "cannot accept connections on the admin port; retrying");
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };

        match service.connections.admit(peer, CONNECTIONS, CONNECTIONS_PER_ADDRESS) {
            Ok(admitted) => {
                let service = Arc::clone(&service);
                open.spawn(async move {
                    let _admitted = admitted;
                    if let Err(error) = service.serve(tcp, peer).await {
                        debug!(%peer, %error, "a connection to the admin port ended");
                    }
                });
            }
            Err(rejection) => service.metrics.connection_rejected(rejection),
        }
    }
}

impl Service {
    async fn serve(&self, tcp: TcpStream, peer: IpAddr) -> std::io::Result<()> {
        tcp.set_nodelay(true)?;
        let handshake = timeout(HANDSHAKE_TIMEOUT, self.tls.acceptor().accept(tcp)).await;
        let stream = handshake
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .inspect_err(|_| self.metrics.handshake(Handshake::Failed, 0.0))?;
        info!(%peer, "operator connected to the admin port");
        let serving = serve_connection(stream, &*self.backend).instrument(info_span!("request", by = %peer));
        OPERATOR_NAME.scope(peer.to_string(), serving).await
    }
}
