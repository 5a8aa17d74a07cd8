//! PURE: puts certificates in the order of a chain (RFC 8446 §4.4.2). Signatures are left to the client.

use rustls_pki_types::CertificateDer;
use x509_parser::prelude::{FromDer as _, ParsedExtension, X509Certificate};

/// A certificate, with the names and key identifiers that link it to its issuer.
struct Link<'a> {
    der: &'a CertificateDer<'static>,
    subject: &'a [u8],
    issuer: &'a [u8],
    key_id: Option<&'a [u8]>,
    issuer_key_id: Option<&'a [u8]>,
}

impl<'a> Link<'a> {
    fn new(der: &'a CertificateDer<'static>) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        let mut link = Link {
            der,
            subject: parsed.tbs_certificate.subject.as_raw(),
            issuer: parsed.tbs_certificate.issuer.as_raw(),
            key_id: None,
            issuer_key_id: None,
        };
        for extension in parsed.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::SubjectKeyIdentifier(id) => link.key_id = Some(id.0),
                ParsedExtension::AuthorityKeyIdentifier(authority) => {
                    link.issuer_key_id = authority.key_identifier.as_ref().map(|id| id.0);
                }
                _ => {}
            }
        }
        Some(link)
    }

    /// A CA can keep its name when it changes its key.
    fn has_issued(&self, other: &Link<'_>) -> bool {
        self.subject == other.issuer && self.key_id.zip(other.issuer_key_id).is_none_or(|(own, id)| own == id)
    }

    fn is_root(&self) -> bool {
        self.has_issued(self)
    }
}

/// Certificates in any order, among which the issuers of others are looked up.
pub struct Issuers<'a>(Vec<Link<'a>>);

impl<'a> Issuers<'a> {
    /// Ignores the certificates that cannot be parsed.
    pub fn new(certificates: impl IntoIterator<Item = &'a CertificateDer<'static>>) -> Self {
        Issuers(certificates.into_iter().filter_map(Link::new).collect())
    }

    /// The intermediate certificates from `certificate` upwards. Clients have the root, so it is not among them.
    pub fn above(&self, certificate: &CertificateDer<'static>) -> Vec<&'a CertificateDer<'static>> {
        let mut path = Vec::new();
        let Some(start) = Link::new(certificate) else { return path };

        let mut current = &start;
        while !current.is_root() {
            let issuers = self.0.iter().filter(|link| link.has_issued(current) && !path.contains(&link.der));
            // A root ends the path, even if an older root has cross-signed it.
            match issuers.min_by_key(|link| !link.is_root()) {
                Some(issuer) if !issuer.is_root() => {
                    path.push(issuer.der);
                    current = issuer;
                }
                _ => break,
            }
        }
        path
    }

    /// The first certificate that has issued none of the others.
    pub(super) fn leaf(&self) -> Option<&'a CertificateDer<'static>> {
        let is_issuer =
            |link: &Link<'_>| self.0.iter().any(|other| other.der != link.der && link.has_issued(other));
        self.0.iter().find(|link| !is_issuer(link)).map(|link| link.der)
    }
}

/// `leaf`, its issuers in order, and then the remaining `certificates`, which some clients may need. None occurs twice.
pub(super) fn ordered(
    leaf: &CertificateDer<'static>,
    certificates: &[CertificateDer<'static>],
) -> Vec<CertificateDer<'static>> {
    let mut chain = vec![leaf.clone()];
    for certificate in Issuers::new(certificates).above(leaf).into_iter().chain(certificates) {
        if !chain.contains(certificate) {
            chain.push(certificate.clone());
        }
    }
    chain
}
