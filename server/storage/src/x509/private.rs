//! PURE: verifies certificates as OpenSSL and libpq do (RFC 5280 §6.1), also those that rustls refuses for their form: of version 1,
//! marked as an authority, trusted themselves, or with the host only in the common name.
//!
//! Constraints on names and policies are not evaluated: a chain that has any is refused.

use std::net::IpAddr;

use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, Error};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::x509::X509Version;

use super::signature::{algorithms, is_signed};

/// Maximum number of the server's further certificates that are looked at.
const MAX_INTERMEDIATES: usize = 6;

const NO_AUTHORITY: &str =
    "the issuer of a certificate may not issue it: see its basicConstraints and keyUsage";
const CONSTRAINED: &str = "the authority has constraints: the certificate has to keep them, and needs version 3, a subjectAltName and CA:FALSE";
const NO_KEY_USAGE: &str = "the certificate is not for TLS: its keyUsage lacks digitalSignature";

/// What a certificate has to be meant for, if it names its purposes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// For a server.
    Server,
    /// For either side of a connection.
    ServerOrClient,
}

/// Checks that a chain of valid certificates leads from `leaf` to one of `trusted`, or that `leaf` is one of them. The error is
/// `UnknownIssuer` only if they have nothing to do with `leaf`.
pub(super) fn verify_issuer(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    trusted: &[CertificateDer<'_>],
    purpose: Purpose,
    now: UnixTime,
) -> Result<(), Error> {
    let mut chain = vec![parse(leaf).ok_or(CertificateError::BadEncoding)?];
    if trusted.iter().any(|trusted| trusted.as_ref() == leaf.as_ref()) {
        return check_chain(&chain, purpose, now);
    }
    let roots: Vec<_> = trusted.iter().filter_map(|der| parse(der)).collect();
    let mut others: Vec<_> =
        intermediates.iter().take(MAX_INTERMEDIATES).filter_map(|der| parse(der)).collect();
    while let Some(last) = chain.last().filter(|_| !roots.is_empty()) {
        let check = |root: &X509Certificate<'_>| {
            let is_allowed = is_root_authority(root, chain.len() - 1);
            check_chain(&chain, purpose, now).and(check_issuer(root, is_allowed, purpose, now))
        };
        // A renewed authority has the name and the key of the expired one.
        if let Some(verdict) =
            roots.iter().filter(|root| has_issued(root, last)).map(check).reduce(Result::or)
        {
            return verdict;
        }
        match others.iter().position(|other| has_issued(other, last)) {
            Some(index) => chain.push(others.remove(index)),
            None if roots.iter().any(|root| is_named_as_issuer(root, last)) => {
                return Err(CertificateError::BadSignature.into());
            }
            None => break,
        }
    }
    Err(CertificateError::UnknownIssuer.into())
}

/// Whether a trusted certificate is an authority, and valid at `now`. rustls asks neither.
pub(super) fn can_issue(trusted: &CertificateDer<'_>, now: UnixTime) -> bool {
    parse(trusted).is_some_and(|root| is_root_authority(&root, 0) && check_dates(&root, now).is_ok())
}

/// Checks that a certificate from [`verify_private`](super::Authorities::verify_private) is for `host`.
///
/// # Errors
/// It has other names.
pub fn verify_private_host(leaf: &CertificateDer<'_>, host: &ServerName<'_>) -> Result<(), Error> {
    let leaf = parse(leaf).ok_or(CertificateError::BadEncoding)?;
    let alternatives = leaf.subject_alternative_name().map_err(|_| CertificateError::BadEncoding)?;
    let is_address = matches!(host, ServerName::IpAddress(_));
    let (mut presented, mut has_own_kind) = (Vec::new(), false);
    for name in alternatives.iter().flat_map(|names| &names.value.general_names) {
        match name {
            GeneralName::DNSName(name) => {
                has_own_kind |= !is_address;
                presented.push((*name).to_owned());
            }
            GeneralName::IPAddress(bytes) => {
                has_own_kind |= is_address;
                let short = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                let address = short.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
                presented.extend(address.ok().map(|address| address.to_string()));
            }
            // An XmppAddr or an SRV-ID.
            GeneralName::OtherName(..) => has_own_kind = true,
            _ => {}
        }
    }
    // RFC 6125 §6.4.4. As in libpq, an address does not keep the common name from being a DNS name, nor the reverse.
    if !has_own_kind {
        let common = leaf.subject().iter_common_name().next();
        presented.extend(common.and_then(|name| name.as_str().ok()).map(str::to_owned));
    }
    match presented.iter().any(|name| is_name_of(name, host)) {
        true => Ok(()),
        false => {
            Err(CertificateError::NotValidForNameContext { expected: host.to_owned(), presented }.into())
        }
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

fn is_named_as_issuer(issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    issuer.subject().as_raw() == certificate.issuer().as_raw()
}

fn has_issued(issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    let (content, signature) = (certificate.tbs_certificate.as_ref(), &certificate.signature_value.data);
    is_named_as_issuer(issuer, certificate)
        && is_signed(&issuer.public_key().raw.into(), algorithms().all, content, signature)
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

/// Checks the certificate of the server and the intermediate ones, whose signatures are verified.
fn check_chain(chain: &[X509Certificate<'_>], purpose: Purpose, now: UnixTime) -> Result<(), Error> {
    let (leaf, issuers) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
    check_use(leaf, purpose, now)?;
    for extension in leaf.extensions() {
        match extension.parsed_extension() {
            ParsedExtension::KeyUsage(usage)
                if !(usage.digital_signature() || usage.key_encipherment() || usage.key_agreement()) =>
            {
                return Err(Error::General(NO_KEY_USAGE.to_owned()));
            }
            ParsedExtension::NSCertType(kind) if purpose == Purpose::Server && !kind.ssl_server() => {
                return Err(CertificateError::InvalidPurpose.into());
            }
            _ => {}
        }
    }
    let mut issuers = issuers.iter().enumerate();
    issuers.try_for_each(|(below, issuer)| check_issuer(issuer, is_authority(issuer, below), purpose, now))
}

fn check_issuer(
    issuer: &X509Certificate<'_>,
    is_allowed: bool,
    purpose: Purpose,
    now: UnixTime,
) -> Result<(), Error> {
    if is_allowed { check_use(issuer, purpose, now) } else { Err(Error::General(NO_AUTHORITY.to_owned())) }
}

fn check_dates(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let (now, validity) = (i64::try_from(now.as_secs()).unwrap_or(i64::MAX), certificate.validity());
    if now < validity.not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now > validity.not_after.timestamp() { Err(CertificateError::Expired) } else { Ok(()) }
}

/// Checks that a certificate of the chain is valid at `now` and for `purpose`, and has no condition that is not evaluated.
fn check_use(certificate: &X509Certificate<'_>, purpose: Purpose, now: UnixTime) -> Result<(), Error> {
    check_dates(certificate, now)?;
    for extension in certificate.extensions() {
        match extension.parsed_extension() {
            ParsedExtension::ExtendedKeyUsage(usage)
                if !(usage.server_auth || (usage.client_auth && purpose == Purpose::ServerOrClient)) =>
            {
                return Err(CertificateError::InvalidPurpose.into());
            }
            ParsedExtension::NameConstraints(_) | ParsedExtension::PolicyConstraints(_) => {
                return Err(Error::General(CONSTRAINED.to_owned()));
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
