//! PURE: the health conditions for missing, expiring and expired certificates.

use std::time::Duration;

use althing_base::config::Config;
use althing_base::tls::sni::{Certificate, Source};
use althing_base::tls::{TlsContext, a_label};
use althing_proto::time::Timestamp;

use super::node::NodeCertificate;
use crate::conditions::{Condition, Severity, Topic};

const WARNING_PERIOD: Duration = Duration::from_hours(14 * 24);

/// Whether a certificate should have been renewed by `now`. Issuers renew short-lived ones with at least a third of the lifetime left.
pub fn expires_soon(from: Timestamp, until: Timestamp, now: Timestamp) -> bool {
    until.since(now) < WARNING_PERIOD.min(until.since(from) / 4)
}

/// The conditions for the certificates that clients and remote servers get. There are at most two, for any number of domains.
pub(super) fn of_served(tls: &TlsContext, config: &Config, now: Timestamp) -> Vec<Condition> {
    let node = &config.node.name;
    let domains = &config.xmpp.domains;
    let services = match config.acme.enabled {
        true => config.acme_names(),
        false => [config.federated_services(), config.tls_site_hosts()].concat(),
    };

    let mut missing = Vec::new();
    let mut has_domain = false;
    let mut expiring: Vec<(Severity, &String, &Certificate)> = Vec::new();
    for (index, name) in domains.iter().chain(&services).enumerate() {
        let is_domain = index < domains.len();
        let label = a_label(name).into_owned();
        let served = tls.certificates.choose(Some(&label));
        if served.source == Source::SelfSigned || !served.covers(&label) {
            missing.push(label);
            continue;
        }
        has_domain |= is_domain;
        if is_domain && !served.is_valid(now) {
            expiring.push((Severity::Critical, name, served));
        } else if !served.is_valid(now) || expires_soon(served.not_before, served.not_after, now) {
            expiring.push((Severity::Warning, name, served));
        }
    }

    let fix = match config.acme.enabled {
        true => "Run `althing cert status` to see why no certificate was issued, then `althing cert renew`.",
        false => "Replace the certificate files named in [tls]. `althing cert status` lists all names.",
    };
    let mut found = Vec::new();
    expiring.sort_by_key(|(severity, _, served)| (std::cmp::Reverse(*severity), served.not_after));
    if let Some((severity, name, served)) = expiring.first() {
        let validity = describe(served.not_before, served.not_after, now);
        let summary = format!("The certificate for {name} on {node} {validity}.");
        found.push(Condition::new(Topic::Certificate, *severity, summary, fix).about("expiry"));
    }

    missing.sort();
    missing.dedup();
    if !missing.is_empty() {
        // A newly added domain has no users yet, and may wait days for its DNS records.
        let severity = if has_domain { Severity::Warning } else { Severity::Critical };
        let summary = format!("{node} has no certificate for {}.", missing.join(", "));
        found.push(Condition::new(Topic::Certificate, severity, summary, fix).about("missing"));
    }
    found
}

/// The condition for the certificate that other nodes get. Its expiry does not end the open links.
pub(super) fn of_node(certificate: &NodeCertificate, node: &str, now: Timestamp) -> Option<Condition> {
    let from = certificate.from;
    let until = certificate.until;
    expires_soon(from, until, now).then(|| {
        let summary = format!("The cluster certificate of {node} {}.", describe(from, until, now));
        let fix = "Issue a new one with `althing cert cluster`. Without it, the node cannot reconnect to other nodes.";
        Condition::new(Topic::NodeCertificate, Severity::Warning, summary, fix).on(node)
    })
}

fn describe(from: Timestamp, until: Timestamp, now: Timestamp) -> String {
    if now < from {
        return format!("is not valid before {}", from.to_xep0082());
    }
    format!("{} at {}", if now > until { "expired" } else { "expires" }, until.to_xep0082())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_that_is_renewed_on_time_never_expires_soon() {
        let day = |number: u64| Timestamp::from_millis(number * 86_400_000);
        for (lifetime, renewal, late) in [(6, 4, 5), (45, 30, 34), (90, 60, 77)] {
            assert!(!expires_soon(day(0), day(lifetime), day(renewal)));
            assert!(expires_soon(day(0), day(lifetime), day(late)));
        }
    }
}
