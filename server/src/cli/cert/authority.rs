//! A certificate authority for development servers and clusters: its files, and the certificates that it signs.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use time::OffsetDateTime;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use althing_base::config::read_pem;

use crate::cli::node_user::share;

pub(super) const DAY: Duration = Duration::from_hours(24);
/// Validity of a CA's certificate in days.
pub(super) const CA_DAYS: u32 = 3650;
/// A certificate that is valid for fewer days than this is replaced.
pub(super) const RENEW_DAYS: u32 = 30;

/// The files of a CA, and the name in its certificate.
#[derive(Debug, Clone)]
pub(super) struct Authority {
    /// The certificate.
    pub(super) certificate: PathBuf,
    /// The private key.
    pub(super) key: PathBuf,
    /// The common name. It must never change, because an issuer is created from this name and the key.
    pub(super) common_name: &'static str,
}

/// A CA that can sign certificates.
pub(super) type Signer = Issuer<'static, KeyPair>;

/// The content of a new certificate.
#[derive(Debug)]
pub(super) struct Purpose<'a> {
    pub(super) common_name: &'a str,
    pub(super) names: &'a [SanType],
    pub(super) usages: &'a [ExtendedKeyUsagePurpose],
    pub(super) days: u32,
}

impl Authority {
    /// The CA with the files `ca.pem` and `ca.key` in `dir`.
    pub(super) fn in_dir(dir: &Path, common_name: &'static str) -> Self {
        Authority { certificate: dir.join("ca.pem"), key: dir.join("ca.key"), common_name }
    }

    /// Loads the CA. Returns `None` if a file is missing or damaged, the key does not belong to the certificate, or the CA expires soon.
    pub(super) fn load(&self, now: OffsetDateTime) -> anyhow::Result<Option<Signer>> {
        let read = |path: &Path| match read_pem(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            result => result.with_context(|| format!("{} cannot be read", path.display())),
        };
        Ok(self.parse(&read(&self.certificate)?, &read(&self.key)?, now))
    }

    fn parse(&self, certificate: &[u8], key: &[u8], now: OffsetDateTime) -> Option<Signer> {
        let key = KeyPair::from_pem(std::str::from_utf8(key).ok()?).ok()?;
        let der = CertificateDer::from_pem_slice(certificate).ok()?;
        let (_, parsed) = X509Certificate::from_der(&der).ok()?;
        let fits = parsed.public_key().raw == rcgen::PublicKeyData::subject_public_key_info(&key);
        (fits && lasts(&parsed, now)).then(|| Issuer::new(self.params(now), key))
    }

    /// Creates a new CA, which replaces an older one.
    pub(super) fn make(&self, now: OffsetDateTime) -> anyhow::Result<Signer> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let params = self.params(now);
        let certificate = params.self_signed(&key)?;
        write(&self.key, &key.serialize_pem(), 0o600)?;
        write(&self.certificate, &certificate.pem(), 0o644)?;
        Ok(Issuer::new(params, key))
    }

    /// The name and the usages of the CA. They are the same at every start, so an issuer can be created from the key alone.
    fn params(&self, now: OffsetDateTime) -> CertificateParams {
        let mut params = validity(CertificateParams::default(), now, CA_DAYS);
        params.distinguished_name.push(DnType::CommonName, self.common_name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params
    }
}

/// Creates a key and a certificate signed by `signer`, and writes both.
pub(super) fn issue(
    signer: &Signer,
    purpose: &Purpose<'_>,
    certificate_file: &Path,
    key_file: &Path,
    now: OffsetDateTime,
) -> anyhow::Result<()> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = validity(CertificateParams::default(), now, purpose.days);
    params.distinguished_name.push(DnType::CommonName, purpose.common_name);
    params.subject_alt_names = purpose.names.to_vec();
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = purpose.usages.to_vec();
    params.use_authority_key_identifier_extension = true;
    let certificate = params.signed_by(&key, signer)?;
    write(key_file, &key.serialize_pem(), 0o600)?;
    write(certificate_file, &certificate.pem(), 0o644)
}

/// Whether the certificate in `path` is valid for long enough and covers all names.
pub(super) fn is_good(path: &Path, names: &[SanType], now: OffsetDateTime) -> bool {
    let Ok(pem) = read_pem(path) else { return false };
    let Ok(der) = CertificateDer::from_pem_slice(&pem) else { return false };
    let Ok((_, parsed)) = X509Certificate::from_der(&der) else { return false };
    lasts(&parsed, now) && covers(&parsed, names)
}

/// Whether the certificate covers all names.
pub(super) fn covers(certificate: &X509Certificate<'_>, names: &[SanType]) -> bool {
    let Ok(Some(covered)) = certificate.subject_alternative_name() else { return false };
    let covers = |name: &SanType| {
        covered.value.general_names.iter().any(|have| match (have, name) {
            (GeneralName::DNSName(have), SanType::DnsName(want)) => *have == want.as_str(),
            (GeneralName::IPAddress(have), SanType::IpAddress(IpAddr::V4(want))) => *have == want.octets(),
            (GeneralName::IPAddress(have), SanType::IpAddress(IpAddr::V6(want))) => *have == want.octets(),
            _ => false,
        })
    };
    names.iter().all(covers)
}

/// Valid since yesterday, because clocks differ.
fn validity(mut params: CertificateParams, now: OffsetDateTime, days: u32) -> CertificateParams {
    params.not_before = now - DAY;
    params.not_after = now + DAY * days;
    params
}

fn lasts(certificate: &X509Certificate<'_>, now: OffsetDateTime) -> bool {
    certificate.validity().not_after.timestamp() > (now + DAY * RENEW_DAYS).unix_timestamp()
}

/// Writes a file atomically. It has these permissions from the beginning.
fn write(path: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    let fresh = path.with_extension("new");
    let attempt = || -> std::io::Result<()> {
        let _ = fs::remove_file(&fresh);
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&fresh)?;
        share(&file, &fresh)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&fresh, path)
    };
    attempt().with_context(|| format!("{} cannot be written", path.display()))
}
