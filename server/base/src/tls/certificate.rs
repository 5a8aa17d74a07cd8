//! Reads certificates and keys from files, explains what is wrong with them, and finds out which domains they cover.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pem::{EncodeConfig, LineEnding, Pem};
use ring::digest;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::asn1_rs::Any;
use x509_parser::prelude::{
    ASN1Time, FromDer, GeneralName, ParsedExtension, X509Certificate, X509Error, X509Version,
};

use althing_proto::time::Timestamp;
use althing_storage::x509::{PrivateKey, public_key};

use super::chain::{Issuers, ordered};
use super::{a_label, formats};
use crate::config::read_pem;

/// RFC 5280 §4.2.2.1: `id-ad-caIssuers`.
const CA_ISSUERS: &str = "1.3.6.1.5.5.7.48.2";
/// RFC 4985 §2: `id-on-dnsSRV`.
const SRV_NAME: &str = "1.3.6.1.5.5.7.8.7";
/// RFC 6120 §13.7.1.4: `id-on-xmppAddr`.
const XMPP_ADDRESS: &str = "1.3.6.1.5.5.7.8.5";

const DAMAGED_PEM: &str = "is not PEM: its BEGIN and END lines, or the text between them, are damaged";

/// Why a certificate cannot be used. The text contains the name of the file.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// No file is configured.
    #[error("{0} is not set")]
    NotSet(&'static str),
    /// The file cannot be read.
    #[error("{}: cannot be read: {error}", .path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// What the system said.
        error: std::io::Error,
    },
    /// The file has no certificate, or no key.
    #[error("{}: holds no {what}", .path.display())]
    Absent {
        /// The file.
        path: PathBuf,
        /// The expected content.
        what: &'static str,
    },
    /// The file is not PEM, or its content cannot be used.
    #[error("{}: {what}", .path.display())]
    Content {
        /// The file.
        path: PathBuf,
        /// The problem and its fix.
        what: String,
    },
    /// The key does not belong to the certificate.
    #[error("{} does not match {}: the key belongs to a different certificate", .key.display(), .certificate.display())]
    Mismatch {
        /// The certificate's file.
        certificate: PathBuf,
        /// The key's file.
        key: PathBuf,
    },
    /// The TLS library refuses the settings.
    #[error("TLS cannot be set up: {0}")]
    Setup(#[from] rustls::Error),
}

impl TlsError {
    fn content(path: &Path, what: impl ToString) -> Self {
        TlsError::Content { path: path.to_owned(), what: what.to_string() }
    }
}

/// A hash of the contents of some files. Times and inodes do not show each change: Kubernetes replaces a link to a
/// directory, and copies may keep their times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FilesHash([u8; 32]);

impl FilesHash {
    /// Reads the files that are set. One that cannot be read counts as empty. Blocks.
    pub fn of(paths: &[&Option<PathBuf>]) -> Self {
        FilesHash::of_all(paths.iter().copied().flatten())
    }

    /// As [`FilesHash::of`], for any number of files.
    pub(crate) fn of_all<'a>(paths: impl Iterator<Item = &'a PathBuf>) -> Self {
        let mut hash = digest::Context::new(&digest::SHA256);
        for path in paths {
            let content = std::fs::read(path).unwrap_or_default();
            hash.update(digest::digest(&digest::SHA256, &content).as_ref());
        }
        FilesHash(hash.finish().as_ref().try_into().unwrap_or_default())
    }
}

/// Reads a certificate with its chain and its key from two PEM files. The certificates may be in any order.
///
/// # Errors
/// A file cannot be read or has the wrong content, or the key belongs to another certificate.
pub fn read_pair(certificate: &Path, key: &Path) -> Result<Arc<CertifiedKey>, TlsError> {
    Ok(OwnCertificate::read(certificate, key)?.into_certified())
}

/// As [`read_pair`], for a text that has the key and the chain. `origin` stands for it in errors.
pub(crate) fn parse_pair(pem: &[u8], origin: &Path) -> Result<Arc<CertifiedKey>, TlsError> {
    let own = OwnCertificate::select(&parse_chain(pem, origin)?, parse_keys(pem, origin)?, origin, origin)?;
    Ok(own.into_certified())
}

/// A certificate that the server can present.
pub struct OwnCertificate {
    /// The certificate, and then its issuers.
    pub chain: Vec<CertificateDer<'static>>,
    /// Its key.
    pub key: PrivateKey,
}

impl OwnCertificate {
    /// As [`read_pair`].
    pub fn read(certificate: &Path, key: &Path) -> Result<Self, TlsError> {
        OwnCertificate::select(&read_chain(certificate)?, read_keys(key)?, certificate, key)
    }

    /// Takes the first certificate that one of `keys` belongs to.
    fn select(
        certificates: &[CertificateDer<'static>],
        mut keys: Vec<PrivateKey>,
        certificate_file: &Path,
        key_file: &Path,
    ) -> Result<Self, TlsError> {
        for leaf in certificates {
            if let Some(index) = keys.iter().position(|key| has_key(leaf, key)) {
                let own = OwnCertificate { chain: ordered(leaf, certificates), key: keys.swap_remove(index) };
                check_leaf(leaf, certificate_file)?;
                return Ok(own);
            }
        }
        Err(TlsError::Mismatch { certificate: certificate_file.to_owned(), key: key_file.to_owned() })
    }

    fn into_certified(self) -> Arc<CertifiedKey> {
        Arc::new(CertifiedKey::new(self.chain, self.key.signing))
    }

    /// The chain as PEM.
    pub fn chain_pem(&self) -> String {
        self.chain.iter().map(|certificate| to_pem("CERTIFICATE", certificate)).collect()
    }

    /// The key as PEM.
    pub fn key_pem(&self) -> String {
        let label = match self.key.der {
            PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
            PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
            _ => "PRIVATE KEY",
        };
        to_pem(label, self.key.der.secret_der())
    }
}

fn to_pem(label: &str, der: &[u8]) -> String {
    pem::encode_config(&Pem::new(label, der), EncodeConfig::new().set_line_ending(LineEnding::LF))
}

/// Whether `key` is the private key of `certificate`.
pub fn has_key(certificate: &CertificateDer<'_>, key: &PrivateKey) -> bool {
    public_key(certificate).is_ok_and(|public| Some(public) == key.signing.public_key())
}

/// Reads all certificates of a PEM file. There is at least one, and the first has issued none of the others.
pub fn read_chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    parse_chain(&read(path)?, path)
}

/// Reads certificates that are trusted, in their order. These may be of version 1.
pub fn read_trusted(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    parse_certificates(&read(path)?, path)
}

fn parse_certificates(pem: &[u8], path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    // The text of the error would quote a line, and the file may have the key too.
    let found: Vec<_> = CertificateDer::pem_slice_iter(pem)
        .collect::<Result<_, _>>()
        .map_err(|_| TlsError::content(path, formats::explain_key(pem).unwrap_or(DAMAGED_PEM)))?;
    if !found.is_empty() {
        return Ok(found);
    }

    Err(match formats::explain_certificate(pem) {
        Some(advice) => TlsError::content(path, advice),
        None => TlsError::Absent { path: path.to_owned(), what: "certificate" },
    })
}

fn parse_chain(pem: &[u8], path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    // OpenSSL has two more labels. A "trusted" certificate is followed by settings that only concern a verifier.
    let pem = String::from_utf8_lossy(pem)
        .replace(" X509 CERTIFICATE-----", " CERTIFICATE-----")
        .replace(" TRUSTED CERTIFICATE-----", " CERTIFICATE-----");
    let mut chain = Vec::new();
    for block in parse_certificates(pem.as_bytes(), path)? {
        let settings = Any::from_der(&block).map_or(0, |(rest, _)| rest.len());
        chain.push(CertificateDer::from(block[..block.len() - settings].to_vec()));
    }

    // A damaged certificate has no place in the order, and is reported if it comes first.
    let first = chain.first().map(AsRef::as_ref).unwrap_or_default();
    parse(first).map_err(|error| TlsError::content(path, error))?;
    if let Some(leaf) = Issuers::new(&chain).leaf() {
        check_leaf(leaf, path)?;
        return Ok(ordered(leaf, &chain));
    }
    Ok(chain)
}

fn check_leaf(leaf: &CertificateDer<'_>, path: &Path) -> Result<(), TlsError> {
    let version = parse(leaf).map_err(|error| TlsError::content(path, error))?.version();
    if version == X509Version::V3 {
        return Ok(());
    }
    let what = format!(
        "is an X.509 v{} certificate, which has no domain names: create a version 3 certificate with subjectAltName",
        version.0 + 1
    );
    Err(TlsError::content(path, what))
}

/// Reads the usable private keys of a PEM file. There is at least one. No error contains a part of the file.
pub fn read_keys(path: &Path) -> Result<Vec<PrivateKey>, TlsError> {
    parse_keys(&read(path)?, path)
}

fn parse_keys(pem: &[u8], path: &Path) -> Result<Vec<PrivateKey>, TlsError> {
    let mut keys = Vec::new();
    let mut problem = formats::explain_key(pem).map(str::to_owned);
    for block in PrivateKeyDer::pem_slice_iter(pem) {
        // The text of the error would quote a line, which may contain the key.
        let Ok(der) = block else {
            problem = problem.or(Some(DAMAGED_PEM.to_owned()));
            break;
        };
        match PrivateKey::new(der) {
            Ok(key) => keys.push(key),
            Err(error) => problem = problem.or(Some(error.to_string())),
        }
    }

    match problem {
        _ if !keys.is_empty() => Ok(keys),
        Some(problem) => Err(TlsError::content(path, problem)),
        None => Err(TlsError::Absent { path: path.to_owned(), what: "private key" }),
    }
}

/// Reads a PEM file, which can also contain comments.
pub fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let pem = read_pem(path).map_err(|error| TlsError::Unreadable { path: path.to_owned(), error })?;
    match formats::explain_binary(&pem) {
        Some(advice) => Err(TlsError::content(path, advice)),
        None => Ok(pem),
    }
}

/// The bytes are not an X.509 certificate.
#[derive(Debug, thiserror::Error)]
#[error("the first certificate cannot be read: {0}")]
pub struct InvalidCertificate(x509_parser::nom::Err<X509Error>);

/// Parses a certificate.
///
/// # Errors
/// The certificate cannot be parsed.
pub fn parse(der: &[u8]) -> Result<X509Certificate<'_>, InvalidCertificate> {
    X509Certificate::from_der(der).map(|(_, parsed)| parsed).map_err(InvalidCertificate)
}

/// The first and the last moment at which a certificate is valid.
pub fn validity(certificate: &X509Certificate<'_>) -> (Timestamp, Timestamp) {
    let at = |time: ASN1Time| {
        Timestamp::from_millis(u64::try_from(time.timestamp()).unwrap_or(0).saturating_mul(1000))
    };
    (at(certificate.validity().not_before), at(certificate.validity().not_after))
}

/// RFC 5280 §4.2.2.1: where the certificate of the issuer can be downloaded.
pub fn issuer_url(certificate: &X509Certificate<'_>) -> Option<String> {
    certificate.extensions().iter().find_map(|extension| {
        let ParsedExtension::AuthorityInfoAccess(access) = extension.parsed_extension() else { return None };
        access.accessdescs.iter().find_map(|entry| match entry.access_location {
            GeneralName::URI(url) if entry.access_method.to_id_string() == CA_ISSUERS => Some(url.to_owned()),
            _ => None,
        })
    })
}

/// The domains that `certificate` does not cover according to the rules for clients (RFC 6120 §13.7.2, RFC 9525 §6).
pub fn uncovered(certificate: &X509Certificate<'_>, domains: &[String]) -> Vec<String> {
    let names = alternative_names(certificate);
    let is_covered = |domain: &str| names.iter().any(|name| covers(name, "_xmpp-client.", domain));
    domains.iter().filter(|domain| !is_covered(domain)).cloned().collect()
}

/// Whether `certificate` has `domain` as an XmppAddr, or as an SRV-ID for servers (RFC 6120 §13.7.1.2.1).
pub fn has_xmpp_server_name(certificate: &X509Certificate<'_>, domain: &str) -> bool {
    let mut names = alternative_names(certificate).iter();
    names.any(|name| matches!(name, GeneralName::OtherName(..)) && covers(name, "_xmpp-server.", domain))
}

/// The domains and wildcards that `certificate` names in any form, in A-labels and lower case.
pub(crate) fn domain_names(certificate: &X509Certificate<'_>) -> Vec<String> {
    let names = alternative_names(certificate).iter().filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(*name),
        GeneralName::OtherName(kind, value) => match kind.to_id_string().as_str() {
            SRV_NAME => other_name(value)?.split_once('.').map(|(_, domain)| domain),
            XMPP_ADDRESS => other_name(value),
            _ => None,
        },
        _ => None,
    });
    names.map(|name| a_label(name).to_ascii_lowercase()).collect()
}

fn alternative_names<'a>(certificate: &'a X509Certificate<'a>) -> &'a [GeneralName<'a>] {
    let names = certificate.subject_alternative_name().ok().flatten();
    names.map(|names| names.value.general_names.as_slice()).unwrap_or_default()
}

/// `service` is the first label of an SRV-ID, with its dot.
fn covers(name: &GeneralName<'_>, service: &str, domain: &str) -> bool {
    match name {
        GeneralName::DNSName(name) => is_dns_match(name, domain),
        GeneralName::IPAddress(bytes) => match domain.trim_matches(['[', ']']).parse() {
            Ok(IpAddr::V4(address)) => *bytes == address.octets(),
            Ok(IpAddr::V6(address)) => *bytes == address.octets(),
            Err(_) => false,
        },
        GeneralName::OtherName(kind, value) => {
            let Some(name) = other_name(value) else { return false };
            match kind.to_id_string().as_str() {
                SRV_NAME => name.strip_prefix(service).is_some_and(|name| is_dns_match(name, domain)),
                XMPP_ADDRESS => name == domain,
                _ => false,
            }
        }
        _ => false,
    }
}

/// RFC 9525 §6.3: compares A-labels without regard to case. If the first label is `*`, it matches any one label.
fn is_dns_match(name: &str, domain: &str) -> bool {
    let domain = a_label(domain);
    if name.eq_ignore_ascii_case(&domain) {
        return true;
    }
    let rest = domain.split_once('.').map(|(_, rest)| rest);
    rest.zip(name.strip_prefix("*.")).is_some_and(|(rest, name)| rest.eq_ignore_ascii_case(name))
}

/// RFC 5280 §4.2.1.6: the text of an `otherName`, which is inside another tag.
fn other_name(value: &[u8]) -> Option<&str> {
    let (_, outer) = Any::from_der(value).ok()?;
    let (_, inner) = Any::from_der(outer.data).ok()?;
    std::str::from_utf8(inner.data).ok()
}

#[cfg(test)]
mod tests {
    use rcgen::string::Ia5String;
    use rcgen::{CertificateParams, KeyPair, OtherNameValue, SanType};

    use super::*;

    /// Made by `openssl x509 -req` without extensions.
    const VERSION_1: &str = "-----BEGIN CERTIFICATE-----
MIIBJDCBywIUE8oiRPPX6OywUWKHjshr+9ELFuUwCgYIKoZIzj0EAwIwFDESMBAG
A1UEAwwJbG9jYWxob3N0MCAXDTI2MTIxODIzNTEwMloYDzIxMjYxMTI0MjM1MTAy
WjAUMRIwEAYDVQQDDAlsb2NhbGhvc3QwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNC
AAStBTHFdugURx8UsjZsuzxO9ExJO7K3Qf8/gK9KFaPAWLi5qLLJQG+Jgs9w6lBR
Hyd4Un1hVyh9G/qTtUC43LUVMAoGCCqGSM49BAMCA0gAMEUCIDaaLKM5f3XDlcC2
fDi4a0CXFHCbE1FRZhogY1JDltsPAiEAjPWzwAMTd/Ryd6niSYWYFqsdsYI/8vJf
zRJGoaJ1RME=
-----END CERTIFICATE-----
";

    fn not_covered(names: Vec<SanType>, domains: &[&str]) -> Vec<String> {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.subject_alt_names = names;
        let certificate = params.self_signed(&key).unwrap();
        let domains: Vec<String> = domains.iter().map(|domain| (*domain).to_owned()).collect();
        uncovered(&parse(certificate.der()).unwrap(), &domains)
    }

    fn dns(name: &str) -> SanType {
        SanType::DnsName(name.try_into().unwrap())
    }

    #[test]
    fn a_domain_is_covered_as_clients_see_it() {
        let names = || vec![dns("Example.ORG"), dns("*.example.net"), dns("xn--bcher-kva.example")];
        assert_eq!(
            not_covered(
                names(),
                &["example.org", "chat.example.net", "bücher.example", "bücher.example.net"]
            ),
            Vec::<String>::new()
        );
        let others = ["chat.example.org", "example.net", "a.b.example.net", "bucher.example", "example"];
        assert_eq!(not_covered(names(), &others), others);
        assert_eq!(not_covered(Vec::new(), &["localhost"]), ["localhost"]);
        let address = SanType::IpAddress([192, 0, 2, 1].into());
        assert_eq!(not_covered(vec![address], &["192.0.2.1", "192.0.2.2"]), ["192.0.2.2"]);
    }

    #[test]
    fn names_of_xmpp_count() {
        let other = |kind: u64, name: &str| {
            let value = OtherNameValue::Utf8String(name.to_owned());
            SanType::OtherName((vec![1, 3, 6, 1, 5, 5, 7, 8, kind], value))
        };
        let names = vec![
            other(7, "_xmpp-client.a.example"),
            other(5, "b.example"),
            other(7, "_xmpp-server.c.example"),
            other(3, "d.example"),
            SanType::Rfc822Name(Ia5String::try_from("e.example").unwrap()),
        ];
        let domains = ["a.example", "b.example", "c.example", "d.example", "e.example"];
        assert_eq!(not_covered(names, &domains), domains[2..]);
    }

    #[test]
    fn what_is_wrong_with_a_file_is_named_with_the_cure() {
        let dir = tempfile::tempdir().unwrap();
        let certificate = dir.path().join("c.pem");
        let key = dir.path().join("k.pem");
        let own = KeyPair::generate().unwrap();
        let other = KeyPair::generate().unwrap();
        let signed = |key: &KeyPair| CertificateParams::default().self_signed(key).unwrap().pem();
        let error = |chain: &[u8], private: &[u8]| {
            std::fs::write(&certificate, chain).unwrap();
            std::fs::write(&key, private).unwrap();
            read_pair(&certificate, &key).map_or_else(|error| error.to_string(), |_| String::new())
        };
        let chain = signed(&own);
        let private = own.serialize_pem();
        assert_eq!(error(chain.as_bytes(), private.as_bytes()), "");
        let marked = [b"\xef\xbb\xbf", chain.replace('\n', "\r\n").as_bytes()].concat();
        assert_eq!(error(&marked, private.as_bytes()), "");

        let wide: Vec<u8> = format!("\u{feff}{private}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(error(chain.as_bytes(), &wide), "");

        let turned = signed(&other) + &chain;
        assert_eq!(error(turned.as_bytes(), private.as_bytes()), "");
        for (chain, private, words) in [
            (VERSION_1, private.as_bytes(), "c.pem: is an X.509 v1 certificate"),
            (&chain, other.serialize_pem().as_bytes(), "the key belongs to a different certificate"),
            (&chain, &own.serialize_der(), "k.pem: is a binary file"),
            (&turned[..turned.len() - 40], private.as_bytes(), DAMAGED_PEM),
            (&chain, b"-----BEGIN ENCRYPTED PRIVATE KEY-----\nMA==\n", "k.pem: the key has a passphrase"),
            (
                &chain,
                b"-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\nMA==\n-----END RSA PRIVATE KEY-----\n",
                "k.pem: the key has a passphrase",
            ),
        ] {
            let error = error(chain.as_bytes(), private);
            assert!(error.contains(words), "{error}");
        }
    }
}
