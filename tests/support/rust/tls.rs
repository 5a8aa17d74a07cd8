//! The certificate authority of the tests, and the TLS connections of the test client. These check the node's certificate and
//! export the data for channel binding.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use ring::digest;
use rustls::client::ClientConfig;
use rustls::{ClientConnection, ProtocolVersion, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::client::Transport;
use crate::deadline::within;

/// A certificate authority.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl Authority {
    /// Creates an authority with a new key.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub fn new() -> Result<Authority> {
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate()?);
        params.distinguished_name.push(DnType::CommonName, "Test authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        Ok(Authority { pem: params.self_signed(&key)?.pem(), issuer: Issuer::new(params, key) })
    }

    /// The certificate of the authority.
    pub fn pem(&self) -> &str {
        &self.pem
    }
}

/// Writes `server.pem`, `server.key`, and `ca.pem` for clients. The certificate is for `domains` and their subdomains
/// `conference.`, `pubsub.`, `upload.`, `gateway.` and `push.`. Without an authority it is self-signed. Like those of public
/// authorities, it is for server authentication only.
///
/// # Errors
/// A file cannot be written.
pub fn write_certificate(directory: &Path, domains: &[&str], authority: Option<&Authority>) -> Result<()> {
    let labels = ["", "conference.", "pubsub.", "upload.", "gateway.", "push."];
    let names = domains.iter().flat_map(|domain| labels.map(|label| format!("{label}{domain}")));
    let (mut params, key) = (CertificateParams::new(Vec::from_iter(names))?, KeyPair::generate()?);
    params.distinguished_name.push(DnType::CommonName, *domains.first().context("no domain")?);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let certificate = match authority {
        Some(authority) => params.signed_by(&key, &authority.issuer)?.pem(),
        None => params.self_signed(&key)?.pem(),
    };
    std::fs::create_dir_all(directory)?;
    std::fs::write(directory.join("server.pem"), &certificate)?;
    std::fs::write(directory.join("server.key"), key.serialize_pem())?;
    Ok(std::fs::write(directory.join("ca.pem"), authority.map_or(&*certificate, Authority::pem))?)
}

/// The TLS versions that the client offers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Versions {
    /// All versions. The node then selects TLS 1.3.
    #[default]
    Any,
    /// Only TLS 1.2, like old clients. `tls-exporter` is not available there (RFC 9266 §4.2).
    Only12,
}

/// Performs a TLS handshake with `domain`. With `direct`, the client announces `xmpp-client` by ALPN (XEP-0368 §3).
///
/// # Errors
/// The authority cannot be read, or the handshake fails, for example because the certificate has another name.
pub async fn handshake<T: Transport>(
    tcp: T,
    domain: &str,
    authority: &Path,
    versions: Versions,
    direct: bool,
) -> Result<Box<TlsStream<T>>> {
    let mut config = client_config(authority, versions)?;
    if direct {
        config.alpn_protocols = vec![b"xmpp-client".to_vec()];
    }
    let stream = connect(tcp, domain, config).await?;
    if direct {
        ensure!(
            stream.get_ref().1.alpn_protocol().is_none_or(|chosen| chosen == b"xmpp-client"),
            "the server chose another ALPN protocol"
        );
    }
    Ok(stream)
}

/// Performs a TLS handshake with `domain` for HTTP/2 (RFC 9113 §3.2).
///
/// # Errors
/// See [`handshake`]. The server may also refuse HTTP/2.
pub async fn handshake_http2(
    tcp: TcpStream,
    domain: &str,
    authority: &Path,
) -> Result<Box<TlsStream<TcpStream>>> {
    let mut config = client_config(authority, Versions::Any)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    connect(tcp, domain, config).await
}

pub(crate) async fn connect<T: Transport>(
    tcp: T,
    domain: &str,
    config: ClientConfig,
) -> Result<Box<TlsStream<T>>> {
    let name = ServerName::try_from(domain.to_owned()).context("the domain is no DNS name")?;
    let handshake = Box::pin(TlsConnector::from(Arc::new(config)).connect(name, tcp));
    within("the TLS handshake", async { Ok(Box::new(handshake.await.context("TLS handshake")?)) }).await
}

fn client_config(authority: &Path, versions: Versions) -> Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    let place = || format!("the authority {}", authority.display());
    for certificate in CertificateDer::pem_file_iter(authority).with_context(place)? {
        roots.add(certificate.with_context(place)?).with_context(place)?;
    }
    let provider = althing_x509::crypto_provider();
    let builder = ClientConfig::builder_with_provider(provider);
    let builder = match versions {
        Versions::Any => builder.with_safe_default_protocol_versions()?,
        Versions::Only12 => builder.with_protocol_versions(&[&rustls::version::TLS12])?,
    };
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

/// The data for `tls-exporter` (RFC 9266): 32 bytes with the label `EXPORTER-Channel-Binding` and an empty context.
///
/// # Errors
/// The connection uses TLS 1.2, where this requires the extended master secret.
pub fn exporter(connection: &ClientConnection) -> Result<Vec<u8>> {
    ensure!(connection.protocol_version() == Some(ProtocolVersion::TLSv1_3), "tls-exporter needs TLS 1.3");
    Ok(connection.export_keying_material([0_u8; 32], b"EXPORTER-Channel-Binding", None)?.to_vec())
}

/// The data for `tls-server-end-point` (RFC 5929 §4.1): the hash of the server's certificate, with the hash function of
/// its signature. MD5 and SHA-1 are replaced with SHA-256.
///
/// # Errors
/// There is no certificate, or its signature has no single hash function.
pub fn server_end_point(connection: &ClientConnection) -> Result<Vec<u8>> {
    let leaf = connection.peer_certificates().and_then(|chain| chain.first()).context("no certificate")?;
    let (_, parsed) = x509_parser::parse_x509_certificate(leaf).context("the server's certificate")?;
    let algorithm = match parsed.signature_algorithm.algorithm.to_id_string().as_str() {
        // MD5, SHA-1 and SHA-256 with RSA; SHA-1 and SHA-256 with ECDSA.
        "1.2.840.113549.1.1.4"
        | "1.2.840.113549.1.1.5"
        | "1.2.840.113549.1.1.11"
        | "1.2.840.10045.4.1"
        | "1.2.840.10045.4.3.2" => &digest::SHA256,
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" => &digest::SHA384,
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" => &digest::SHA512,
        other => bail!("no hash is known for the signature algorithm {other}"),
    };
    Ok(digest::digest(algorithm, leaf).as_ref().to_vec())
}
