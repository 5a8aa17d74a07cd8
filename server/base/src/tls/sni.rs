//! The certificates of a node, and the choice of one by the name that a peer asks for (RFC 6066 §3).

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rcgen::{CertificateParams, DnType, KeyPair};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};

use althing_proto::time::Timestamp;

use super::a_label;
use super::certificate::{TlsError, domain_names, parse, parse_pair, read_pair, uncovered, validity};
use super::end_point;
use crate::config::Tls;

/// Where a certificate comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// A file of `[tls]`.
    File,
    /// The authority of `[acme]`.
    Acme,
    /// The node itself, until it has one from the authority.
    SelfSigned,
}

/// The certificates from the authority of `[acme]`, by name.
pub type IssuedCertificates = BTreeMap<String, Certificate>;

/// A certificate with its key.
#[derive(Debug, Clone)]
pub struct Certificate {
    /// The chain and the key.
    pub key: Arc<CertifiedKey>,
    /// Where it comes from.
    pub source: Source,
    /// The file of the chain. Other sources have a name instead.
    pub path: PathBuf,
    /// `tls-server-end-point` (RFC 5929 §4.1). `None` if the signature does not use exactly one hash function.
    pub end_point: Option<Vec<u8>>,
    /// When it begins to be valid.
    pub not_before: Timestamp,
    /// When it expires.
    pub not_after: Timestamp,
    names: Vec<String>,
}

impl Certificate {
    fn load(path: &Path, key: &Path) -> Result<Self, TlsError> {
        Certificate::new(&read_pair(path, key)?, path, Source::File)
    }

    /// The certificate of the authority for `name`. `pem` has the key and the chain.
    pub fn of_acme(name: &str, pem: &str) -> Result<Self, TlsError> {
        let origin = Path::new(name);
        let certificate = Certificate::new(&parse_pair(pem.as_bytes(), origin)?, origin, Source::Acme)?;
        match certificate.covers(name) {
            true => Ok(certificate),
            false => {
                Err(TlsError::Content { path: origin.to_owned(), what: "is for another name".to_owned() })
            }
        }
    }

    /// A certificate with which the listeners work until the first order is done. Clients show its subject in their warning.
    fn self_signed(domains: &[String]) -> Result<Self, TlsError> {
        let origin = Path::new("self-signed certificate");
        let make = || -> Result<String, rcgen::Error> {
            let key = KeyPair::generate()?;
            let mut params = CertificateParams::new(domains)?;
            params.distinguished_name.push(DnType::CommonName, "Althing has no certificate yet");
            Ok(key.serialize_pem() + &params.self_signed(&key)?.pem())
        };
        let pem =
            make().map_err(|error| TlsError::Content { path: origin.to_owned(), what: error.to_string() })?;
        Certificate::new(&parse_pair(pem.as_bytes(), origin)?, origin, Source::SelfSigned)
    }

    fn new(key: &Arc<CertifiedKey>, path: &Path, source: Source) -> Result<Self, TlsError> {
        let leaf = key.end_entity_cert()?;
        let parsed = parse(leaf)
            .map_err(|error| TlsError::Content { path: path.to_owned(), what: error.to_string() })?;
        let (not_before, not_after) = validity(&parsed);
        Ok(Certificate {
            key: Arc::clone(key),
            source,
            path: path.to_owned(),
            end_point: end_point(leaf, &parsed),
            not_before,
            not_after,
            names: domain_names(&parsed),
        })
    }

    /// Whether the certificate is valid at `now`. A new one from the authority counts although this clock is a little behind.
    pub fn is_valid(&self, now: Timestamp) -> bool {
        now <= self.not_after && (self.not_before <= now || self.source != Source::File)
    }

    /// Whether clients accept the certificate for `domain`.
    pub fn covers(&self, domain: &str) -> bool {
        let leaf = self.key.cert.first().and_then(|leaf| parse(leaf).ok());
        leaf.is_some_and(|leaf| uncovered(&leaf, &[domain.to_owned()]).is_empty())
    }
}

/// The certificates of `[tls]`.
#[derive(Debug, Clone)]
pub struct Files {
    /// `tls.certificate`.
    pub main: Option<Certificate>,
    /// `tls.certificates`.
    pub others: Vec<Certificate>,
}

impl Files {
    /// Reads all files. Blocks.
    pub fn load(tls: &Tls) -> Result<Self, TlsError> {
        let main = tls.certificate.as_deref().map(|certificate| {
            Certificate::load(certificate, tls.key.as_deref().ok_or(TlsError::NotSet("tls.key"))?)
        });
        let others = tls.certificates.iter().map(|files| Certificate::load(&files.certificate, &files.key));
        Ok(Files { main: main.transpose()?, others: others.collect::<Result<_, _>>()? })
    }
}

/// All certificates that a node serves.
#[derive(Debug)]
pub struct Certificates {
    /// It also serves the names that no certificate has.
    pub default: Certificate,
    /// The others.
    pub others: Vec<Certificate>,
    /// For each name, the first certificate that has it: an index into `others`, or `None` for the default.
    by_name: HashMap<String, Option<usize>>,
}

impl Certificates {
    /// The certificates of a node without ACME.
    pub fn of_files(files: &Files) -> Result<Self, TlsError> {
        let main = files.main.as_ref().ok_or(TlsError::NotSet("tls.certificate"))?;
        Ok(Certificates::new([main].into_iter().chain(&files.others).cloned().collect(), 0))
    }

    /// The certificates of a node with ACME. Those from the authority go before files, unless they have expired. The default is
    /// the one for the first of `domains`, which are A-labels, or else `tls.certificate`, or else a self-signed one.
    pub(crate) fn with_acme(
        files: &Files,
        issued: &IssuedCertificates,
        domains: &[String],
        now: Timestamp,
    ) -> Result<Self, TlsError> {
        let (valid, expired): (Vec<_>, Vec<_>) = issued.values().partition(|issued| issued.is_valid(now));
        let main = files.main.as_ref().map(|_| valid.len());
        let all = valid.into_iter().chain(&files.main).chain(&files.others).chain(expired);
        let mut all: Vec<Certificate> = all.cloned().collect();
        let of_domain = domains.first().and_then(|first| all.iter().position(|other| other.covers(first)));
        let default = of_domain.or(main).unwrap_or(all.len());
        if default == all.len() {
            all.push(Certificate::self_signed(domains)?);
        }
        Ok(Certificates::new(all, default))
    }

    /// `default` is an index into `all`.
    fn new(mut all: Vec<Certificate>, default: usize) -> Self {
        let mut by_name = HashMap::new();
        for (index, certificate) in all.iter().enumerate() {
            let place = (index != default).then(|| index - usize::from(index > default));
            for name in &certificate.names {
                by_name.entry(name.clone()).or_insert(place);
            }
        }
        Certificates { default: all.remove(default), others: all, by_name }
    }

    /// The certificate with this name, or with a wildcard for it, or with the name of its parent, or else the default.
    pub fn choose(&self, name: Option<&str>) -> &Certificate {
        self.choose_for_stream(name, None)
    }

    /// As [`Certificates::choose`], after STARTTLS: if `server_name` (SNI) is missing or matches no certificate, the `domain` in
    /// the stream header decides (RFC 6120 §5.4.3.1).
    pub fn choose_for_stream(&self, server_name: Option<&str>, domain: Option<&str>) -> &Certificate {
        if self.others.is_empty() {
            return &self.default;
        }
        server_name.into_iter().chain(domain).find_map(|name| self.find(name)).unwrap_or(&self.default)
    }

    fn find(&self, name: &str) -> Option<&Certificate> {
        let name = a_label(name);
        let found = self.by_name.get(name.as_ref()).or_else(|| {
            let (_, parent) = name.split_once('.')?;
            self.by_name.get(&format!("*.{parent}")).or_else(|| self.by_name.get(parent))
        });
        match found? {
            Some(index) => self.others.get(*index),
            None => Some(&self.default),
        }
    }

    /// Chooses for handshakes. `named` is the domain in the stream header before STARTTLS.
    pub fn resolver(self: &Arc<Self>, named: Option<&str>) -> Arc<dyn ResolvesServerCert> {
        Arc::new(Resolver { certificates: Arc::clone(self), named: named.map(str::to_owned) })
    }
}

#[derive(Debug)]
struct Resolver {
    certificates: Arc<Certificates>,
    named: Option<String>,
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let chosen = self.certificates.choose_for_stream(hello.server_name(), self.named.as_deref());
        Some(Arc::clone(&chosen.key))
    }
}
