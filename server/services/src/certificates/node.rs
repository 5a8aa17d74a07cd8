//! The certificate of a node for connections to other nodes, and a check whether they will accept it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::server::WebPkiClientVerifier;
use rustls::{CertificateError, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use althing_base::config::Config;
use althing_base::tls::certificate::{FilesHash, parse, read, validity};
use althing_cluster::link::LinkTls;
use althing_proto::time::Timestamp;

use super::AdminTls;
use super::issuer::{self, PemPair};

/// The certificate of a node of a cluster.
#[derive(Clone)]
pub struct NodeCertificate {
    /// The TLS configuration for the links.
    pub tls: LinkTls,
    /// The TLS configuration for `listen.admin`.
    pub admin: AdminTls,
    /// When the certificate, or one between it and the CA, expires.
    pub until: Timestamp,
    /// When the certificate that expires first became valid.
    pub(crate) from: Timestamp,
    /// The reason why other nodes would refuse the certificate now.
    pub refused: Option<String>,
    /// The files, as they were just before they were read.
    pub(crate) files: FilesHash,
    /// When this node has issued the certificate; `None` for one from a file.
    issued: Option<Timestamp>,
}

impl NodeCertificate {
    /// Reads the files in `[cluster]`. With `cluster.ca_key`, it issues a new certificate.
    ///
    /// # Errors
    /// A file is missing or invalid. The text contains the configuration key.
    pub fn load(config: &Config, now: Timestamp) -> anyhow::Result<Self> {
        let cluster = &config.cluster;
        let name = &config.node.name;
        let files = NodeCertificate::hash_files(config);
        let ca = read(cluster.ca.as_ref().context("cluster.ca is not set")?).context("cluster.ca")?;
        let pair = match &cluster.ca_key {
            Some(ca_key) => issuer::issue(&ca, ca_key, name, now)?,
            None => {
                let certificate = cluster.certificate.as_ref().context("cluster.certificate is not set")?;
                let key = cluster.key.as_ref().context("cluster.key is not set")?;
                PemPair::read(certificate, key).context("[cluster]")?
            }
        };

        let tls = LinkTls::from_pem(&ca, &pair.certificate, &pair.key).context("[cluster]")?;
        let admin = AdminTls::new(&ca, &pair).context("[cluster]")?;
        let chain: Vec<_> = CertificateDer::pem_slice_iter(&pair.certificate).flatten().collect();
        let periods = chain.iter().filter_map(|der| Some(validity(&parse(der).ok()?)));
        let epoch = Timestamp::from_millis(0);
        let (from, until) = periods.min_by_key(|(_, until)| *until).unwrap_or((epoch, epoch));

        let mut refused = refusal(&ca, &chain, name, now)?;
        let issued = cluster.ca_key.is_some().then_some(now);
        if issued.is_some() && refused.is_some() {
            refused = Some(format!(
                "the CA of cluster.ca_key cannot issue a valid certificate for \"{name}\", perhaps because of its name \
                 constraints: make a CA with `althing cert cluster`"
            ));
        }
        Ok(NodeCertificate { tls, admin, until, from, refused, files, issued })
    }

    /// The present hash of the files that [`NodeCertificate::load`] reads. Blocks.
    pub(crate) fn hash_files(config: &Config) -> FilesHash {
        let cluster = &config.cluster;
        FilesHash::of(&[&cluster.ca, &cluster.ca_key, &cluster.certificate, &cluster.key])
    }

    /// Whether this node has issued the certificate, and should issue the next one.
    pub(crate) fn is_due(&self, now: Timestamp) -> bool {
        self.issued.is_some_and(|issued| issuer::is_due(issued, now))
    }
}

/// Verifies the certificate in the same way as other nodes do.
fn refusal(
    ca: &[u8],
    chain: &[CertificateDer<'static>],
    name: &str,
    now: Timestamp,
) -> anyhow::Result<Option<String>> {
    let Some((leaf, others)) = chain.split_first() else { return Ok(None) };

    let mut roots = RootCertStore::empty();
    for root in CertificateDer::pem_slice_iter(ca) {
        roots.add(root.context("cluster.ca")?).context("cluster.ca")?;
    }
    let roots = Arc::new(roots);
    let provider = althing_storage::x509::crypto_provider();
    let now = UnixTime::since_unix_epoch(Duration::from_millis(now.as_millis()));
    let host = ServerName::try_from(name).with_context(|| format!("node.name: \"{name}\""))?;
    let server =
        WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider)).build()?;
    let client = WebPkiClientVerifier::builder_with_provider(roots, provider).build()?;
    let verified = server
        .verify_server_cert(leaf, others, &host, &[], now)
        .and_then(|_| client.verify_client_cert(leaf, others, now));
    let Err(error) = verified else { return Ok(None) };

    Ok(Some(match error {
        // `BadSignature`: the CA has the name of the CA that signed the certificate, but another key.
        rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => "cluster.certificate is not signed by the CA in cluster.ca: all nodes need the same CA, and \
             certificates issued by it; `althing cert cluster` creates them"
            .to_owned(),
        rustls::Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        ) => format!(
            "cluster.certificate does not contain node.name, \"{name}\", as a DNS name; `althing cert \
             cluster` creates one"
        ),
        rustls::Error::InvalidCertificate(
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. },
        ) => {
            let leaf = parse(leaf)?;
            let (from, until) = validity(&leaf);
            format!(
                "cluster.certificate is only valid from {} to {}: `althing cert cluster` creates a new one",
                from.to_xep0082(),
                until.to_xep0082()
            )
        }
        other => format!("cluster.certificate: {other}"),
    }))
}
