//! Chooses the previous server's certificates. Both servers match certificates with keys, issuers and names by their content, so
//! this does too.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use rustls_pki_types::CertificateDer;
use toml::{Table, Value};

use althing_base::config::url_host;
use althing_base::runtime::clock;
use althing_base::tls::certificate::{
    OwnCertificate, TlsError, has_key, parse, read_chain, read_keys, read_trusted, uncovered, validity,
};
use althing_base::tls::chain::Issuers;
use althing_moving::configuration::{Files, Translation};
use althing_proto::time::Timestamp;
use althing_storage::x509::PrivateKey;

use super::disk::{Disk, MAX_PATHS, check_size, is_absent};

/// OpenSSL also completes a chain from the system's CA certificates. These are the files of Debian and of Red Hat.
const SYSTEM_ISSUERS: [&str; 2] = ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];

/// A file with more certificates than this is a bundle of CAs, which must not be sent to clients.
const MAX_CHAIN: usize = 8;

/// A valid certificate of the previous server, with its key.
pub(super) struct Pair {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
    /// The key, and the complete chain.
    pub(super) own: OwnCertificate,
    /// Whether the server gets that chain by reading the two files.
    pub(super) is_usable_in_place: bool,
    /// The files that give the chain and the key when they are joined. Empty if they have too much else in them.
    pub(super) parts: Vec<PathBuf>,
    /// The served names that it covers.
    names: Vec<String>,
    expires: Timestamp,
}

/// The result of the search.
pub(super) struct Choice {
    /// The default certificate comes first.
    pub(super) pairs: Vec<Pair>,
    /// The files that cannot be used, each with the reason.
    pub(super) problems: BTreeSet<(PathBuf, String)>,
}

/// A certificate or a key, and the file that has it.
struct Found<T> {
    file: PathBuf,
    item: T,
}

/// Reads the files that `translation` names, and takes as few certificates as cover its names.
pub(super) fn choose(translation: &Translation) -> Choice {
    let mut choice = Choice { pairs: Vec::new(), problems: BTreeSet::new() };
    let mut certificates = Vec::new();
    let mut keys = Vec::new();
    for file in choice.find(&translation.certificates) {
        certificates.extend(choice.take(&file, read_chain(&file)));
        keys.extend(choice.take(&file, read_keys(&file)));
    }

    let authorities = authorities(translation);
    let mut pool: Vec<&Found<CertificateDer<'static>>> = certificates.iter().chain(&authorities).collect();
    pool.retain(|found| expiry(&found.item).is_ok());
    let search = Search {
        names: served_names(translation),
        keys,
        issuers: Issuers::new(pool.iter().map(|found| &found.item)),
        pool,
    };
    let mut candidates = Vec::new();
    for certificate in &certificates {
        match search.pair(certificate) {
            Ok(pair) => candidates.extend(pair),
            Err(problem) => drop(choice.problems.insert((certificate.file.clone(), problem))),
        }
    }

    // Of `cert.pem` and `fullchain.pem`, the second needs no copy, so renewals apply.
    candidates.sort_by_key(|pair| {
        let has_first_domain = search.names.first().is_some_and(|domain| pair.names.contains(domain));
        Reverse((
            has_first_domain,
            pair.names.len(),
            pair.expires,
            pair.is_usable_in_place,
            pair.own.chain.len(),
        ))
    });
    for pair in candidates {
        let is_new = |name| choice.pairs.iter().all(|known| !known.names.contains(name));
        if choice.pairs.is_empty() || pair.names.iter().any(is_new) {
            choice.pairs.push(pair);
        }
    }
    choice
}

impl Choice {
    /// The files that match `patterns`, and that are safe to read.
    fn find(&mut self, patterns: &[PathBuf]) -> Vec<PathBuf> {
        let mut paths = BTreeSet::new();
        for pattern in patterns {
            match Disk.find(pattern) {
                Ok(found) => paths.extend(found),
                // Prosody's directory is optional.
                Err(error) if is_absent(&error) => {}
                Err(error) => drop(self.problems.insert((pattern.clone(), error.to_string()))),
            }
        }

        // certbot renews the complete chain beside its parts.
        let leaves = paths.iter().filter(|path| path.ends_with("cert.pem"));
        let chains: Vec<PathBuf> = leaves.map(|path| path.with_file_name("fullchain.pem")).collect();
        paths.extend(chains.into_iter().filter(|path| path.exists()));

        let mut files = Vec::new();
        for path in paths.into_iter().filter(|path| !path.is_dir()) {
            match check_size(&path) {
                Ok(()) if files.len() < MAX_PATHS => files.push(path),
                Ok(()) => drop(self.problems.insert((path, "there are too many files".to_owned()))),
                Err(error) => drop(self.problems.insert((path, error.to_string()))),
            }
        }
        files
    }

    /// The certificates or keys of `file`. It is no problem if it has none.
    fn take<T>(&mut self, file: &Path, items: Result<Vec<T>, TlsError>) -> Vec<Found<T>> {
        let problem = match items {
            Ok(items) => {
                return items.into_iter().map(|item| Found { file: file.to_owned(), item }).collect();
            }
            Err(TlsError::Absent { .. }) => return Vec::new(),
            Err(TlsError::Unreadable { error, .. }) => error.to_string(),
            Err(TlsError::Content { what, .. }) if what.starts_with("is ") => format!("it {what}"),
            Err(TlsError::Content { what, .. }) => what,
            Err(error) => error.to_string(),
        };
        self.problems.insert((file.to_owned(), problem));
        Vec::new()
    }
}

/// The CA certificates of the previous server. A missing one shows when the resulting chain is checked.
fn authorities(translation: &Translation) -> Vec<Found<CertificateDer<'static>>> {
    let named = translation.issuers.iter().flat_map(|pattern| Disk.find(pattern).unwrap_or_default());
    let files = named.take(MAX_PATHS).chain(SYSTEM_ISSUERS.map(PathBuf::from));

    let mut found = Vec::new();
    for file in files.filter(|file| check_size(file).is_ok()) {
        let certificates = read_trusted(&file).unwrap_or_default();
        found.extend(certificates.into_iter().map(|item| Found { file: file.clone(), item }));
    }
    found
}

/// The names for which clients and remote servers may expect a certificate. The first domain comes first.
fn served_names(translation: &Translation) -> Vec<String> {
    let Translation { domains, settings, .. } = translation;
    let mut names = domains.clone();
    for prefix in ["conference", "pubsub", "upload"] {
        names.extend(domains.iter().map(|domain| format!("{prefix}.{domain}")));
    }

    let tables =
        ["xmpp.hosts", "components.external"].into_iter().filter_map(|key| settings.get(key)?.as_array());
    let values = tables.flatten().filter_map(Value::as_table).flat_map(Table::values);
    names.extend(values.filter_map(Value::as_str).map(str::to_owned));
    names.extend(settings.get("upload.url").and_then(|url| url_host(url.as_str()?)));
    names
}

/// When a certificate that is valid now expires.
fn expiry(certificate: &CertificateDer<'_>) -> Result<Timestamp, String> {
    let (begins, expires) = validity(&parse(certificate).map_err(|error| error.to_string())?);
    if (begins..=expires).contains(&clock::now()) {
        Ok(expires)
    } else {
        Err(format!("it is only valid from {} to {}", begins.to_xep0082(), expires.to_xep0082()))
    }
}

/// The parts from which pairs are assembled.
struct Search<'a> {
    names: Vec<String>,
    keys: Vec<Found<PrivateKey>>,
    /// All certificates that are valid now.
    pool: Vec<&'a Found<CertificateDer<'static>>>,
    issuers: Issuers<'a>,
}

impl Search<'_> {
    /// `None` for a certificate that has neither a key nor a served name, such as a CA's.
    fn pair(&self, certificate: &Found<CertificateDer<'static>>) -> Result<Option<Pair>, String> {
        let Found { file, item: leaf } = certificate;
        let uncovered = uncovered(&parse(leaf).map_err(|error| error.to_string())?, &self.names);
        let names: Vec<String> =
            self.names.iter().filter(|name| !uncovered.contains(name)).cloned().collect();

        // If several files have the key, the nearest one is renewed together with the certificate.
        let keys = self.keys.iter().filter(|key| has_key(leaf, &key.item));
        let Some(key) = keys.min_by_key(|key| (key.file != *file, key.file.parent() != file.parent())) else {
            return if names.is_empty() { Ok(None) } else { Err("no usable key belongs to it".to_owned()) };
        };
        let expires = expiry(leaf)?;

        // From a file with the certificates of several domains, the server takes only the first.
        let in_place = OwnCertificate::read(file, &key.file).map_err(|error| error.to_string())?.chain;
        let is_first = in_place.first() == Some(leaf);
        let mut chain = if is_first { in_place } else { vec![leaf.clone()] };

        let top = Issuers::new(&chain).above(leaf).last().copied().unwrap_or(leaf);
        let missing = self.issuers.above(top);
        let file_of = |issuer: &CertificateDer<'_>| {
            self.pool.iter().find(|found| found.item == *issuer).map(|found| found.file.clone())
        };
        let mut parts = vec![file.clone()];
        for part in missing.iter().copied().filter_map(file_of).chain([key.file.clone()]) {
            if !parts.contains(&part) {
                parts.push(part);
            }
        }
        let is_bundle =
            |part: &PathBuf| self.pool.iter().filter(|found| found.file == *part).count() > MAX_CHAIN;
        if !is_first || parts.iter().any(is_bundle) {
            parts.clear();
        }

        let is_usable_in_place = is_first && missing.is_empty();
        chain.extend(missing.into_iter().cloned());

        Ok(Some(Pair {
            certificate: file.clone(),
            key: key.file.clone(),
            own: OwnCertificate { chain, key: key.item.clone() },
            is_usable_in_place,
            parts,
            names,
            expires,
        }))
    }
}
