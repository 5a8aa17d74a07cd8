//! Verifies the certificate of a server of this installation, which commands reach by an address and not by a name in it.
//! All certificate verifiers share its checks of signatures.

use std::sync::Arc;

use data_encoding::HEXLOWER;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{WantsClientCert, verify_server_cert_signed_by_trust_anchor};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, ConfigBuilder, Error, RootCertStore};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

pub use althing_storage::x509::{
    algorithms, signature_checks, verify_tls12_signature, verify_tls13_signature,
};

/// The certificates that a client accepts. The server also has to prove that it has the key.
#[derive(Debug)]
pub enum Trust {
    /// Each valid certificate of these CAs, for any name.
    Authorities(Arc<RootCertStore>),
    /// Only this certificate, which is `tls.certificate`.
    Configured(CertificateDer<'static>),
    /// Only the certificate with this [`fingerprint`], which a node has reported.
    Reported(String),
    /// Each certificate, so that `althing check` can say what is wrong with it. Such a connection must carry no secret.
    Anyone,
}

/// Verifies that one of `roots` has issued `leaf` for a server, and that the chain is valid at `now`. Names are not compared.
///
/// # Errors
/// The reason why a client would refuse the certificate.
pub fn verify_chain(
    roots: &RootCertStore,
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<(), Error> {
    let leaf = ParsedCertificate::try_from(leaf)?;
    verify_server_cert_signed_by_trust_anchor(&leaf, roots, intermediates, now, algorithms().all)
}

/// The SHA-256 hash of a certificate in hexadecimal digits.
pub fn fingerprint(certificate: &[u8]) -> String {
    HEXLOWER.encode(ring::digest::digest(&ring::digest::SHA256, certificate).as_ref())
}

impl Trust {
    /// Begins the configuration of a client that accepts these certificates.
    ///
    /// # Errors
    /// The TLS library refuses its own defaults.
    pub fn into_client(self) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, Error> {
        let provider = althing_storage::x509::crypto_provider();
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        Ok(builder.dangerous().with_custom_certificate_verifier(Arc::new(self)))
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self {
            Trust::Authorities(roots) => verify_chain(roots, leaf, intermediates, now)?,
            Trust::Anyone => {}
            Trust::Configured(expected) if expected.as_ref() == leaf.as_ref() => {}
            Trust::Reported(expected) if *expected == fingerprint(leaf) => {}
            Trust::Reported(_) => {
                return Err(Error::General(
                    "the server's certificate is not the one that the node has".to_owned(),
                ));
            }
            Trust::Configured(_) => {
                return Err(Error::General(
                    "the server's certificate is not the one in tls.certificate".to_owned(),
                ));
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    signature_checks!();
}
