//! Mutual TLS for `listen.admin`. A node and a command both prove that they have a certificate of the cluster's CA.

use std::sync::Arc;

use anyhow::{Context, bail};
use arc_swap::ArcSwap;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use althing_base::config::Cluster;
use althing_base::tls::certificate::read;
use althing_base::tls::trust::Trust;
use althing_proto::time::Timestamp;

use super::issuer::{self, PemPair};

/// The ALPN protocol. It differs from that of links, so a connection to the wrong port fails in the handshake.
const ALPN: &[u8] = b"althing-admin";

/// The TLS configuration of a node's admin port. Clones share it.
#[derive(Clone)]
pub struct AdminTls(Arc<ArcSwap<ServerConfig>>);

impl AdminTls {
    /// `ca` is the content of `cluster.ca`, and `pair` the certificate of the node.
    pub(super) fn new(ca: &[u8], pair: &PemPair) -> anyhow::Result<Self> {
        // Every release has X25519, so no command needs P-384.
        let provider = althing_storage::x509::Groups::Usual.provider();
        let verifier =
            WebPkiClientVerifier::builder_with_provider(roots(ca)?, Arc::clone(&provider)).build()?;
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain(pair), key(pair)?)?;
        config.alpn_protocols = vec![ALPN.to_vec()];
        // A resumed session would skip the check of the client's certificate.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(AdminTls(Arc::new(ArcSwap::from_pointee(config))))
    }

    /// Uses the certificates of `other` for new connections.
    pub(crate) fn replace(&self, other: &AdminTls) {
        self.0.store(other.0.load_full());
    }

    /// The acceptor for the next connection.
    pub fn acceptor(&self) -> TlsAcceptor {
        self.0.load_full().into()
    }
}

/// The connector of a command. With `cluster.ca_key`, it has a new certificate that exists only in memory.
///
/// # Errors
/// A file of `[cluster]` is not set, missing or invalid.
pub fn admin_connector(cluster: &Cluster, now: Timestamp) -> anyhow::Result<TlsConnector> {
    let ca = cluster.ca.as_ref().context("--server needs cluster.ca: use the configuration of the nodes")?;
    let ca = read(ca).context("cluster.ca")?;
    let pair = match (&cluster.ca_key, &cluster.certificate, &cluster.key) {
        (Some(ca_key), _, _) => issuer::issue_for_command(&ca, ca_key, now)?,
        (None, Some(certificate), Some(key)) => PemPair::read(certificate, key).context("[cluster]")?,
        _ => bail!("--server needs cluster.ca_key, or cluster.certificate and cluster.key"),
    };
    let builder = Trust::Authorities(roots(&ca)?).into_client()?;
    let mut config = builder.with_client_auth_cert(chain(&pair), key(&pair)?)?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    Ok(Arc::new(config).into())
}

fn roots(ca: &[u8]) -> anyhow::Result<Arc<RootCertStore>> {
    let mut roots = RootCertStore::empty();
    for root in CertificateDer::pem_slice_iter(ca) {
        roots.add(root.context("cluster.ca")?).context("cluster.ca")?;
    }
    Ok(Arc::new(roots))
}

fn chain(pair: &PemPair) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(&pair.certificate).flatten().collect()
}

fn key(pair: &PemPair) -> anyhow::Result<PrivateKeyDer<'static>> {
    // The text of the error could quote a line of the key.
    PrivateKeyDer::from_pem_slice(&pair.key).ok().context("cluster.key has no private key")
}
