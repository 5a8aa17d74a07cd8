//! Whether the certificate of a server is from a trusted authority, and for its host.

use std::borrow::Cow;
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

use super::explain::NO_ALTERNATIVE_NAME;
use super::private::{self, Purpose, verify_private_host};
use super::signature::{self, algorithms};

/// The certificates that are trusted.
#[derive(Debug)]
pub struct Authorities {
    /// The public ones, and then one for each of `named`.
    roots: RootCertStore,
    /// Those that the operator has named. Only they vouch for certificates that rustls refuses: public authorities issue none.
    named: Vec<CertificateDer<'static>>,
}

impl Authorities {
    /// Trusts these public authorities, as far as they can be read.
    #[must_use]
    pub fn new(public: Vec<CertificateDer<'_>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(public);
        Authorities { roots, named: Vec::new() }
    }

    /// Reads the authorities of the system. Those in `SSL_CERT_FILE` count as named by the operator. Blocks.
    #[must_use]
    pub fn of_system() -> Self {
        let file = std::env::var_os("SSL_CERT_FILE").map(std::path::PathBuf::from);
        let named = rustls_native_certs::load_certs_from_paths(file.as_deref(), None).certs;
        let mut public = rustls_native_certs::load_native_certs().certs;
        public.retain(|certificate| !named.contains(certificate));
        let mut authorities = Self::new(public);
        for certificate in named {
            // The file may be a system bundle, where one unreadable entry must not disable the others.
            drop(authorities.add(certificate));
        }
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

    /// All of them.
    #[must_use]
    pub fn roots(&self) -> &RootCertStore {
        &self.roots
    }

    /// Those that can issue certificates at `now`. rustls takes each root for an authority that never expires.
    #[must_use]
    pub fn issuers(&self, now: UnixTime) -> Cow<'_, RootCertStore> {
        let (mut issuers, first) = (Cow::Borrowed(&self.roots), self.roots.len() - self.named.len());
        for (index, _) in self.named.iter().enumerate().rev().filter(|(_, der)| !private::can_issue(der, now))
        {
            issuers.to_mut().roots.remove(first + index);
        }
        issuers
    }

    /// Checks that a named authority has issued a certificate that rustls has refused, or that it is named itself.
    ///
    /// # Errors
    /// The flaw of the chain; `UnknownIssuer` if it leads to none of them.
    pub fn verify_private(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Error> {
        private::verify_issuer(leaf, intermediates, &self.named, purpose, now)
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: Option<&ServerName<'_>>,
        now: UnixTime,
    ) -> Result<(), Error> {
        use CertificateError::{NotValidForNameContext, Other, UnknownIssuer};
        let strict = ParsedCertificate::try_from(leaf).and_then(|leaf| {
            let issuers = self.issuers(now);
            verify_server_cert_signed_by_trust_anchor(&leaf, &issuers, intermediates, now, algorithms().all)?;
            host.map_or(Ok(()), |host| verify_server_name(&leaf, host))
        });
        let Err(refusal) = strict else { return Ok(()) };
        let Err(flaw) = self.verify_private(leaf, intermediates, Purpose::Server, now) else {
            return host.map_or(Ok(()), |host| verify_private_host(leaf, host));
        };
        Err(match &refusal {
            // rustls has accepted the chain.
            Error::InvalidCertificate(NotValidForNameContext { presented, .. }) => match presented.is_empty()
            {
                true => Error::General(NO_ALTERNATIVE_NAME.to_owned()),
                false => refusal,
            },
            // rustls has refused the form, which would not matter if the authority were named.
            Error::InvalidCertificate(Other(_)) => flaw,
            _ if flaw == Error::from(UnknownIssuer) => refusal,
            _ => flaw,
        })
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
