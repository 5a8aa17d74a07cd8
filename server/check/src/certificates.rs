//! Tests the certificates that the ports of a node serve, and shows the state of their orders by ACME.

use futures_util::future::join_all;
use rustls_pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::RootCertStore;

use althing_base::runtime::clock;
use althing_base::tls::a_label;
use althing_base::tls::certificate::{has_xmpp_server_name, parse, uncovered, validity};
use althing_base::tls::trust::verify_chain;
use althing_services::acme::report::NameReport;
use althing_services::certificates::expiry::expires_soon;

use super::checklist::Checklist;
use super::finding::{Finding, Verdict};
use super::port::{Port, Protocol, reason, verdict_of};
use super::setup::DomainSetup;

/// The certificates of a domain and of its services.
pub(super) async fn check(checklist: &Checklist, domain: &DomainSetup) -> Vec<Finding> {
    if domain.sha256.is_none() {
        return vec![Verdict::Off.of("domain", "the node has no certificate, and no TLS")];
    }
    let mut protocols = vec![Protocol::Client, Protocol::Web];
    protocols.extend((!domain.is_anonymous).then_some(Protocol::Server));
    let own = served(checklist, "domain", &domain.name, &protocols);
    let services =
        domain.services.iter().map(|service| served(checklist, "service", service, &[Protocol::Server]));
    let (mut findings, services) = tokio::join!(own, join_all(services));
    for mut finding in services.into_iter().flatten() {
        // Many servers accept dialback instead, and users can chat without the services.
        finding.soften();
        findings.push(finding);
    }
    findings.extend(orders(checklist, domain));
    findings
}

/// One finding for each certificate that the ports of `protocols` serve for `name`, and for each port that fails.
async fn served(
    checklist: &Checklist,
    step: &'static str,
    name: &str,
    protocols: &[Protocol],
) -> Vec<Finding> {
    let ports: Vec<Port> =
        protocols.iter().flat_map(|protocol| Port::of_node(checklist, *protocol)).collect();
    let probes = join_all(ports.iter().map(|port| Box::pin(port.probe(&checklist.setup, name)))).await;

    let mut findings = Vec::new();
    let mut chains: Vec<(Vec<CertificateDer<'static>>, Vec<String>)> = Vec::new();
    for (port, probe) in ports.iter().zip(probes) {
        let number = port.address.port().to_string();
        match probe {
            Ok(chain) => match chains.iter_mut().find(|(known, _)| *known == chain) {
                Some((_, numbers)) if numbers.contains(&number) => {}
                Some((_, numbers)) => numbers.push(number),
                None => chains.push((chain, vec![number])),
            },
            Err(error) => {
                let text =
                    format!("{} for {name} failed at {}: {}", port.method(), port.address, reason(&error));
                let cure = "Run the check on the node's machine, and see its log.";
                findings.push(verdict_of(&error).of(step, text).with_cure(cure));
            }
        }
    }

    let judge = Judge {
        authorities: checklist.http.authorities(),
        is_ordered: checklist.certificates.as_ref().is_some_and(|report| report.directory.is_some()),
    };
    for (chain, numbers) in chains {
        let mut finding = judge.judge(step, name, &chain, protocols == [Protocol::Server]);
        finding.text = format!("{name} on port {}: {}", numbers.join(", "), finding.text);
        findings.push(finding);
    }
    findings
}

/// Judges certificates as a client on this machine would.
pub(super) struct Judge<'a> {
    pub(super) authorities: &'a RootCertStore,
    /// Whether the node orders its certificates by ACME.
    pub(super) is_ordered: bool,
}

impl Judge<'_> {
    /// Tests the name, the dates and the chain, in this order.
    pub(super) fn judge(
        &self,
        step: &'static str,
        name: &str,
        chain: &[CertificateDer<'_>],
        is_for_servers: bool,
    ) -> Finding {
        let Some((leaf, intermediates)) = chain.split_first() else {
            return Verdict::Failed.of(step, "no certificate");
        };
        let parsed = match parse(leaf) {
            Ok(parsed) => parsed,
            Err(error) => return Verdict::Failed.of(step, error.to_string()),
        };

        let renewal = match self.is_ordered {
            true => "`althing cert status` shows the order, and `althing cert renew` retries it.",
            false => "Put a new certificate into the files named in [tls], or set acme.enabled = true.",
        };

        let is_named = uncovered(&parsed, &[name.to_owned()]).is_empty()
            || is_for_servers && has_xmpp_server_name(&parsed, name);
        if !is_named {
            return Verdict::Failed.of(step, "the certificate does not cover this name").with_cure(renewal);
        }
        let (from, until) = validity(&parsed);
        let now = clock::now();
        if now > until {
            return Verdict::Failed.of(step, format!("expired on {}", until.to_date())).with_cure(renewal);
        }
        if now < from {
            let finding = Verdict::Failed.of(step, format!("not valid before {}", from.to_xep0082()));
            return finding.with_cure("Check this machine's clock.");
        }

        let issuer = parsed.issuer().iter_common_name().find_map(|name| name.as_str().ok());
        let issuer = issuer.map_or_else(|| parsed.issuer().to_string(), str::to_owned);
        let expiry = format!("valid until {}, issued by {issuer}", until.to_date());
        if expires_soon(from, until, now) {
            return Verdict::Warning.of(step, format!("expires soon: {expiry}")).with_cure(renewal);
        }

        // Only a warning: the clients may trust an authority that this machine does not know.
        let Err(error) = verify_chain(self.authorities, leaf, intermediates, UnixTime::now()) else {
            return Verdict::Ok.of(step, expiry);
        };
        if parsed.issuer().as_raw() == parsed.subject().as_raw() {
            return Verdict::Warning.of(step, "self-signed, so clients warn or refuse").with_cure(renewal);
        }

        let cure = match (!self.authorities.is_empty(), intermediates.is_empty()) {
            (false, _) => {
                "This machine trusts no CA: install the package ca-certificates, or use `althing check --ca FILE`."
            }
            (true, true) => {
                "If the CA is public, tls.certificate lacks the chain: use fullchain.pem, or append the CA's \
             intermediate certificate.\nIf it is your own, use `althing check --ca FILE`."
            }
            (true, false) => {
                "Get a certificate from a public CA. For your own CA, use `althing check --ca FILE`."
            }
        };
        Verdict::Warning.of(step, format!("{expiry}, but not trusted ({error})")).with_cure(cure)
    }
}

/// The state of ACME for the names of `domain`. The first domain also has the names that belong to none.
fn orders(checklist: &Checklist, domain: &DomainSetup) -> Vec<Finding> {
    let Some(report) = checklist.certificates.as_ref().filter(|report| report.directory.is_some()) else {
        return vec![
            Verdict::Off.of("ACME", "acme.enabled is false, so you must renew the files in [tls] yourself"),
        ];
    };
    if let Some(problem) = &report.problem {
        return vec![Verdict::Warning.of("ACME", format!("the order status is unknown: {problem}"))];
    }

    let domains = &checklist.setup.domains;
    let is_own = |name: &&NameReport| {
        let has_name = |other: &&DomainSetup| {
            other.services.iter().chain([&other.name]).any(|own| a_label(own) == name.name.as_str())
        };
        domains.iter().find(has_name).or(domains.first()) == Some(domain)
    };

    let order = |name: &NameReport| {
        let is_needed = !name.valid && a_label(&domain.name) == name.name.as_str();
        let verdict = if is_needed { Verdict::Failed } else { Verdict::Warning };
        let host = &name.name;
        Some(match (&name.error, &name.next_order) {
            // A failed validation names its cure already.
            (Some(error), _) if error.contains("althing cert renew") => {
                verdict.of("ACME", format!("{host}: {error}"))
            }
            (Some(error), _) => {
                verdict.of("ACME", format!("{host}: {error}")).with_cure("Then run `althing cert renew`.")
            }
            (None, _) if name.ordering && name.valid => {
                Verdict::Ok.of("ACME", format!("{host} is being renewed"))
            }
            (None, _) if name.ordering => verdict
                .of("ACME", format!("the order for {host} is not complete"))
                .with_cure("`althing cert renew` waits for it."),
            (None, Some(next)) => Verdict::Ok
                .of("ACME", format!("next order for {host} on {}", next.split('T').next().unwrap_or(next))),
            (None, None) => return None,
        })
    };

    report.names.iter().filter(is_own).filter_map(order).collect()
}
