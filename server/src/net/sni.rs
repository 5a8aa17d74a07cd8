//! The certificates of a node, and the choice of one by the name that a peer asks for (RFC 6066 §3).

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use althing_proto::time::Timestamp;

use super::certificate::{TlsError, domain_names, parse, read_pair, uncovered, validity};
use super::tls::end_point;
use super::web::a_label;
use crate::config::Tls;

/// A certificate with its key.
#[derive(Debug)]
pub(crate) struct Certificate {
    /// The chain and the key.
    pub(crate) key: Arc<CertifiedKey>,
    /// The file of the chain.
    pub(crate) path: PathBuf,
    /// `tls-server-end-point` (RFC 5929 §4.1). `None` if the signature does not use exactly one hash function.
    pub(crate) end_point: Option<Vec<u8>>,
    /// When it begins to be valid.
    pub(crate) not_before: Timestamp,
    /// When it expires.
    pub(crate) not_after: Timestamp,
    names: Vec<String>,
}

impl Certificate {
    fn load(path: &Path, key: &Path) -> Result<Self, TlsError> {
        let key = read_pair(path, key)?;
        let leaf = key.end_entity_cert()?;
        let parsed = parse(leaf).map_err(|what| TlsError::Content { path: path.to_owned(), what })?;
        let (not_before, not_after) = validity(&parsed);
        Ok(Certificate {
            key: Arc::clone(&key),
            path: path.to_owned(),
            end_point: end_point(leaf, &parsed),
            not_before,
            not_after,
            names: domain_names(&parsed),
        })
    }

    /// Whether clients accept the certificate for `domain`.
    pub(crate) fn covers(&self, domain: &str) -> bool {
        let leaf = self.key.cert.first().and_then(|leaf| parse(leaf).ok());
        leaf.is_some_and(|leaf| uncovered(&leaf, &[domain.to_owned()]).is_empty())
    }
}

/// `tls.certificate` and `tls.certificates`.
#[derive(Debug)]
pub(crate) struct Certificates {
    /// `tls.certificate`, which also serves the names that no certificate has.
    pub(crate) default: Certificate,
    /// `tls.certificates`.
    pub(crate) others: Vec<Certificate>,
    /// For each name, the first certificate that has it: an index into `others`, or `None` for the default.
    by_name: HashMap<String, Option<usize>>,
}

impl Certificates {
    /// Reads all files. Blocks.
    pub(crate) fn load(tls: &Tls) -> Result<Self, TlsError> {
        let certificate = tls.certificate.as_deref().ok_or(TlsError::NotSet("tls.certificate"))?;
        let key = tls.key.as_deref().ok_or(TlsError::NotSet("tls.key"))?;
        let default = Certificate::load(certificate, key)?;
        let others = tls.certificates.iter().map(|files| Certificate::load(&files.certificate, &files.key));
        let others = others.collect::<Result<Vec<_>, _>>()?;
        let mut by_name: HashMap<_, _> = default.names.iter().map(|name| (name.clone(), None)).collect();
        for (index, other) in others.iter().enumerate() {
            for name in &other.names {
                by_name.entry(name.clone()).or_insert(Some(index));
            }
        }
        Ok(Certificates { default, others, by_name })
    }

    /// The certificate with this name, or with a wildcard for it, or with the name of its parent, or else the default.
    pub(crate) fn choose(&self, name: Option<&str>) -> &Certificate {
        let Some(name) = name.filter(|_| !self.others.is_empty()) else { return &self.default };
        let name = a_label(name);
        let found = self.by_name.get(name.as_ref()).or_else(|| {
            let (_, parent) = name.split_once('.')?;
            self.by_name.get(&format!("*.{parent}")).or_else(|| self.by_name.get(parent))
        });
        found.and_then(|index| self.others.get((*index)?)).unwrap_or(&self.default)
    }

    /// Chooses for handshakes. `named` stands in for a missing SNI.
    pub(crate) fn resolver(self: &Arc<Self>, named: Option<&str>) -> Arc<dyn ResolvesServerCert> {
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
        Some(Arc::clone(&self.certificates.choose(hello.server_name().or(self.named.as_deref())).key))
    }
}
