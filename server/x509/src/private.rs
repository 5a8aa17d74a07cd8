//! PURE: verifies certificates as OpenSSL and libpq do (RFC 5280 §6.1), also those that rustls refuses for their form: of version 1,
//! marked as an authority, trusted themselves, or with the host only in the common name.
//!
//! Constraints on names and policies are not evaluated: a chain that has any is refused.

use std::net::IpAddr;

use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, Error};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};

use super::chain::{Purpose, check_dates, check_limits, has_issued, is_named_as_issuer, parse};

/// Maximum number of the server's further certificates that are looked at.
const MAX_INTERMEDIATES: usize = 6;

const CONSTRAINED: &str = "the CA has constraints: the certificate must satisfy them, and needs version 3, a subjectAltName and \
     CA:FALSE";

/// Checks that a chain of valid certificates leads from `leaf` to one of `trusted`, or that `leaf` is one of them. The error is
/// `UnknownIssuer` only if they have nothing to do with `leaf`.
pub(super) fn verify_issuer(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    trusted: &[CertificateDer<'_>],
    are_subordinate: &[bool],
    purpose: Purpose,
    now: UnixTime,
) -> Result<(), Error> {
    let mut chain = vec![parse(leaf).ok_or(CertificateError::BadEncoding)?];
    if trusted.iter().any(|trusted| trusted.as_ref() == leaf.as_ref()) {
        return check_chain(&chain, None, purpose, now);
    }

    let mut roots = Vec::<X509Certificate<'_>>::new();
    let mut others = Vec::<X509Certificate<'_>>::new();
    for (der, is_subordinate) in trusted.iter().zip(are_subordinate) {
        if *is_subordinate { others.extend(parse(der)) } else { roots.extend(parse(der)) }
    }
    others.extend(intermediates.iter().take(MAX_INTERMEDIATES).filter_map(|der| parse(der)));
    others.sort_by_key(|other| check_dates(other, now).is_err());

    while !roots.is_empty()
        && let Some(last) = chain.last()
    {
        let check = |root: &X509Certificate<'_>| check_chain(&chain, Some(root), purpose, now);
        // A renewed CA certificate has the same name and key as the expired one.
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

/// Checks that a certificate from [`verify_private`](super::Authorities::verify_private) is for `host`.
///
/// # Errors
/// It has other names.
pub fn verify_private_host(leaf: &CertificateDer<'_>, host: &ServerName<'_>) -> Result<(), Error> {
    let leaf = parse(leaf).ok_or(CertificateError::BadEncoding)?;
    let alternatives = leaf.subject_alternative_name().map_err(|_| CertificateError::BadEncoding)?;

    let is_address = matches!(host, ServerName::IpAddress(_));
    let mut presented = Vec::new();
    let mut has_name_of_host_type = false;
    for name in alternatives.iter().flat_map(|names| &names.value.general_names) {
        match name {
            GeneralName::DNSName(name) => {
                has_name_of_host_type |= !is_address;
                presented.push((*name).to_owned());
            }
            GeneralName::IPAddress(bytes) => {
                has_name_of_host_type |= is_address;
                let ipv4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                let address = ipv4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
                presented.extend(address.ok().map(|address| address.to_string()));
            }
            // An XmppAddr or an SRV-ID.
            GeneralName::OtherName(..) => has_name_of_host_type = true,
            _ => {}
        }
    }

    // RFC 6125 §6.4.4. As in libpq, an address does not keep the common name from being a DNS name, nor the reverse.
    if !has_name_of_host_type {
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

fn check_chain(
    chain: &[X509Certificate<'_>],
    root: Option<&X509Certificate<'_>>,
    purpose: Purpose,
    now: UnixTime,
) -> Result<(), Error> {
    check_limits(chain, root, purpose, now)?;
    chain.iter().try_for_each(check_unconstrained)?;
    root.map_or(Ok(()), check_unconstrained)
}

fn check_unconstrained(certificate: &X509Certificate<'_>) -> Result<(), Error> {
    certificate.extensions().iter().try_for_each(|extension| match extension.parsed_extension() {
        ParsedExtension::NameConstraints(_) | ParsedExtension::PolicyConstraints(_) => {
            Err(Error::General(CONSTRAINED.to_owned()))
        }
        ParsedExtension::ParseError { .. } => Err(CertificateError::BadEncoding.into()),
        _ => Ok(()),
    })
}
