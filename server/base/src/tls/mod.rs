//! TLS for the listeners: certificates, ALPN and channel binding.

pub mod certificate;
pub mod chain;
mod formats;
pub mod sni;
pub mod trust;

use std::borrow::Cow;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use ring::digest;
use rustls::server::{NoServerSessionStorage, ServerConfig};
use rustls::{ProtocolVersion, ServerConnection, SupportedProtocolVersion};
use x509_parser::prelude::X509Certificate;
use x509_parser::signature_algorithm::SignatureAlgorithm;

use althing_proto::time::Timestamp;
use althing_storage::x509::Groups;

use crate::config::{Config, Tls, TlsVersion};
use crate::runtime::clock;
use crate::tls::certificate::{FilesHash, TlsError};
use crate::tls::sni::{Certificates, Files, IssuedCertificates, Source};

/// XEP-0368 §5: the application protocol of direct TLS.
pub(crate) const ALPN_CLIENT: &[u8] = b"xmpp-client";

/// RFC 9113 §3.1: the application protocol of the HTTPS port for HTTP/2.
pub const ALPN_HTTP2: &[u8] = b"h2";

/// RFC 7301 §6: the same for HTTP/1.1. Browsers offer only this one for a WebSocket.
const ALPN_HTTP: &[u8] = b"http/1.1";

/// RFC 9266 §2: the label of `tls-exporter`.
const EXPORTER_LABEL: &[u8] = b"EXPORTER-Channel-Binding";

/// What a listener speaks after the handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Service {
    /// XMPP with direct TLS.
    Direct,
    /// XMPP after STARTTLS, or with a component.
    StartTls,
    /// HTTPS.
    Web,
}

/// The TLS configuration of the listeners, created from the certificates. A reload replaces the whole value.
#[derive(Debug, Clone)]
pub struct TlsContext {
    /// For direct TLS: ALPN `xmpp-client` (XEP-0368).
    pub direct: Arc<ServerConfig>,
    /// For STARTTLS: no ALPN.
    pub starttls: Arc<ServerConfig>,
    /// For HTTPS: ALPN `h2` and `http/1.1`.
    pub web: Arc<ServerConfig>,
    /// When the default certificate begins to be valid. Without ACME, this is `tls.certificate`.
    pub not_before: Timestamp,
    /// When the default certificate expires.
    pub not_after: Timestamp,
    /// The files, as they were just before they were read.
    pub files: FilesHash,
    /// All certificates.
    pub certificates: Arc<Certificates>,
    /// The three configurations above accept every client. Most clients get these instead; see [`Groups`].
    usual: ServerConfigs,
    inputs: Inputs,
    /// When the certificates were put in order.
    built: Timestamp,
}

/// A configuration for each [`Service`].
#[derive(Debug, Clone)]
struct ServerConfigs {
    direct: Arc<ServerConfig>,
    starttls: Arc<ServerConfig>,
    web: Arc<ServerConfig>,
}

impl ServerConfigs {
    fn new(
        certificates: &Arc<Certificates>,
        oldest: TlsVersion,
        groups: Groups,
    ) -> Result<Self, rustls::Error> {
        let with_alpn = |alpn| server_config(certificates, oldest, groups, alpn).map(Arc::new);
        Ok(ServerConfigs {
            direct: with_alpn(&[ALPN_CLIENT])?,
            starttls: with_alpn(&[])?,
            web: with_alpn(&[ALPN_HTTP2, ALPN_HTTP])?,
        })
    }
}

/// The inputs of a [`TlsContext`].
#[derive(Debug, Clone)]
struct Inputs {
    files: Files,
    hash: FilesHash,
    min_version: TlsVersion,
    issued: Arc<IssuedCertificates>,
    /// `None` without ACME.
    acme: Option<AcmeNames>,
}

/// The names of a node with ACME, in A-labels.
#[derive(Debug, Clone)]
struct AcmeNames {
    domains: Vec<String>,
    ordered: Vec<String>,
}

impl AcmeNames {
    fn of(config: &Config) -> Option<Self> {
        let domains = config.xmpp.domains.iter().map(|domain| a_label(domain).into_owned()).collect();
        config.acme.enabled.then(|| AcmeNames { domains, ordered: config.acme_names() })
    }
}

impl Inputs {
    fn load(tls: &Tls) -> Result<Self, TlsError> {
        let hash = TlsContext::hash_files(tls);
        Ok(Inputs {
            files: Files::load(tls)?,
            hash,
            min_version: tls.min_version,
            issued: Arc::default(),
            acme: None,
        })
    }
}

impl TlsContext {
    /// Loads the certificates and their keys.
    ///
    /// An expired certificate is loaded too, because refusing to start would help nobody. The caller compares `not_after` with
    /// its clock and logs a warning, and the node does not become ready.
    ///
    /// # Errors
    ///
    /// A file is not configured, is missing or has no certificate or key, or the key belongs to another certificate.
    pub fn load(tls: &Tls) -> Result<Self, TlsError> {
        TlsContext::new(Inputs::load(tls)?)
    }

    /// As [`TlsContext::load`], with the certificates that ACME has `issued`. `None` if the node has no certificate.
    pub fn of(config: &Config, issued: Arc<IssuedCertificates>) -> Result<Option<Self>, TlsError> {
        if !config.has_certificate() {
            return Ok(None);
        }
        TlsContext::new(Inputs { issued, acme: AcmeNames::of(config), ..Inputs::load(&config.tls)? })
            .map(Some)
    }

    /// The same for the domains of `config`. It reads no files.
    pub fn with_domains(&self, config: &Config) -> Result<Self, TlsError> {
        TlsContext::new(Inputs { acme: AcmeNames::of(config), ..self.inputs.clone() })
    }

    /// The same with other certificates from ACME. It reads no files.
    pub fn with_issued(&self, issued: Arc<IssuedCertificates>) -> Result<Self, TlsError> {
        TlsContext::new(Inputs { issued, ..self.inputs.clone() })
    }

    /// The configuration for a new connection to `service`. `domain` is from the stream header before STARTTLS.
    pub fn config(&self, service: Service, groups: Groups, domain: Option<&str>) -> Arc<ServerConfig> {
        let shared = match (groups, service) {
            (Groups::Usual, Service::Direct) => &self.usual.direct,
            (Groups::Usual, Service::StartTls) => &self.usual.starttls,
            (Groups::Usual, Service::Web) => &self.usual.web,
            (Groups::WithP384, Service::Direct) => &self.direct,
            (Groups::WithP384, Service::StartTls) => &self.starttls,
            (Groups::WithP384, Service::Web) => &self.web,
        };
        if domain.is_none() || self.certificates.others.is_empty() {
            return Arc::clone(shared);
        }

        let mut config = ServerConfig::clone(shared);
        config.cert_resolver = self.certificates.resolver(domain);
        Arc::new(config)
    }

    /// The certificates from ACME.
    pub fn issued(&self) -> &Arc<IssuedCertificates> {
        &self.inputs.issued
    }

    /// Whether a certificate from ACME has expired since this was made, so that a file may have to take its place.
    pub fn has_newly_expired(&self, now: Timestamp) -> bool {
        self.issued().values().any(|issued| issued.is_valid(self.built) && !issued.is_valid(now))
    }

    fn new(inputs: Inputs) -> Result<Self, TlsError> {
        let built = clock::now();
        let certificates = Arc::new(match &inputs.acme {
            Some(acme) => Certificates::with_acme(&inputs.files, &inputs.issued, &acme.domains, built)?,
            None => Certificates::of_files(&inputs.files)?,
        });

        let with_groups = |groups| ServerConfigs::new(&certificates, inputs.min_version, groups);
        let ServerConfigs { direct, starttls, web } = with_groups(Groups::WithP384)?;
        let usual = with_groups(Groups::Usual)?;

        Ok(TlsContext {
            direct,
            starttls,
            web,
            usual,
            not_before: certificates.default.not_before,
            not_after: certificates.default.not_after,
            files: inputs.hash,
            certificates,
            inputs,
            built,
        })
    }

    /// The present hash of the files that [`TlsContext::load`] reads. Blocks.
    pub fn hash_files(tls: &Tls) -> FilesHash {
        let others = tls.certificates.iter().flat_map(|files| [&files.certificate, &files.key]);
        FilesHash::of_all(tls.certificate.iter().chain(&tls.key).chain(others))
    }

    /// The domains that no certificate covers, and for which none is ordered. Their clients refuse the one that they get.
    pub fn uncovered(&self, domains: &[String]) -> Vec<String> {
        let ordered = self.inputs.acme.as_ref().map_or(&[][..], |acme| &acme.ordered);
        let is_covered = |domain: &str| {
            let chosen = self.certificates.choose(Some(domain));
            (chosen.source != Source::SelfSigned && chosen.covers(domain))
                || ordered.iter().any(|name| *name == a_label(domain))
        };
        domains.iter().filter(|domain| !is_covered(domain)).cloned().collect()
    }

    /// When the first of all certificates expires. Zero if there is only a self-signed one.
    pub fn first_expiry(&self) -> Timestamp {
        let all = self.certificates.others.iter().chain([&self.certificates.default]);
        let real = all.filter(|certificate| certificate.source != Source::SelfSigned);
        real.map(|certificate| certificate.not_after).min().unwrap_or(Timestamp::from_millis(0))
    }

    /// Whether clients of the first domain get a self-signed certificate, because the authority has issued none yet.
    pub fn is_self_signed(&self) -> bool {
        self.certificates.default.source == Source::SelfSigned
    }

    /// From when on the node is not ready. With ACME it stays ready, because a load balancer has to pass on the challenge.
    pub fn ready_until(&self) -> Timestamp {
        if self.inputs.acme.is_some() { Timestamp::from_millis(u64::MAX) } else { self.not_after }
    }

    /// Defects that concern only some domains, and so do not stop the node: an entry of `tls.certificates` that is not valid at
    /// `now`, and services whose names other servers miss.
    pub fn warnings(&self, config: &Config, now: Timestamp) -> Vec<String> {
        let mut warnings = Vec::new();
        let files = &self.inputs.files;
        let main = if self.inputs.acme.is_some() { files.main.as_ref() } else { None };
        let main = main.into_iter().map(|main| ("tls.certificate", main));
        for (key, file) in main.chain(files.others.iter().map(|other| ("tls.certificates", other))) {
            if !file.is_valid(now) {
                let from = file.not_before.to_xep0082();
                let until = file.not_after.to_xep0082();
                let path = file.path.display();
                warnings.push(format!("{key}: {path} is only valid from {from} to {until}"));
            }
        }

        let uncovered = self.uncovered(&config.federated_services());
        if !uncovered.is_empty() {
            warnings.push(format!(
                "no certificate covers {}: many remote servers will refuse these services; add the names to \
                 the certificate, and give each a DNS record",
                uncovered.join(", ")
            ));
        }

        let uncovered = self.uncovered(&config.tls_site_hosts());
        if !uncovered.is_empty() {
            warnings.push(format!(
                "web.sites: no certificate covers {}, so browsers will show a warning; add the names to the certificate",
                uncovered.join(", ")
            ));
        }
        warnings
    }

    /// Whether `tls.certificate` is valid at `now`, or else ACME replaces it.
    pub fn is_valid(&self, now: Timestamp) -> bool {
        self.inputs.acme.is_some() || (self.not_before..=self.not_after).contains(&now)
    }
}

/// Returns the channel binding data of a finished handshake: `tls-exporter` (RFC 9266) and `tls-server-end-point`.
///
/// The exporter value is unique for each connection only in TLS 1.3, or in TLS 1.2 with the extended master secret. The library
/// does not tell whether the latter was used, so the value is returned for TLS 1.3 only (RFC 9266 §4.2).
///
/// `domain` must be the one that [`TlsContext::config`] got, so that the binding names the certificate that was sent.
pub fn channel_bindings(
    connection: &ServerConnection,
    context: &TlsContext,
    domain: Option<&str>,
) -> (Option<Vec<u8>>, Option<Vec<u8>>) {
    let exporter = (connection.protocol_version() == Some(ProtocolVersion::TLSv1_3))
        .then(|| connection.export_keying_material([0_u8; 32], EXPORTER_LABEL, None).ok())
        .flatten()
        .map(|bytes| bytes.to_vec());
    (exporter, context.certificates.choose_for_stream(connection.server_name(), domain).end_point.clone())
}

/// The versions from `oldest` on.
pub fn versions(oldest: TlsVersion) -> &'static [&'static SupportedProtocolVersion] {
    static ONLY_1_3: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13];
    match oldest {
        TlsVersion::V1_2 => rustls::ALL_VERSIONS,
        TlsVersion::V1_3 => ONLY_1_3,
    }
}

fn server_config(
    certificates: &Arc<Certificates>,
    oldest: TlsVersion,
    groups: Groups,
    alpn: &[&[u8]],
) -> Result<ServerConfig, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(groups.provider())
        .with_protocol_versions(versions(oldest))?
        .with_no_client_auth()
        .with_cert_resolver(certificates.resolver(None));
    config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
    // A TLS session of one node is unknown to the others, and costs memory.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// RFC 5929 §4.1: the hash of the certificate, by the hash function of its signature, or by SHA-256 instead of MD5 and SHA-1.
pub(super) fn end_point(der: &[u8], certificate: &X509Certificate<'_>) -> Option<Vec<u8>> {
    let algorithm = SignatureAlgorithm::try_from(&certificate.signature_algorithm).ok()?;
    let oid = match &algorithm {
        SignatureAlgorithm::RSASSA_PSS(parameters) => parameters.hash_algorithm_oid().to_id_string(),
        // This algorithm uses no separate hash function, so the binding is undefined.
        SignatureAlgorithm::ED25519 => return None,
        _ => certificate.signature_algorithm.algorithm.to_id_string(),
    };
    let hash = match oid.as_str() {
        // sha384WithRSAEncryption, ecdsa-with-SHA384, id-sha384
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" | "2.16.840.1.101.3.4.2.2" => &digest::SHA384,
        // sha512WithRSAEncryption, ecdsa-with-SHA512, id-sha512
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" | "2.16.840.1.101.3.4.2.3" => &digest::SHA512,
        // MD5, SHA-1 and SHA-256 with RSA; SHA-1 and SHA-256 with ECDSA; id-sha1, id-sha256
        "1.2.840.113549.1.1.4"
        | "1.2.840.113549.1.1.5"
        | "1.2.840.113549.1.1.11"
        | "1.2.840.10045.4.1"
        | "1.2.840.10045.4.3.2"
        | "1.3.14.3.2.26"
        | "2.16.840.1.101.3.4.2.1" => &digest::SHA256,
        _ => return None,
    };
    Some(digest::digest(hash, der).as_ref().to_vec())
}

/// The certificate for new connections. Empty if none is configured.
#[derive(Default)]
pub struct ServedCertificate(ArcSwapOption<TlsContext>);

impl ServedCertificate {
    /// Serves this certificate.
    pub fn new(tls: Option<Arc<TlsContext>>) -> Self {
        ServedCertificate(ArcSwapOption::new(tls))
    }

    /// The current certificate with its TLS configuration, if one is configured.
    pub fn get(&self) -> Option<Arc<TlsContext>> {
        self.0.load_full()
    }

    /// Replaces the certificate for new connections.
    pub fn set(&self, tls: Option<Arc<TlsContext>>) {
        self.0.store(tls);
    }

    /// As [`ServedCertificate::set`], unless `old` was replaced in the meantime. Returns whether `new` is served.
    pub fn replace(&self, old: &Arc<TlsContext>, new: Arc<TlsContext>) -> bool {
        let before = self.0.compare_and_swap(&Some(Arc::clone(old)), Some(new));
        before.as_ref().is_some_and(|before| Arc::ptr_eq(before, old))
    }
}

/// Converts a domain to A-labels. Returns it unchanged if this is not possible.
pub fn a_label(domain: &str) -> Cow<'_, str> {
    idna::domain_to_ascii_cow(domain.as_bytes(), idna::AsciiDenyList::EMPTY).unwrap_or(Cow::Borrowed(domain))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384};
    use rustls::{ClientConfig, ClientConnection, RootCertStore};
    use rustls_pki_types::CertificateDer;

    use super::*;

    struct TestFiles {
        _dir: tempfile::TempDir,
        tls: Tls,
        der: CertificateDer<'static>,
    }

    fn files(algorithm: &'static rcgen::SignatureAlgorithm) -> TestFiles {
        let dir = tempfile::tempdir().unwrap();
        let pair = KeyPair::generate_for(algorithm).unwrap();
        let certificate =
            CertificateParams::new(vec!["localhost".to_owned()]).unwrap().self_signed(&pair).unwrap();
        let tls = Tls {
            certificate: Some(dir.path().join("c.pem")),
            key: Some(dir.path().join("k.pem")),
            ..Tls::default()
        };
        std::fs::write(dir.path().join("c.pem"), certificate.pem()).unwrap();
        std::fs::write(dir.path().join("k.pem"), pair.serialize_pem()).unwrap();
        TestFiles { _dir: dir, tls, der: certificate.der().clone() }
    }

    fn handshake(
        server: Arc<ServerConfig>,
        root: &CertificateDer<'static>,
        versions: &[&'static SupportedProtocolVersion],
    ) -> Result<(ServerConnection, ClientConnection), rustls::Error> {
        let mut roots = RootCertStore::empty();
        roots.add(root.clone()).unwrap();
        let provider = althing_storage::x509::crypto_provider();
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(versions)
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = vec![ALPN_CLIENT.to_vec()];
        let mut client = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
        let mut server = ServerConnection::new(server).unwrap();
        while client.is_handshaking() || server.is_handshaking() {
            let mut bytes = Vec::new();
            client.write_tls(&mut bytes).unwrap();
            server.read_tls(&mut bytes.as_slice()).unwrap();
            server.process_new_packets()?;
            bytes.clear();
            server.write_tls(&mut bytes).unwrap();
            client.read_tls(&mut bytes.as_slice()).unwrap();
            client.process_new_packets()?;
        }
        Ok((server, client))
    }

    #[test]
    fn both_ends_see_the_same_exporter_in_tls_1_3() {
        let files = files(&PKCS_ECDSA_P256_SHA256);
        let context = TlsContext::load(&files.tls).unwrap();
        let (server, client) =
            handshake(context.direct.clone(), &files.der, &[&rustls::version::TLS13]).unwrap();
        assert_eq!(server.alpn_protocol(), Some(ALPN_CLIENT));
        let expected = client.export_keying_material([0_u8; 32], EXPORTER_LABEL, Some(b"")).unwrap();
        let (exporter, end_point) = channel_bindings(&server, &context, None);
        assert_eq!(exporter.unwrap(), expected);
        assert_eq!(end_point.unwrap(), digest::digest(&digest::SHA256, &files.der).as_ref());
    }

    #[test]
    fn tls_1_2_has_no_exporter_and_can_be_refused() {
        let mut files = files(&PKCS_ECDSA_P256_SHA256);
        let context = TlsContext::load(&files.tls).unwrap();
        let old: &[&'static SupportedProtocolVersion] = &[&rustls::version::TLS12];
        let (server, _) = handshake(context.starttls.clone(), &files.der, old).unwrap();
        assert_eq!(server.alpn_protocol(), None);
        assert_eq!(channel_bindings(&server, &context, None).0, None);
        files.tls.min_version = TlsVersion::V1_3;
        let strict = TlsContext::load(&files.tls).unwrap();
        assert!(handshake(strict.starttls.clone(), &files.der, old).is_err());
    }

    #[test]
    fn end_point_follows_the_signature_hash() {
        let files = files(&PKCS_ECDSA_P384_SHA384);
        let context = TlsContext::load(&files.tls).unwrap();
        let end_point = context.certificates.default.end_point.clone();
        assert_eq!(end_point.unwrap(), digest::digest(&digest::SHA384, &files.der).as_ref());
    }

    #[test]
    fn a_certificate_from_the_authority_goes_before_a_file_until_it_expires() {
        let issued = |name: &str, year: i32| {
            let key = KeyPair::generate().unwrap();
            let mut params = CertificateParams::new([name.to_owned()]).unwrap();
            params.not_after = rcgen::date_time_ymd(year, 1, 1);
            let pem = key.serialize_pem() + &params.self_signed(&key).unwrap().pem();
            (name.to_owned(), crate::tls::sni::Certificate::of_acme(name, &pem).unwrap())
        };
        let sources = |tls: &TlsContext| {
            [None, Some("localhost"), Some("a.example")].map(|name| tls.certificates.choose(name).source)
        };
        let mut config = Config::default();
        let files = files(&PKCS_ECDSA_P256_SHA256);
        config.acme.enabled = true;
        let bare = TlsContext::of(&config, Arc::default()).unwrap().unwrap();
        assert_eq!(sources(&bare), [Source::SelfSigned; 3]);
        assert_eq!(bare.first_expiry().as_millis(), 0);
        let other = bare.with_issued(Arc::new([issued("a.example", 3000)].into())).unwrap();
        assert_eq!(sources(&other), [Source::SelfSigned, Source::SelfSigned, Source::Acme]);

        config.tls = files.tls.clone();
        let both = TlsContext::of(&config, Arc::new([issued("localhost", 3000)].into())).unwrap().unwrap();
        assert_eq!(sources(&both), [Source::Acme; 3]);
        let expired = both
            .with_issued(Arc::new([issued("localhost", 2000), issued("a.example", 3000)].into()))
            .unwrap();
        assert_eq!(sources(&expired), [Source::File, Source::File, Source::Acme]);
    }

    #[test]
    fn errors_name_the_file_and_the_reason() {
        let mut one = files(&PKCS_ECDSA_P256_SHA256);
        let two = files(&PKCS_ECDSA_P256_SHA256);
        let certificate = one.tls.certificate.clone();
        let own_key = std::mem::replace(&mut one.tls.key, two.tls.key.clone());
        let error = TlsContext::load(&one.tls).unwrap_err().to_string();
        assert!(
            error.contains("k.pem does not match") && error.contains("a different certificate"),
            "{error}"
        );

        one.tls.key = certificate;
        let error = TlsContext::load(&one.tls).unwrap_err().to_string();
        assert!(error.ends_with("c.pem: holds no private key"), "{error}");

        one.tls.certificate = own_key;
        let error = TlsContext::load(&one.tls).unwrap_err().to_string();
        assert!(error.ends_with("k.pem: holds no certificate"), "{error}");

        one.tls.certificate = Some("/nowhere/c.pem".into());
        let error = TlsContext::load(&one.tls).unwrap_err().to_string();
        assert!(error.starts_with("/nowhere/c.pem: cannot be read: "), "{error}");
        one.tls.certificate = None;
        assert_eq!(TlsContext::load(&one.tls).unwrap_err().to_string(), "tls.certificate is not set");
    }
}
