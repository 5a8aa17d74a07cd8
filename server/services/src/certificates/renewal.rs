//! Takes up changed certificate files while the node runs, and renews a certificate that the node has issued itself.
//!
//! The files are read again and again. Notifications of the file system miss a replaced link to a directory, which is
//! how Kubernetes changes a Secret.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use tracing::{info, warn};

use althing_base::config::Config;
use althing_base::metrics::ClusterMetrics;
use althing_base::runtime::clock;
use althing_base::tls::certificate::FilesHash;
use althing_base::tls::{ServedCertificate, TlsContext};
use althing_cluster::incidents::Incident;
use althing_cluster::tick;
use althing_engine::core::context::NodeContext;

use super::{NodeCertificate, expiry, publish_certificate, warn_uncovered_domains};
use crate::conditions::{self, Topic};
use crate::health::Health;

/// Interval between two reads of the files.
const PERIOD: Duration = Duration::from_secs(1);
/// Interval between two health checks of unchanged certificates. A check parses one for each name.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(30);

/// Keeps the certificate for clients current. Runs until it is dropped.
pub async fn follow_client_certificate(node: Arc<NodeContext>, health: Arc<Health>) {
    let mut files = FileWatch::default();
    let mut checked: Option<(Arc<TlsContext>, Instant)> = None;
    repeat(move || {
        let (Some(served), config) = (node.tls(), node.config()) else {
            return conditions::set(&node, Topic::Certificate, Vec::new());
        };
        if checked.as_ref().is_none_or(|(last, at)| !Arc::ptr_eq(last, &served) || at.elapsed() >= EXPIRY_INTERVAL) {
            conditions::set(&node, Topic::Certificate, expiry::of_served(&served, &config, clock::now()));
            checked = Some((Arc::clone(&served), Instant::now()));
        }

        if !files.should_load(TlsContext::hash_files(&config.tls), served.files, false) {
            return node.incidents().resolve(Incident::ClientCertificate, "");
        }
        let loaded = load_for_clients(&config, &served);
        node.incidents().update(Incident::ClientCertificate, "", loaded.as_ref().err());
        match loaded {
            Ok(tls) if node.state::<ServedCertificate>().replace(&served, Arc::clone(&tls)) => {
                publish_certificate(&tls, &node.metrics, &health);
                info!(until = %tls.not_after.to_xep0082(), "certificate for clients replaced");
                warn_uncovered_domains(&tls, &config);
            }
            // A reload was faster.
            Ok(_) => {}
            Err(error) if files.should_warn() => {
                warn!(error = %format!("{error:#}"), "certificate for clients not replaced: the old one stays");
            }
            Err(_) => {}
        }
    })
    .await;
}

fn load_for_clients(config: &Config, served: &TlsContext) -> anyhow::Result<Arc<TlsContext>> {
    let tls = TlsContext::of(config, Arc::clone(served.issued())).context("[tls]")?;
    let tls = tls.context("tls.certificate is not set")?;
    let from = tls.not_before.to_xep0082();
    let until = tls.not_after.to_xep0082();
    ensure!(tls.is_valid(clock::now()), "[tls]: the certificate is only valid from {from} to {until}");
    Ok(Arc::new(tls))
}

/// Keeps the certificates of the links current. `current` is the one with which they were started. Runs until it is
/// dropped.
pub async fn follow_node_certificate(
    node: Arc<NodeContext>,
    mut current: NodeCertificate,
    metrics: ClusterMetrics,
) {
    let mut files = FileWatch::default();
    let links = current.tls.clone();
    let admin = current.admin.clone();
    repeat(move || {
        let config = node.config();
        let now = clock::now();
        let expiring = expiry::of_node(&current, &config.node.name, now);
        conditions::set(&node, Topic::NodeCertificate, Vec::from_iter(expiring));

        if !files.should_load(NodeCertificate::hash_files(&config), current.files, current.is_due(now)) {
            return node.incidents().resolve(Incident::NodeCertificate, "");
        }
        let loaded = NodeCertificate::load(&config, now)
            .and_then(|mut new| new.refused.take().map_or(Ok(new), |why| Err(anyhow::Error::msg(why))));
        node.incidents().update(Incident::NodeCertificate, "", loaded.as_ref().err());
        match loaded {
            Ok(new) => {
                links.replace(&new.tls);
                admin.replace(&new.admin);
                metrics.certificate_expires(new.until);
                info!(until = %new.until.to_xep0082(), "certificate for other nodes replaced");
                current = new;
            }
            Err(error) if files.should_warn() => {
                warn!(error = %format!("{error:#}"), "certificate for other nodes not replaced: the old one stays");
            }
            Err(_) => {}
        }
    })
    .await;
}

/// Calls `check` once per [`PERIOD`], on a thread that may block.
async fn repeat(mut check: impl FnMut() + Send + 'static) {
    loop {
        // After a late check, the next one must not follow so soon that a half-written file looks finished.
        let next = tick::next(PERIOD);
        let is_too_soon = next < tokio::time::Instant::now() + PERIOD / 2;
        tokio::time::sleep_until(if is_too_soon { next + PERIOD } else { next }).await;

        let checked = tokio::task::spawn_blocking(move || {
            check();
            check
        });
        match checked.await {
            Ok(again) => check = again,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_runtime_stops) => return,
        }
    }
}

/// PURE: decides when files are loaded, and when a failure is logged.
#[derive(Debug, Default)]
struct FileWatch {
    /// The files at the last check.
    seen: Option<FilesHash>,
    /// Whether a failure with these files is logged.
    has_warned: bool,
}

impl FileWatch {
    /// Files are loaded when they were the same in two checks, so not while somebody writes them. After a failure they
    /// are tried at each check: a certificate may become valid.
    fn should_load(&mut self, found: FilesHash, loaded: FilesHash, is_due: bool) -> bool {
        let is_stable = self.seen.replace(found) == Some(found);
        let is_wanted = found != loaded || is_due;
        self.has_warned &= is_stable && is_wanted;
        is_stable && is_wanted
    }

    /// Returns `true` once for the same files.
    fn should_warn(&mut self) -> bool {
        !std::mem::replace(&mut self.has_warned, true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(content: &str) -> FilesHash {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, content).unwrap();
        FilesHash::of(&[&Some(file.path().to_owned())])
    }

    #[test]
    fn files_are_loaded_when_they_rest_and_a_failure_is_logged_once() {
        let ([old, half, wrong, new], mut watch) =
            (["old", "half", "wrong", "new"].map(hash), FileWatch::default());
        for found in [old, old, half, wrong] {
            assert!(!watch.should_load(found, old, false));
        }
        assert!(watch.should_load(wrong, old, false) && watch.should_warn());
        assert!(watch.should_load(wrong, old, false) && !watch.should_warn());
        assert!(!watch.should_load(new, old, false));
        assert!(watch.should_load(new, old, false) && watch.should_warn());
        assert!(!watch.should_load(new, new, false));
        assert!(watch.should_load(new, new, true) && watch.should_warn(), "a renewal needs no change");
    }
}
