//! The certificates from the authority that this node serves, and their copies in its data directory.
//!
//! With the copies, a node has its certificates from its start on, also while its cluster has no majority.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use anyhow::Context as _;
use tracing::{info, warn};

use althing_base::config::{Backend, Config};
use althing_base::tls::sni::{Certificate, IssuedCertificates};
use althing_cluster::durable::{create_private, if_exists};
use althing_cluster::incidents::{Incident, Incidents};
use althing_cluster::members::identity;

use super::schedule::Issued;

/// The folder in `node.data_dir`, with a file `NAME.pem` for each name.
const FOLDER: &str = "acme";

/// The first line of a file is this and the directory of the authority. Readers of PEM skip it (RFC 7468 §2).
const DIRECTORY_LINE: &str = "Directory: ";

/// The certificates of this node, by name.
#[derive(Default)]
pub struct Copies {
    /// `None` if the node has no data directory.
    folder: Option<PathBuf>,
    issued: BTreeMap<String, Issued>,
    /// The same certificates for handshakes. Each change makes a new value.
    served: Arc<IssuedCertificates>,
}

impl Copies {
    /// Reads the files of the configured names. A damaged one is logged, and replaced from the store later. Blocks.
    pub fn load(config: &Config) -> Copies {
        let folder = (config.storage.backend != Backend::Memory).then(|| config.node.data_dir.join(FOLDER));
        let mut copies = Copies { folder, ..Copies::default() };
        for name in config.acme_names() {
            let Some(path) = copies.path(&name) else { break };
            match read(&path, &name) {
                Ok(Some((issued, certificate))) => copies.insert(&name, issued, certificate),
                Ok(None) => {}
                Err(error) => {
                    warn!(
                        path = %path.display(),
                        error = %format!("{error:#}"),
                        "cannot read the local copy of a certificate: it will be loaded from the store"
                    );
                }
            }
        }
        copies
    }

    /// The certificates for handshakes.
    pub fn served(&self) -> &Arc<IssuedCertificates> {
        &self.served
    }

    pub(super) fn get(&self, name: &str) -> Option<&Issued> {
        self.issued.get(name)
    }

    fn path(&self, name: &str) -> Option<PathBuf> {
        self.folder.as_ref().map(|folder| folder.join(format!("{name}.pem")))
    }

    fn insert(&mut self, name: &str, issued: Issued, certificate: Certificate) {
        self.issued.insert(name.to_owned(), issued);
        let mut served = IssuedCertificates::clone(&self.served);
        served.insert(name.to_owned(), certificate);
        self.served = Arc::new(served);
    }

    /// Takes a certificate from the store, unless this node has it already.
    pub(super) async fn take(&mut self, name: &str, issued: &Issued, incidents: &Incidents) {
        if self.get(name).is_some_and(|own| own.pem == issued.pem) {
            return;
        }
        match Certificate::of_acme(name, &issued.pem) {
            Ok(certificate) => self.insert(name, issued.clone(), certificate),
            Err(error) => {
                // Remembered, so that this is logged once.
                self.issued.insert(name.to_owned(), issued.clone());
                return warn!(
                    host = name,
                    %error,
                    "a stored certificate is unusable: run `althing cert renew` with its name"
                );
            }
        }
        info!(host = name, until = %issued.not_after.to_xep0082(), "certificate from the CA is in use");
        let text = format!("{DIRECTORY_LINE}{}\n{}", issued.directory, issued.pem);
        self.change_file(name, incidents, move |path| {
            path.parent().map_or(Ok(()), create_private)?;
            identity::replace(path, text.as_bytes())
        })
        .await;
    }

    /// Stops serving the certificates of all other names. The store keeps them until they expire.
    pub(super) fn retain(&mut self, names: &[String]) {
        if self.issued.keys().any(|name| !names.contains(name)) {
            self.issued.retain(|name, _| names.contains(name));
            let kept = self.served.iter().filter(|(name, _)| names.contains(name));
            self.served =
                Arc::new(kept.map(|(name, certificate)| (name.clone(), certificate.clone())).collect());
        }
    }

    /// Deletes the file of a name, if there is one.
    pub(super) async fn delete_file(&self, name: &str, incidents: &Incidents) {
        self.change_file(name, incidents, |path| if_exists(fs::remove_file(path)).map(drop)).await;
    }

    async fn change_file(
        &self,
        name: &str,
        incidents: &Incidents,
        change: impl FnOnce(&Path) -> io::Result<()> + Send + 'static,
    ) {
        let Some(path) = self.path(name) else { return };
        let shown = path.display().to_string();
        let changed = tokio::task::spawn_blocking(move || change(&path)).await;
        let changed = changed.unwrap_or_else(|error| Err(error.into()));
        incidents.update(Incident::CertificateCopy, name, changed.as_ref().err());
        if let Err(error) = changed {
            warn!(
                path = shown,
                %error,
                "cannot update the local copy of a certificate: after a restart, it is loaded from the store"
            );
        }
    }
}

/// `None` if there is no file.
fn read(path: &Path, name: &str) -> anyhow::Result<Option<(Issued, Certificate)>> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text?,
    };
    let parts = text.strip_prefix(DIRECTORY_LINE).and_then(|rest| rest.split_once('\n'));
    let (directory, pem) = parts.context("its first line does not name the CA")?;
    let certificate = Certificate::of_acme(name, pem)?;
    let Certificate { not_before, not_after, .. } = certificate;
    let directory = directory.to_owned();
    let pem = pem.to_owned();
    Ok(Some((Issued { directory, pem, not_before, not_after, received: not_before }, certificate)))
}
