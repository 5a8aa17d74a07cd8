//! PURE: the limits that the certificates of a chain set (RFC 5280 §6.1): dates, purposes, key usage and path length.
//!
//! As in OpenSSL, they also apply to the root. rustls reads only its name, key and name constraints, and ignores key usage everywhere.

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::oid_registry::{
    OID_X509_EXT_BASIC_CONSTRAINTS, OID_X509_EXT_CERT_TYPE, OID_X509_EXT_EXTENDED_KEY_USAGE,
    OID_X509_EXT_KEY_USAGE,
};
use x509_parser::x509::X509Version;

use super::signature::{algorithms, is_signed};

const NO_AUTHORITY: &str =
    "the issuer of a certificate may not issue it: see its basicConstraints and keyUsage";
const NO_KEY_USAGE: &str = "the certificate is not for TLS: its keyUsage lacks digitalSignature";

/// The use that a certificate must permit, if it lists its purposes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// For a server.
    Server,
    /// For either side of a connection.
    ServerOrClient,
}

pub(super) fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    x509_parser::parse_x509_certificate(der).ok().and_then(|(rest, parsed)| rest.is_empty().then_some(parsed))
}

pub(super) fn is_named_as_issuer(issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    issuer.subject().as_raw() == certificate.issuer().as_raw()
}

pub(super) fn has_issued(issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    let content = certificate.tbs_certificate.as_ref();
    let signature = &certificate.signature_value.data;
    is_named_as_issuer(issuer, certificate)
        && certificate.signature_algorithm == certificate.tbs_certificate.signature
        && certificate.signature_value.unused_bits == 0
        && is_signed(&issuer.public_key().raw.into(), algorithms().all, content, signature)
}

/// Whether a trusted certificate is an authority, and valid at `now`. rustls asks neither.
pub(super) fn can_issue(trusted: &CertificateDer<'_>, now: UnixTime) -> bool {
    parse(trusted).is_some_and(|root| is_root_authority(&root, 0) && check_dates(&root, now).is_ok())
}

/// For each of the trusted certificates, whether another one has issued it. It is then bound by that issuer's limits, and is no root.
pub(super) fn are_subordinate(trusted: &[CertificateDer<'_>]) -> Vec<bool> {
    let parsed: Vec<_> = trusted.iter().map(|der| parse(der)).collect();
    let has_issuer = |certificate: &X509Certificate<'_>| {
        !is_named_as_issuer(certificate, certificate)
            && parsed.iter().flatten().any(|issuer| has_issued(issuer, certificate))
    };
    parsed.iter().map(|certificate| certificate.as_ref().is_some_and(has_issuer)).collect()
}

/// Checks a chain whose signatures are verified: the peer's certificate, its intermediates, and the root unless the peer's
/// certificate is trusted itself. Name constraints are left to the caller.
pub(super) fn check_limits(
    chain: &[X509Certificate<'_>],
    root: Option<&X509Certificate<'_>>,
    purpose: Purpose,
    now: UnixTime,
) -> Result<(), Error> {
    let (leaf, intermediates) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
    check_leaf(leaf, purpose, now)?;
    let check_issuer = |issuer: &X509Certificate<'_>, is_allowed: bool| match is_allowed {
        true => check_use(issuer, purpose, now),
        false => Err(Error::General(NO_AUTHORITY.to_owned())),
    };
    let mut below = 0;
    for issuer in intermediates {
        check_issuer(issuer, is_authority(issuer, below))?;
        // §6.1.4 l: a certificate that only replaces a CA's key does not count.
        below += usize::from(!is_named_as_issuer(issuer, issuer));
    }
    root.map_or(Ok(()), |root| check_issuer(root, is_root_authority(root, below)))
}

/// Whether this is an authority that may have `below` others under it (§6.1.4 k to n).
fn is_authority(issuer: &X509Certificate<'_>, below: usize) -> bool {
    let Ok(Some(basic)) = issuer.basic_constraints() else { return false };
    basic.value.ca
        && basic.value.path_len_constraint.is_none_or(|most| below <= most as usize)
        && issuer.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
}

/// The same for a trusted certificate. OpenSSL also takes a root of version 1, and one that has only the key usage of an authority.
fn is_root_authority(root: &X509Certificate<'_>, below: usize) -> bool {
    match (root.basic_constraints(), root.key_usage()) {
        (Ok(None), Ok(Some(usage))) => usage.value.key_cert_sign(),
        (Ok(None), Ok(None)) => root.version() == X509Version::V1 && is_named_as_issuer(root, root),
        _ => is_authority(root, below),
    }
}

fn check_leaf(leaf: &X509Certificate<'_>, purpose: Purpose, now: UnixTime) -> Result<(), Error> {
    check_use(leaf, purpose, now)?;
    for extension in leaf.extensions() {
        match extension.parsed_extension() {
            ParsedExtension::KeyUsage(usage)
                if !(usage.digital_signature() || usage.key_encipherment() || usage.key_agreement()) =>
            {
                return Err(Error::General(NO_KEY_USAGE.to_owned()));
            }
            ParsedExtension::NSCertType(kind)
                if !(kind.ssl_server() || (kind.ssl_client() && purpose == Purpose::ServerOrClient)) =>
            {
                return Err(Error::General(
                    "the certificate is not for servers: see its nsCertType".to_owned(),
                ));
            }
            _ => {}
        }
    }
    Ok(())
}

pub(super) fn check_dates(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let validity = certificate.validity();
    if now < validity.not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now > validity.not_after.timestamp() { Err(CertificateError::Expired) } else { Ok(()) }
}

/// Checks that a certificate of the chain is valid at `now` and for `purpose`, and has no unknown critical extension.
fn check_use(certificate: &X509Certificate<'_>, purpose: Purpose, now: UnixTime) -> Result<(), Error> {
    check_dates(certificate, now)?;

    let limits = [
        OID_X509_EXT_BASIC_CONSTRAINTS,
        OID_X509_EXT_CERT_TYPE,
        OID_X509_EXT_EXTENDED_KEY_USAGE,
        OID_X509_EXT_KEY_USAGE,
    ];
    for extension in certificate.extensions() {
        match extension.parsed_extension() {
            ParsedExtension::ExtendedKeyUsage(usage)
                if !(usage.server_auth || (usage.client_auth && purpose == Purpose::ServerOrClient)) =>
            {
                return Err(CertificateError::InvalidPurpose.into());
            }
            ParsedExtension::ParseError { .. }
                if limits.iter().any(|oid| oid.as_bytes() == extension.oid.as_bytes()) =>
            {
                return Err(CertificateError::BadEncoding.into());
            }

            // OpenSSL also accepts these as critical, and by default evaluates neither policies nor revocation lists.
            ParsedExtension::BasicConstraints(_)
            | ParsedExtension::CertificatePolicies(_)
            | ParsedExtension::CRLDistributionPoints(_)
            | ParsedExtension::ExtendedKeyUsage(_)
            | ParsedExtension::InhibitAnyPolicy(_)
            | ParsedExtension::KeyUsage(_)
            | ParsedExtension::NameConstraints(_)
            | ParsedExtension::NSCertType(_)
            | ParsedExtension::PolicyConstraints(_)
            | ParsedExtension::PolicyMappings(_)
            | ParsedExtension::SubjectAlternativeName(_) => {}
            _ if extension.critical => return Err(CertificateError::UnhandledCriticalExtension.into()),
            _ => {}
        }
    }
    Ok(())
}
