//! PURE: verifies the certificates that rustls refuses for their form, and that OpenSSL accepts (RFC 5280 §6.1).
//!
//! Constraints on names and policies are not evaluated: a chain that has any is refused.

use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::x509::X509Version;

use super::signature::{algorithms, is_signed};

/// Maximum number of the server's further certificates that are looked at.
const MAX_INTERMEDIATES: usize = 6;

/// The certificate of a server that is of version 1, is marked as an authority, has no alternative name, or is trusted itself.
pub(super) struct PrivateCertificate<'a> {
    der: &'a CertificateDer<'a>,
    parsed: X509Certificate<'a>,
    trusted: &'a [CertificateDer<'static>],
}

impl<'a> PrivateCertificate<'a> {
    /// `None` for other certificates: the verdict of rustls stands.
    pub(super) fn of(der: &'a CertificateDer<'a>, trusted: &'a [CertificateDer<'static>]) -> Option<Self> {
        let certificate = PrivateCertificate { der, parsed: parse(der)?, trusted };
        let is_private = certificate.parsed.version() == X509Version::V1
            || certificate.parsed.is_ca()
            || !certificate.has_alternative_names()
            || certificate.is_trusted_itself();
        is_private.then_some(certificate)
    }

    fn is_trusted_itself(&self) -> bool {
        self.trusted.iter().any(|trusted| trusted.as_ref() == self.der.as_ref())
    }

    fn has_alternative_names(&self) -> bool {
        let is_host =
            |name: &GeneralName<'_>| matches!(name, GeneralName::DNSName(_) | GeneralName::IPAddress(_));
        match self.parsed.subject_alternative_name() {
            Ok(names) => names.is_some_and(|names| names.value.general_names.iter().any(is_host)),
            // A damaged extension must not make the common name count.
            Err(_) => true,
        }
    }

    /// Checks that a chain of valid certificates leads to a trusted one.
    pub(super) fn verify_issuer(
        &self,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        check_use(&self.parsed, now)?;
        if self.is_trusted_itself() {
            return Ok(());
        }
        let roots: Vec<_> = self.trusted.iter().filter_map(|der| parse(der)).collect();
        let others: Vec<_> =
            intermediates.iter().take(MAX_INTERMEDIATES).filter_map(|der| parse(der)).collect();
        let mut last = &self.parsed;
        for below in 0..=others.len() {
            if let Some(root) = roots.iter().find(|root| has_issued(root, last)) {
                return check_use(root, now);
            }
            let is_issuer = |other: &&X509Certificate<'_>| may_issue(other, below) && has_issued(other, last);
            let Some(issuer) = others.iter().find(is_issuer) else { break };
            check_use(issuer, now)?;
            last = issuer;
        }
        let is_named = roots.iter().any(|root| root.subject().as_raw() == last.issuer().as_raw());
        Err(if is_named { CertificateError::BadSignature } else { CertificateError::UnknownIssuer }.into())
    }

    /// RFC 6125 §6.4.4: the common name counts only if there is no alternative name.
    pub(super) fn verify_host(&self, host: &ServerName<'_>) -> Result<(), Error> {
        if self.has_alternative_names() {
            return verify_server_name(&ParsedCertificate::try_from(self.der)?, host);
        }
        let common = self.parsed.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
        if common.is_some_and(|common| is_name_of(common, host)) {
            return Ok(());
        }
        let presented = common.map(str::to_owned).into_iter().collect();
        Err(CertificateError::NotValidForNameContext { expected: host.to_owned(), presented }.into())
    }
}

fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    x509_parser::parse_x509_certificate(der).ok().and_then(|(rest, parsed)| rest.is_empty().then_some(parsed))
}

/// A wildcard stands for the first label of a DNS name (RFC 6125 §6.4.3).
fn is_name_of(name: &str, host: &ServerName<'_>) -> bool {
    let text = host.to_str();
    match (name.strip_prefix("*."), host) {
        (Some(parent), ServerName::DnsName(_)) => {
            text.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(parent))
        }
        _ => text.eq_ignore_ascii_case(name),
    }
}

fn has_issued(issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    let (content, signature) = (certificate.tbs_certificate.as_ref(), &certificate.signature_value.data);
    issuer.subject().as_raw() == certificate.issuer().as_raw()
        && is_signed(&issuer.public_key().raw.into(), algorithms().all, content, signature)
}

/// Whether this is an authority that may have `below` others under it (§6.1.4 k to n).
fn may_issue(issuer: &X509Certificate<'_>, below: usize) -> bool {
    let Ok(Some(basic)) = issuer.basic_constraints() else { return false };
    basic.value.ca
        && basic.value.path_len_constraint.is_none_or(|most| below <= most as usize)
        && issuer.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
}

/// Checks that a certificate of the chain is valid at `now`, and for servers.
fn check_use(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), Error> {
    let (now, validity) = (i64::try_from(now.as_secs()).unwrap_or(i64::MAX), certificate.validity());
    if now < validity.not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > validity.not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    for extension in certificate.extensions() {
        match extension.parsed_extension() {
            ParsedExtension::ExtendedKeyUsage(usage) if !usage.server_auth && !usage.any => {
                return Err(CertificateError::InvalidPurpose.into());
            }
            ParsedExtension::NameConstraints(_) | ParsedExtension::PolicyConstraints(_) => {
                return Err(Error::General(
                    "the authority has constraints, so the certificate needs version 3, a subjectAltName and CA:FALSE".to_owned(),
                ));
            }
            ParsedExtension::ParseError { .. } => return Err(CertificateError::BadEncoding.into()),
            ParsedExtension::BasicConstraints(_)
            | ParsedExtension::ExtendedKeyUsage(_)
            | ParsedExtension::KeyUsage(_)
            | ParsedExtension::SubjectAlternativeName(_) => {}
            _ if extension.critical => return Err(CertificateError::UnhandledCriticalExtension.into()),
            _ => {}
        }
    }
    Ok(())
}
