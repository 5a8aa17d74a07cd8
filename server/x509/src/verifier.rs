//! Whether the certificate of a server is from a trusted authority, and for its host.

use std::borrow::Cow;
use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{WantsClientCert, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, ConfigBuilder, Error, RootCertStore, SupportedProtocolVersion};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

use super::chain::{self, Purpose};
use super::explain::NO_ALTERNATIVE_NAME;
use super::private::{self, verify_private_host};
use super::signature::algorithms;

/// A valid chain to a trusted root.
#[derive(Debug, Clone, Copy)]
pub struct TrustedPath {
    /// Whether one of its CAs has name constraints. They were applied to DNS names and IP addresses only.
    pub has_name_constraints: bool,
}

/// The reason why there is no [`TrustedPath`].
#[derive(Debug)]
pub enum PathError {
    /// The TLS library has found no valid chain.
    NoChain(webpki::Error),
    /// It has found one, which breaks a limit that the library does not check.
    Limit(Error),
}

impl From<PathError> for Error {
    fn from(error: PathError) -> Self {
        use webpki::Error as Pki;
        Error::InvalidCertificate(match error {
            PathError::Limit(flaw) => return flaw,
            PathError::NoChain(Pki::UnknownIssuer) => CertificateError::UnknownIssuer,
            PathError::NoChain(Pki::BadDer | Pki::BadDerTime) => CertificateError::BadEncoding,
            PathError::NoChain(Pki::CertExpired { .. } | Pki::InvalidCertValidity) => {
                CertificateError::Expired
            }
            PathError::NoChain(Pki::CertNotValidYet { .. }) => CertificateError::NotValidYet,
            PathError::NoChain(Pki::RequiredEkuNotFoundContext(_)) => CertificateError::InvalidPurpose,
            PathError::NoChain(
                Pki::InvalidSignatureForPublicKey
                | Pki::UnsupportedSignatureAlgorithmContext(_)
                | Pki::UnsupportedSignatureAlgorithmForPublicKeyContext(_),
            ) => CertificateError::BadSignature,
            PathError::NoChain(other) => CertificateError::Other(rustls::OtherError(Arc::new(other))),
        })
    }
}

/// The certificates that are trusted.
#[derive(Debug)]
pub struct Authorities {
    /// One for each of `public`, and then for each of `named`.
    roots: RootCertStore,
    /// For each of `roots`: see [`chain::are_subordinate`].
    are_subordinate: OnceLock<Vec<bool>>,
    public: Vec<CertificateDer<'static>>,
    /// Those that the operator has named. Only they vouch for certificates that rustls refuses: public authorities issue none.
    named: Vec<CertificateDer<'static>>,
}

impl Authorities {
    /// Trusts these public authorities, as far as they can be read.
    pub fn new(public: Vec<CertificateDer<'_>>) -> Self {
        let mut roots = RootCertStore::empty();
        let mut public: Vec<_> = public.into_iter().map(CertificateDer::into_owned).collect();
        public.retain(|certificate| roots.add(certificate.clone()).is_ok());
        Authorities { roots, are_subordinate: OnceLock::new(), public, named: Vec::new() }
    }

    /// Reads the authorities of the system. Those in `SSL_CERT_FILE` count as named by the operator. Blocks.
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
        self.are_subordinate = OnceLock::new();
        Ok(())
    }

    /// All of them.
    pub fn roots(&self) -> &RootCertStore {
        &self.roots
    }

    /// Those that can issue certificates at `now`. rustls takes each root for an authority that never expires.
    pub(crate) fn issuers(&self, now: UnixTime) -> Cow<'_, RootCertStore> {
        let mut issuers = Cow::Borrowed(&self.roots);
        let first = self.roots.len() - self.named.len();
        for (index, _) in self.named.iter().enumerate().rev().filter(|(_, der)| !chain::can_issue(der, now)) {
            issuers.to_mut().roots.remove(first + index);
        }
        issuers
    }

    fn are_subordinate(&self) -> &[bool] {
        self.are_subordinate.get_or_init(|| {
            [chain::are_subordinate(&self.public), chain::are_subordinate(&self.named)].concat()
        })
    }

    /// The certificate of each of `roots`, and whether it is subordinate.
    fn certificates(&self) -> impl Iterator<Item = (&CertificateDer<'static>, bool)> {
        self.public.iter().chain(&self.named).zip(self.are_subordinate().iter().copied())
    }

    /// Verifies the chain of a certificate in the form that public CAs issue. The caller checks the host.
    ///
    /// # Errors
    /// No valid chain leads to a trusted root.
    pub fn verify_path(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<TrustedPath, PathError> {
        let leaf = EndEntityCert::try_from(leaf).map_err(PathError::NoChain)?;

        let mut candidates = Vec::new();
        for (der, _) in self.certificates().filter(|(_, is_subordinate)| *is_subordinate) {
            candidates.push(CertificateDer::from(&der[..]));
        }
        candidates.extend(intermediates.iter().map(|der| CertificateDer::from(&der[..])));
        let roots = self.issuers(now);

        let verdict = Cell::new(None);
        // After an error, the library tries its other paths.
        let check = |path: &VerifiedPath<'_>| -> Result<(), webpki::Error> {
            let result = self.check_path(path, purpose, now).ok_or(webpki::Error::UnknownIssuer)?;
            let is_valid = result.is_ok();
            verdict.set(Some(result));
            if is_valid { Ok(()) } else { Err(webpki::Error::UnknownIssuer) }
        };
        let search = |usage: KeyUsage| {
            leaf.verify_for_usage(algorithms().all, &roots.roots, &candidates, now, usage, None, Some(&check))
                .err()
        };

        let failure = search(KeyUsage::server_auth());
        if failure.is_some() && purpose == Purpose::ServerOrClient {
            search(KeyUsage::client_auth());
        }

        match verdict.take() {
            Some(result) => result.map_err(PathError::Limit),
            None => Err(PathError::NoChain(failure.unwrap_or(webpki::Error::UnknownIssuer))),
        }
    }

    /// Checks the limits in a path that the library has verified. `None` if the path ends at a subordinate CA.
    fn check_path(
        &self,
        path: &VerifiedPath<'_>,
        purpose: Purpose,
        now: UnixTime,
    ) -> Option<Result<TrustedPath, Error>> {
        let mut ders = vec![path.end_entity().der()];
        ders.extend(path.intermediate_certificates().map(|issuer| issuer.der()));
        let check = |root: &[u8]| -> Result<TrustedPath, Error> {
            let parsed: Option<Vec<_>> = ders.iter().map(|der| chain::parse(der)).collect();
            let (parsed, issuer) = parsed.zip(chain::parse(root)).ok_or(CertificateError::BadEncoding)?;
            let is_pinned = path.end_entity().der()[..] == *root;
            chain::check_limits(&parsed, (!is_pinned).then_some(&issuer), purpose, now)?;
            let is_free = parsed.iter().skip(1).all(|issuer| matches!(issuer.name_constraints(), Ok(None)));
            Ok(TrustedPath { has_name_constraints: !is_free || path.anchor().name_constraints.is_some() })
        };
        // A renewed root has the name and the key of the expired one.
        let roots = self.certificates().zip(&self.roots.roots);
        let roots = roots.filter(|((_, is_subordinate), anchor)| !is_subordinate && *anchor == path.anchor());
        roots.map(|((der, _), _)| check(der)).reduce(Result::or)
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
        let are_subordinate = &self.are_subordinate()[self.public.len()..];
        private::verify_issuer(leaf, intermediates, &self.named, are_subordinate, purpose, now)
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: Option<&ServerName<'_>>,
        now: UnixTime,
    ) -> Result<(), Error> {
        use CertificateError::{NotValidForNameContext, Other, UnknownIssuer};
        let strict = ParsedCertificate::try_from(leaf).and_then(|parsed| {
            self.verify_path(leaf, intermediates, Purpose::Server, now)?;
            host.map_or(Ok(()), |host| verify_server_name(&parsed, host))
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
        let provider = crate::crypto_provider();
        let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(versions)?;
        Ok(builder.dangerous().with_custom_certificate_verifier(Arc::<Self>::clone(self)))
    }

    /// Whether a server has presented a certificate.
    pub fn was_asked(&self) -> bool {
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

    crate::signature_checks!();
}
