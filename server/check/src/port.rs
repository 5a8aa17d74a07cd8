//! Connects to a port as a client, a server or a browser does, to see what answers there.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use rustls_pki_types::CertificateDer;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use althing_base::config::Listen;
use althing_base::tls::trust::Trust;
use althing_proto::ns;

use super::checklist::Checklist;
use super::client::{Client, NoConnection, Target};
use super::finding::Verdict;
use super::setup::{Listeners, Setup};

/// Timeout for a connection with its handshakes.
const TIMEOUT: Duration = Duration::from_secs(8);
/// Timeout for the end of a stream.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The users of a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Client,
    Server,
    Web,
}

impl Protocol {
    pub(super) fn listeners(self, setup: &Setup) -> &Listeners {
        match self {
            Protocol::Client => &setup.clients,
            Protocol::Server => &setup.servers,
            Protocol::Web => &setup.web,
        }
    }

    /// XEP-0368 §3. A multiplexer on port 443 chooses the server by it.
    fn alpn(self) -> &'static str {
        match self {
            Protocol::Client => "xmpp-client",
            Protocol::Server => "xmpp-server",
            Protocol::Web => "http/1.1",
        }
    }
}

/// An address, and how it is spoken to.
#[derive(Debug, Clone, Copy)]
pub(super) struct Port {
    pub(super) address: SocketAddr,
    pub(super) protocol: Protocol,
    pub(super) is_direct_tls: bool,
}

impl Port {
    /// The listeners of the node that can have TLS, at the addresses by which this machine reaches them.
    pub(super) fn of_node(checklist: &Checklist, protocol: Protocol) -> Vec<Port> {
        let port = |bound, is_direct_tls| Port {
            address: reachable(bound, checklist.host),
            protocol,
            is_direct_tls,
        };
        let listeners = protocol.listeners(&checklist.setup);

        let mut ports = Vec::new();
        // HTTP has no STARTTLS.
        if protocol != Protocol::Web {
            ports.extend(listeners.plain.iter().map(|bound| port(bound, false)));
        }
        ports.extend(listeners.direct_tls.iter().map(|bound| port(bound, true)));
        ports
    }

    pub(super) fn method(self) -> &'static str {
        if self.is_direct_tls { "direct TLS" } else { "STARTTLS" }
    }

    /// Connects for the domain `name`, with TLS unless `trust` is `None`.
    pub(super) async fn connect(
        self,
        setup: &Setup,
        name: &str,
        trust: Option<Trust>,
    ) -> anyhow::Result<Client> {
        let mut tls = None;
        if let Some(trust) = trust {
            let mut config = trust.into_client()?.with_no_client_auth();
            config
                .alpn_protocols
                .extend(self.is_direct_tls.then(|| self.protocol.alpn().as_bytes().to_vec()));
            tls = Some(tokio_rustls::TlsConnector::from(Arc::new(config)));
        }
        let target = Target {
            address: self.address.to_string(),
            domain: name.to_owned(),
            content: if self.protocol == Protocol::Server { ns::SERVER } else { ns::CLIENT },
            tls,
            is_direct_tls: self.is_direct_tls,
        };
        let listen = Listen { proxy_protocol: setup.proxy_protocol.clone(), ..Listen::default() };
        timeout(TIMEOUT, Client::connect(&target, &listen)).await?
    }

    /// Tests whether the port serves the domain `name`. Returns its certificates, which are not verified.
    pub(super) async fn probe(
        self,
        setup: &Setup,
        name: &str,
    ) -> anyhow::Result<Vec<CertificateDer<'static>>> {
        let has_certificate = setup.domains.iter().any(|domain| domain.sha256.is_some());
        let mut client = self.connect(setup, name, has_certificate.then_some(Trust::Anyone)).await?;
        let chain = client.certificates().to_vec();
        if self.protocol != Protocol::Web {
            timeout(TIMEOUT, client.open_stream()).await??;
            // The result does not depend on the end of the stream.
            let _closed = timeout(CLOSE_TIMEOUT, client.close()).await;
        }
        Ok(chain)
    }
}

/// PURE: the address of a listener, on `host` or on this machine.
pub(super) fn reachable(bound: &SocketAddr, host: Option<IpAddr>) -> SocketAddr {
    let local = if bound.ip().is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { bound.ip() };
    SocketAddr::new(host.unwrap_or(local), bound.port())
}

/// Whether `error` is a wrong answer, or one that other machines may not get.
pub(super) fn verdict_of(error: &anyhow::Error) -> Verdict {
    let is_silence = error.is::<Elapsed>() || error.is::<NoConnection>();
    let is_unconfirmed = is_silence || error.downcast_ref::<io::Error>().is_some_and(is_unknown_authority);
    if is_unconfirmed { Verdict::Unconfirmed } else { Verdict::Failed }
}

/// Whether a handshake has failed since this machine does not know the issuer. The clients may trust it.
pub(super) fn is_unknown_authority(error: &io::Error) -> bool {
    althing_storage::x509::is_untrusted(error)
}

/// The text of `error`, with its causes.
pub(super) fn reason(error: &anyhow::Error) -> String {
    if error.is::<Elapsed>() { "timed out".to_owned() } else { format!("{error:#}") }
}
