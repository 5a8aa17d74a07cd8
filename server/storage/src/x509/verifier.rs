//! Whether the certificate of a server is from a trusted authority, and for its host.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WantsClientCert, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme, SupportedProtocolVersion,
};

use super::private::PrivateCertificate;
use super::signature::{self, algorithms};

/// The certificates that are trusted.
#[derive(Debug)]
pub struct Authorities {
    roots: RootCertStore,
    /// Those that the operator has named. Only they vouch for a [`PrivateCertificate`]: public authorities issue none.
    named: Vec<CertificateDer<'static>>,
}

impl Authorities {
    /// Trusts nobody.
    #[must_use]
    pub fn none() -> Self {
        Authorities { roots: RootCertStore::empty(), named: Vec::new() }
    }

    /// Reads the authorities of the system. Blocks.
    #[must_use]
    pub fn of_system() -> Self {
        let mut authorities = Self::none();
        authorities.roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        authorities
    }

    /// Also trusts an authority that the operator has named, or the certificate of the server itself.
    ///
    /// # Errors
    /// It is no certificate.
    pub fn add(&mut self, certificate: CertificateDer<'static>) -> Result<(), Error> {
        self.roots.add(certificate.clone())?;
        self.named.push(certificate);
        Ok(())
    }

    /// All of them, for the checks that browsers make.
    #[must_use]
    pub fn roots(&self) -> &RootCertStore {
        &self.roots
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: Option<&ServerName<'_>>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let strict = ParsedCertificate::try_from(leaf).and_then(|leaf| {
            verify_server_cert_signed_by_trust_anchor(
                &leaf,
                &self.roots,
                intermediates,
                now,
                algorithms().all,
            )?;
            host.map_or(Ok(()), |host| verify_server_name(&leaf, host))
        });
        let Err(refusal) = strict else { return Ok(()) };
        let Some(private) = PrivateCertificate::of(leaf, &self.named) else { return Err(refusal) };
        match (private.verify_issuer(intermediates, now), refusal) {
            (Ok(()), _) => host.map_or(Ok(()), |host| private.verify_host(host)),
            // rustls has accepted the chain, and found no name.
            (Err(_), Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. })) => {
                Err(Error::General(
                    "the certificate names its host only in the common name (CN), and needs a subjectAltName"
                        .to_owned(),
                ))
            }
            (Err(error), _) => Err(error),
        }
    }
}

/// Checks the certificate of a server. In each case, the server has to prove that it has the key.
#[derive(Debug)]
pub struct Verifier {
    authorities: Option<Arc<Authorities>>,
    checks_host: bool,
    was_asked: AtomicBool,
}

impl Verifier {
    /// Accepts the certificates of `authorities`; without them, each certificate. With `checks_host` and authorities,
    /// the certificate also has to be for the host.
    #[must_use]
    pub fn new(authorities: Option<Arc<Authorities>>, checks_host: bool) -> Arc<Self> {
        Arc::new(Verifier { authorities, checks_host, was_asked: AtomicBool::new(false) })
    }

    /// Begins the configuration of a client with this verifier.
    ///
    /// # Errors
    /// The TLS library supports none of `versions`.
    pub fn client(
        self: &Arc<Self>,
        versions: &[&'static SupportedProtocolVersion],
    ) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, Error> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(versions)?;
        Ok(builder.dangerous().with_custom_certificate_verifier(Arc::<Self>::clone(self)))
    }

    /// Whether a server has presented a certificate.
    pub(crate) fn was_asked(&self) -> bool {
        self.was_asked.load(Ordering::Relaxed)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.was_asked.store(true, Ordering::Relaxed);
        if let Some(authorities) = &self.authorities {
            authorities.verify(leaf, intermediates, self.checks_host.then_some(host), now)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        signature::verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        signature::verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}
