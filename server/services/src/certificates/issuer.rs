//! Issues the certificate of this node with the key of the cluster's CA (`cluster.ca_key`).

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use rcgen::{
    CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData,
    SignatureAlgorithm,
};
use rustls::SignatureScheme;
use rustls::sign::{CertifiedKey, Signer};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use time::OffsetDateTime;

use althing_base::tls::certificate::{OwnCertificate, TlsError, parse, read_keys};
use althing_proto::time::Timestamp;

const DAY: Duration = Duration::from_hours(24);
/// How long a certificate is valid.
const CERTIFICATE_VALIDITY: Duration = DAY.saturating_mul(90);
/// The age at which it is replaced.
const RENEWAL_AGE: Duration = DAY.saturating_mul(30);

/// How long the certificate of a command is valid. It is checked only when a connection begins.
const COMMAND_VALIDITY: Duration = Duration::from_hours(1);

/// A certificate and its key as PEM. They are never written to disk.
pub(super) struct PemPair {
    pub(super) certificate: Vec<u8>,
    pub(super) key: Vec<u8>,
}

impl PemPair {
    /// Reads `cluster.certificate` and `cluster.key`.
    pub(super) fn read(certificate: &Path, key: &Path) -> Result<Self, TlsError> {
        let own = OwnCertificate::read(certificate, key)?;
        Ok(PemPair { certificate: own.chain_pem().into_bytes(), key: own.key_pem().into_bytes() })
    }
}

/// Issues a certificate for the node `name`. `bundle` is the content of `cluster.ca`: it may have several CAs, and the
/// one with the key in `key_file` signs.
///
/// # Errors
/// The key cannot be read, or belongs to none of the CAs.
pub(super) fn issue(bundle: &[u8], key_file: &Path, name: &str, now: Timestamp) -> anyhow::Result<PemPair> {
    let issuer = load(bundle, key_file).context("cluster.ca_key")?;
    let now = OffsetDateTime::UNIX_EPOCH + Duration::from_millis(now.as_millis());
    let mut params = CertificateParams::new([name.to_owned()]).context("node.name")?;
    params.distinguished_name.push(DnType::CommonName, name);
    // Valid since yesterday, because clocks differ.
    (params.not_before, params.not_after) = (now - DAY, now + CERTIFICATE_VALIDITY);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    sign(&params, &issuer)
}

/// Issues a certificate for a command with `--server`. It has no DNS name, so no node accepts it on a link.
///
/// # Errors
/// See [`issue`].
pub(super) fn issue_for_command(bundle: &[u8], key_file: &Path, now: Timestamp) -> anyhow::Result<PemPair> {
    let issuer = load(bundle, key_file).context("cluster.ca_key")?;
    let now = OffsetDateTime::UNIX_EPOCH + Duration::from_millis(now.as_millis());
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "althing command");
    (params.not_before, params.not_after) = (now - DAY, now + COMMAND_VALIDITY);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    sign(&params, &issuer)
}

fn sign(params: &CertificateParams, issuer: &Issuer<'_, CaKey>) -> anyhow::Result<PemPair> {
    let key = KeyPair::generate()?;
    let certificate = params.signed_by(&key, issuer).context("cluster.ca_key cannot sign")?;
    Ok(PemPair { certificate: certificate.pem().into_bytes(), key: key.serialize_pem().into_bytes() })
}

/// PURE: whether a certificate that was issued at `issued` has to be replaced. That includes a clock that was set back.
pub(super) fn is_due(issued: Timestamp, now: Timestamp) -> bool {
    now.since(issued) >= RENEWAL_AGE || issued.since(now) >= DAY / 2
}

fn load(bundle: &[u8], key_file: &Path) -> anyhow::Result<Issuer<'static, CaKey>> {
    let file = key_file.display();
    let unsupported =
        || format!("{file}: the key must be ECDSA P-256 or P-384, Ed25519, or RSA with 2048 to 4096 bits");
    let key = read_keys(key_file)?.into_iter().next().with_context(unsupported)?.signing;

    let has_key = |ca: &CertificateDer<'static>| {
        CertifiedKey::new(vec![ca.clone()], Arc::clone(&key)).keys_match().is_ok()
    };
    let ca = CertificateDer::pem_slice_iter(bundle).flatten().find(has_key).with_context(|| {
        format!(
            "{file} is not the key of a certificate in cluster.ca: use ca.pem and ca.key from the same run \
             of `althing cert cluster`"
        )
    })?;

    let schemes = [
        (SignatureScheme::ECDSA_NISTP256_SHA256, &rcgen::PKCS_ECDSA_P256_SHA256),
        (SignatureScheme::ECDSA_NISTP384_SHA384, &rcgen::PKCS_ECDSA_P384_SHA384),
        (SignatureScheme::ED25519, &rcgen::PKCS_ED25519),
        (SignatureScheme::RSA_PKCS1_SHA256, &rcgen::PKCS_RSA_SHA256),
    ];
    let usable =
        schemes.into_iter().find_map(|(scheme, algorithm)| Some((key.choose_scheme(&[scheme])?, algorithm)));
    let (signer, algorithm) = usable.with_context(unsupported)?;

    let public = parse(&ca)?.public_key().subject_public_key.data.to_vec();
    Issuer::from_ca_cert_der(&ca, CaKey { signer, algorithm, public }).context(
        "its certificate in cluster.ca cannot be used to sign: make a CA with `althing cert cluster`",
    )
}

/// The key of a CA. rcgen itself reads only PKCS #8, but cert-manager and OpenSSL also write PKCS #1 and SEC 1.
struct CaKey {
    signer: Box<dyn Signer>,
    algorithm: &'static SignatureAlgorithm,
    public: Vec<u8>,
}

impl PublicKeyData for CaKey {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.algorithm
    }
}

impl rcgen::SigningKey for CaKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.signer.sign(message).map_err(|_| rcgen::Error::RemoteKeyError)
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, IsCa};

    use althing_base::config::Config;
    use althing_base::runtime::clock;

    use super::super::NodeCertificate;
    use super::*;

    /// The certificate and the key of a CA that another program has made.
    fn authority(algorithm: &'static SignatureAlgorithm) -> (String, String) {
        let key = KeyPair::generate_for(algorithm).unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::OrganizationName, "Example");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
    }

    fn config(dir: &Path, bundle: &str, key: &str) -> Config {
        std::fs::write(dir.join("ca.pem"), bundle).unwrap();
        std::fs::write(dir.join("ca.key"), key).unwrap();
        let mut config = Config::default();
        (config.cluster.ca, config.cluster.ca_key) = (Some(dir.join("ca.pem")), Some(dir.join("ca.key")));
        config
    }

    #[test]
    fn other_nodes_accept_the_certificate_of_any_ca_in_the_bundle() {
        let dir = tempfile::tempdir().unwrap();
        let all = [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384, &rcgen::PKCS_ED25519]
            .map(authority);
        let bundle: String = all.iter().map(|(certificate, _)| certificate.as_str()).collect();
        for (_, key) in &all {
            let made = NodeCertificate::load(&config(dir.path(), &bundle, key), clock::now()).unwrap();
            assert_eq!(made.refused, None);
        }
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2, "nothing is written");
    }

    #[test]
    fn a_certificate_is_renewed_long_before_it_expires() {
        let dir = tempfile::tempdir().unwrap();
        let (certificate, key) = authority(&rcgen::PKCS_ECDSA_P256_SHA256);
        let config = config(dir.path(), &certificate, &key);
        let start = clock::now();
        let first = NodeCertificate::load(&config, start).unwrap();
        assert!(!first.is_due(start) && !first.is_due(start.after(DAY * 29)));
        let later = start.after(DAY * 30);
        assert!(first.is_due(later) && first.until > later.after(DAY * 59));
        let second = NodeCertificate::load(&config, later).unwrap();
        assert!(second.refused.is_none() && second.until > first.until);
        assert!(second.is_due(start), "the clock was set back");
    }

    #[test]
    fn errors_say_what_to_do_and_show_nothing_of_the_key() {
        let dir = tempfile::tempdir().unwrap();
        let [(certificate, key), (_, other)] = [&rcgen::PKCS_ECDSA_P256_SHA256; 2].map(authority);
        let error = |key: &str| {
            format!(
                "{:#}",
                NodeCertificate::load(&config(dir.path(), &certificate, key), clock::now()).err().unwrap()
            )
        };
        let foreign = error(&other);
        assert!(
            foreign.starts_with("cluster.ca_key: ") && foreign.contains("not the key of a certificate"),
            "{foreign}"
        );
        assert!(error(&certificate).ends_with("ca.key: holds no private key"));
        let truncated = error(&key[..key.len() / 2]);
        assert!(truncated.ends_with("or the text between them, are damaged"), "{truncated}");
    }
}
