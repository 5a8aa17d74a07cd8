//! The certificates that a node serves and the state of their orders, for `althing cert status` and `althing cert renew`.

use std::sync::Arc;

use anyhow::{Context as _, ensure};
use serde::{Deserialize, Serialize};

use althing_base::config::{Config, dns_name};
use althing_base::tls::a_label;
use althing_base::tls::sni::Source;
use althing_base::tls::trust::fingerprint;
use althing_engine::core::context::NodeContext;

use crate::acme::{RowError, Rows};

/// How often a renewal is requested again if the node that orders changes the same row.
const RENEW_ATTEMPTS: u32 = 5;

/// The certificates of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificatesReport {
    /// The name of the node.
    pub node: String,
    /// `acme.directory`. `None` if ACME is off.
    pub directory: Option<String>,
    /// The names that need a certificate, the domains first.
    pub names: Vec<NameReport>,
    /// Why the state of the orders is not known.
    pub problem: Option<String>,
}

/// The certificate of one name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameReport {
    /// The name, in A-labels.
    pub name: String,
    /// Whether the node serves a certificate from a file or from the authority that has this name and is valid now.
    pub valid: bool,
    /// Where the certificate for this name comes from. `None` if no certificate has the name; the next two fields too.
    pub source: Option<Source>,
    /// When it expires (XEP-0082).
    pub until: Option<String>,
    /// Its SHA-256 hash in hexadecimal digits.
    pub sha256: Option<String>,
    /// Whether an order runs or is about to begin.
    pub ordering: bool,
    /// When the next attempt begins (XEP-0082). `None` while one runs, and if the name is not ordered.
    pub next_order: Option<String>,
    /// Why the last attempt has failed, and what to do.
    pub error: Option<String>,
}

fn names(config: &Config) -> Vec<String> {
    let services = config.federated_services();
    let mut names: Vec<String> =
        config.xmpp.domains.iter().map(|domain| a_label(domain).into_owned()).collect();
    let others = match config.acme.enabled {
        true => config.acme_names(),
        false => services.iter().map(|service| a_label(service).into_owned()).collect(),
    };
    for name in others {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

/// Describes the certificates. It works without the store too.
pub async fn report(node: &NodeContext) -> CertificatesReport {
    let config = Arc::clone(&node.config());
    let mut rows = Rows::default();
    let problem = match config.acme.enabled {
        true => rows.refresh(node).await.err().map(|error| error.to_string()),
        false => None,
    };
    let tls = node.tls();
    let ordered = config.acme_names();
    let now = node.now();
    let authority = rows.authority(&config.acme);

    let describe = |name: String| {
        let served = tls.as_ref().map(|tls| tls.certificates.choose(Some(&name)));
        let served = served.filter(|served| served.covers(&name));
        let real = served.filter(|served| served.source != Source::SelfSigned);
        let mut report = NameReport {
            valid: real.is_some_and(|served| served.is_valid(now)),
            source: served.map(|served| served.source),
            until: real.map(|served| served.not_after.to_xep0082()),
            sha256: served.and_then(|served| served.key.cert.first()).map(|leaf| fingerprint(leaf)),
            ordering: false,
            next_order: None,
            error: None,
            name,
        };

        if problem.is_none() && ordered.contains(&report.name) {
            let row = rows.name(&report.name, &config.acme);
            let next = row.next_attempt(&authority, now);
            // The node takes a certificate from the store within a second.
            let own = tls.as_ref().and_then(|tls| tls.issued().get(&report.name));
            let is_arriving = row
                .certificate
                .as_ref()
                .is_some_and(|stored| own.is_none_or(|own| own.not_after != stored.not_after));
            report.ordering = next <= now || is_arriving;
            report.next_order = (!report.ordering).then(|| next.to_xep0082());
            report.error = row.error(&authority, now).map(str::to_owned);
        }
        report
    };

    let names = names(&config).into_iter().map(describe).collect();
    let directory = config.acme.enabled.then(|| config.acme.directory.clone());
    CertificatesReport { node: config.node.name.clone(), directory, names, problem }
}

/// Ends the pauses after failed attempts. With `name`, it does so for this name only, which also gets a new certificate if it
/// has one.
pub async fn renew(node: &NodeContext, name: Option<&str>) -> anyhow::Result<CertificatesReport> {
    let config = Arc::clone(&node.config());
    ensure!(config.acme.enabled, "acme.enabled is false: to renew a certificate, replace the files in [tls]");
    let mut names = config.acme_names();
    if let Some(name) = name {
        let known = dns_name(name).filter(|name| names.contains(name));
        let unknown =
            || format!("no certificate is ordered for \"{name}\"; the names are {}", names.join(", "));
        let known = known.with_context(unknown)?;
        names = vec![known];
    }
    let mut rows = Rows::default();
    let mut attempts = 1;
    loop {
        match request(node, &mut rows, &config, &names, name.is_some()).await {
            Err(RowError::Changed) if attempts < RENEW_ATTEMPTS => attempts += 1,
            result => break result?,
        }
    }
    tracing::info!(host = name, "certificate renewal requested by an operator");
    Ok(report(node).await)
}

async fn request(
    node: &NodeContext,
    rows: &mut Rows,
    config: &Config,
    names: &[String],
    is_forced: bool,
) -> Result<(), RowError> {
    rows.refresh(node).await?;
    let now = node.now();
    for name in names {
        let mut row = rows.name(name, &config.acme);
        let is_added = is_forced && !row.is_due(now);
        row.is_requested |= is_added;
        if row.pause.as_mut().is_some_and(|pause| pause.end(now)) || is_added {
            rows.put_name(node, name, Some(&row)).await?;
        }
    }
    let mut authority = rows.authority(&config.acme);
    if authority.pause.as_mut().is_some_and(|pause| pause.end(now)) {
        rows.put_authority(node, &authority).await?;
    }
    Ok(())
}
