//! Reports the remote servers whose certificates are refused, and the setting that accepts every certificate.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use althing_base::config::Federation;
use althing_engine::core::context::NodeContext;
use althing_net::servers::refused_certificates::{Occasion, RefusedCertificate, RefusedCertificates};
use althing_services::conditions::{Condition, Severity, Topic};

/// Maximum number of refused servers that a node reports. `althing servers` lists more.
const MAX_SERVERS: usize = 5;

/// The conditions of this node.
pub(super) fn conditions(node: &NodeContext) -> Vec<Condition> {
    let config = node.config();
    let federation = &config.federation;
    if federation.enabled && federation.dialback == Some(true) {
        return vec![unverified_servers()];
    }

    let mut refusals = node.state::<RefusedCertificates>().current(federation);
    refusals.sort_by_cached_key(|refusal| {
        (Reverse((severity(federation, refusal), refusal.occasion)), refusal.pair.clone())
    });
    let mut reported = BTreeSet::new();
    refusals.retain(|refusal| reported.insert(refusal.pair.remote().as_str().to_owned()));
    refusals.iter().take(MAX_SERVERS).map(|refusal| refused_server(federation, refusal)).collect()
}

fn unverified_servers() -> Condition {
    let summary = "federation.dialback = true accepts any certificate, so whoever controls DNS or the network can read \
                   and write as any remote server.";
    let fix = "Remove that key, list the servers without a valid certificate in federation.insecure_domains, and run \
               `althing reload`. Dialback still works without the key.";
    Condition::new(Topic::Federation, Severity::Warning, summary, fix).about("federation.dialback")
}

/// A public server always meets some invalid certificates, and strangers must not be able to notify its operator. So only a partner
/// that the configuration names is worth a warning.
fn severity(federation: &Federation, refusal: &RefusedCertificate) -> Severity {
    let is_partner =
        !federation.allow.is_empty() || !federation.hosts_of(refusal.pair.remote().as_str()).is_empty();
    if is_partner && refusal.occasion == Occasion::Sending { Severity::Warning } else { Severity::Notice }
}

fn refused_server(federation: &Federation, refusal: &RefusedCertificate) -> Condition {
    let remote = refusal.pair.remote().as_str();
    let summary = format!("The remote server {remote} is refused at {}.", refusal.reason);
    let fix =
        format!("Ask its operator to install a valid certificate. {}", federation.exception_advice(remote));
    Condition::new(Topic::Federation, severity(federation, refusal), summary, fix).about(remote)
}
