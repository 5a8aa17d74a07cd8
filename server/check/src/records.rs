//! Tests the DNS records by which clients and other servers find a domain (RFC 6120 §3.2, XEP-0368), and where they lead.

use std::net::{IpAddr, SocketAddr};

use futures_util::future::join_all;
use hyper::Uri;

use althing_base::tls::a_label;
use althing_base::tls::trust::fingerprint;
use althing_net::servers::resolve::{Dns, DnsError};
use althing_net::servers::targets::{Service, is_public, order};

use super::checklist::Checklist;
use super::finding::{Finding, Verdict, alternatives};
use super::port::{Port, Protocol, reason, verdict_of};
use super::setup::{DomainSetup, Setup};

/// Maximum number of addresses of a host that are tested.
const MAX_ADDRESSES: usize = 8;

/// Last labels of names that public DNS does not have (RFC 6761, RFC 6762, RFC 8375), and a customary one.
const PRIVATE_SUFFIXES: [&str; 7] =
    [".test", ".example", ".invalid", ".local", ".internal", ".home.arpa", ".lan"];

const LOOPBACK_ONLY: &str = "the node accepts only connections from its own machine";

/// Whether `name` is reached without DNS: `localhost` (RFC 6761 §6.3), or an IP address.
pub(super) fn needs_no_record(name: &str) -> bool {
    name == "localhost"
        || name.ends_with(".localhost")
        || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

fn is_private_name(name: &str) -> bool {
    !name.contains('.') || PRIVATE_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
}

/// The records for clients, and those for the hosts in URLs.
pub(super) async fn for_clients(checklist: &Checklist, domain: &DomainSetup) -> Vec<Finding> {
    let name = a_label(&domain.name);
    let search = Search { checklist, domain, protocol: Protocol::Client, name: &name, parent_host: None };
    let urls = domain.upload_url.iter().chain(&domain.websocket_url).chain(&domain.bosh_url);
    // The parts for these URLs report one that is invalid.
    let mut hosts: Vec<String> =
        urls.filter_map(|url| Some(url.parse::<Uri>().ok()?.host()?.to_owned())).collect();
    hosts.dedup();
    hosts.retain(|host| !needs_no_record(host));
    let web = join_all(hosts.iter().map(|host| web_host(checklist, host)));
    let (mut findings, web) = tokio::join!(search.run(), web);
    // If the domain is the host and has no address, one line says so.
    let web: Vec<Finding> =
        web.into_iter().filter(|web| findings.iter().all(|seen| seen.text != web.text)).collect();
    findings.extend(web);
    findings
}

/// The records for other servers: those of the domain, and of its services.
pub(super) async fn for_servers(checklist: &Checklist, domain: &DomainSetup) -> Vec<Finding> {
    if checklist.setup.servers.is_empty() {
        return vec![Verdict::Off.of("servers", "federation.enabled is false, or [federation] has no port")];
    }
    if domain.is_anonymous {
        return vec![Verdict::Off.of("servers", "anonymous users do not federate")];
    }
    let name = a_label(&domain.name);
    let search = Search { checklist, domain, protocol: Protocol::Server, name: &name, parent_host: None };
    if let Some(off) = search.off() {
        return vec![off];
    }
    // The search below reports a failure of this query.
    let records = order(search.records().await.unwrap_or_default(), || 0);
    let parent_host = Some(records.first().map_or(&*name, |record| record.host.as_str()));
    let names: Vec<String> = domain.services.iter().map(|service| a_label(service).into_owned()).collect();
    let services: Vec<Search<'_>> = names.iter().map(|name| Search { name, parent_host, ..search }).collect();
    let (mut findings, services) = tokio::join!(search.run(), join_all(services.iter().map(Search::run)));
    for mut finding in services.into_iter().flatten() {
        // Users can chat with other servers without the services.
        finding.soften();
        findings.push(finding);
    }
    findings
}

async fn web_host(checklist: &Checklist, host: &str) -> Finding {
    match addresses(checklist, "web", host).await {
        Ok(found) => Verdict::Ok.of("web", format!("{host} has {}", list(&found))),
        // Web clients and uploads have their own verdicts.
        Err(mut finding) => {
            finding.soften();
            finding
        }
    }
}

/// The addresses of `host` in DNS. There is at least one.
async fn addresses(checklist: &Checklist, step: &'static str, host: &str) -> Result<Vec<IpAddr>, Finding> {
    let mut found =
        checklist.dns.addresses(host).await.map_err(|error| lookup_failure(step, host, &error))?;
    // RFC 6147: the resolver makes these up from the IPv4 addresses.
    found.retain(|ip| !matches!(ip, IpAddr::V6(ip) if ip.segments()[..2] == [0x64, 0xff9b]));
    found.truncate(MAX_ADDRESSES);
    if !found.is_empty() {
        return Ok(found);
    }
    let is_in_hosts_file = Dns::default().addresses(host).await.is_ok_and(|found| !found.is_empty());
    let finding = match (is_in_hosts_file, is_private_name(host)) {
        (true, _) => {
            Verdict::Unconfirmed.of(step, format!("{host} has an address in /etc/hosts, but none in DNS"))
        }
        (false, true) => Verdict::Unconfirmed.of(step, format!("{host} has no address in DNS")),
        (false, false) => Verdict::Failed.of(step, format!("{host} has no address in DNS")),
    };
    Err(finding.with_cure(format!("Add to DNS:{}", address_records(&checklist.setup, host))))
}

fn lookup_failure(step: &'static str, name: &str, error: &DnsError) -> Finding {
    let finding = Verdict::Unconfirmed.of(step, format!("{name} cannot be looked up: {error}"));
    finding.with_cure("Check the name servers in /etc/resolv.conf, and the domain's name servers.")
}

/// PURE: the records that lead `host` to the node, each on a new line.
fn address_records(setup: &Setup, host: &str) -> String {
    let v4 = setup.addresses.iter().find(|ip| ip.is_ipv4());
    let v4 = v4.map_or_else(|| "(the public IPv4 address of the server)".to_owned(), ToString::to_string);
    let v6 = setup.addresses.iter().find(|ip| ip.is_ipv6()).map(|ip| format!("\n  {host}. AAAA {ip}"));
    format!("\n  {host}. A {v4}{}", v6.unwrap_or_default())
}

fn list(addresses: &[IpAddr]) -> String {
    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// The search for one name, as clients or other servers do it.
#[derive(Clone, Copy)]
struct Search<'a> {
    checklist: &'a Checklist,
    domain: &'a DomainSetup,
    protocol: Protocol,
    /// The domain or one of its services, in A-labels.
    name: &'a str,
    /// For a service, the host of its domain.
    parent_host: Option<&'a str>,
}

impl Search<'_> {
    fn step(&self) -> &'static str {
        match (self.protocol, self.parent_host) {
            (Protocol::Server, Some(_)) => "service",
            (Protocol::Server, None) => "servers",
            _ => "clients",
        }
    }

    /// RFC 6120 §3.2.2: the port of a name without SRV records.
    fn default_port(&self) -> u16 {
        if self.protocol == Protocol::Server { 5269 } else { 5222 }
    }

    /// The name of the SRV records.
    fn owner(&self, is_direct_tls: bool) -> String {
        let peer = if self.protocol == Protocol::Server { "server" } else { "client" };
        format!("_{}-{peer}._tcp.{}", if is_direct_tls { "xmpps" } else { "xmpp" }, self.name)
    }

    /// The SRV records that lead to the node at `host`, each on a new line.
    fn service_records(&self, host: &str) -> String {
        let listeners = self.protocol.listeners(&self.checklist.setup);
        let record = |bound: &[SocketAddr], is_direct_tls, priority: u16| {
            Some(format!(
                "\n  {}. SRV {priority} 0 {} {host}.",
                self.owner(is_direct_tls),
                bound.first()?.port()
            ))
        };
        [record(&listeners.direct_tls, true, 0), record(&listeners.plain, false, 5)]
            .into_iter()
            .flatten()
            .collect()
    }

    /// Whether the node listens at the port of `record`, with its kind of TLS.
    fn listens_at(&self, record: &Service) -> bool {
        let listeners = self.protocol.listeners(&self.checklist.setup);
        let bound = if record.is_direct_tls { &listeners.direct_tls } else { &listeners.plain };
        bound.iter().any(|address| address.port() == record.port)
    }

    fn off(&self) -> Option<Finding> {
        let listeners = self.protocol.listeners(&self.checklist.setup);
        let text = if listeners.is_empty() {
            "[listen] has no port for clients".to_owned()
        } else if needs_no_record(self.name) {
            format!("{} needs no records", self.name)
        } else if listeners.is_loopback() && self.checklist.setup.proxy_protocol.is_empty() {
            LOOPBACK_ONLY.to_owned()
        } else {
            return None;
        };
        Some(Verdict::Off.of(self.step(), text))
    }

    async fn records(&self) -> Result<Vec<Service>, DnsError> {
        let dns = &self.checklist.dns;
        let direct = self.owner(true);
        let starttls = self.owner(false);
        let (direct, starttls) =
            tokio::join!(dns.service_records(&direct, true), dns.service_records(&starttls, false));
        Ok([direct?, starttls?].concat())
    }

    async fn run(&self) -> Vec<Finding> {
        if let Some(off) = self.off() {
            return vec![off];
        }

        let step = self.step();
        let name = self.name;
        let records = match Box::pin(self.records()).await {
            Ok(records) => records,
            Err(error) => return vec![lookup_failure(step, &self.owner(false), &error)],
        };
        if records.is_empty() {
            let host = name.to_owned();
            let port = self.default_port();
            let record = Service { priority: 0, weight: 0, host, port, is_direct_tls: false };
            return alternatives(Box::pin(self.follow(&record, false)).await);
        }

        let records = order(records, || 0);
        if records.is_empty() {
            let finding =
                Verdict::Failed.of(step, format!("the SRV records of {name} say that it has no service"));
            let records = self.service_records(self.parent_host.unwrap_or(name));
            return vec![finding.with_cure(format!("Replace them with:{records}"))];
        }

        let by_record = join_all(records.iter().map(|record| Box::pin(self.follow(record, true)))).await;
        alternatives(by_record.concat())
    }

    /// Tests each address of the host of `record`, which is from DNS if `is_srv`, or else the fallback.
    async fn follow(&self, record: &Service, is_srv: bool) -> Vec<Vec<Finding>> {
        let step = self.step();
        let host = record.host.as_str();
        let owner = self.owner(record.is_direct_tls);
        let own_host = self.parent_host.unwrap_or(self.name);

        if is_srv && host.parse::<IpAddr>().is_ok() {
            // RFC 2782: the target is a name.
            let finding =
                Verdict::Failed.of(step, format!("{owner} has the address {host} instead of a host name"));
            return vec![vec![
                finding
                    .with_cure(format!("The records for this node are:{}", self.service_records(own_host))),
            ]];
        }

        let (found, is_alias) =
            tokio::join!(addresses(self.checklist, step, host), self.checklist.dns.is_alias(host));
        let found = match found {
            Ok(found) => found,
            Err(finding) => return vec![vec![self.with_better_cure(finding, record, is_srv)]],
        };

        let mut by_address = join_all(found.iter().map(|ip| Box::pin(self.visit(record, *ip, is_srv)))).await;
        if is_srv && is_alias {
            let text = format!("{owner} points to {host}, which is a CNAME; RFC 2782 forbids that");
            let finding = Verdict::Warning
                .of(step, text)
                .with_cure("Point the SRV record at the host that has the address.");
            if let Some(findings) = by_address.first_mut() {
                findings.push(finding);
            }
        }
        by_address
    }

    /// Knows more about a host without an address than [`addresses`] does.
    fn with_better_cure(&self, finding: Finding, record: &Service, is_srv: bool) -> Finding {
        let host = record.host.as_str();
        let name = self.name;
        let zone = a_label(&self.domain.name);
        let meant = host.strip_suffix(&*zone).and_then(|rest| rest.strip_suffix('.'));

        match (meant.filter(|meant| is_srv && meant.ends_with(&*zone)), self.parent_host) {
            (Some(meant), _) => {
                let records = self.service_records(meant);
                finding.with_cure(format!(
                    "The host in the SRV record lacks its trailing dot. The records for this node \
                     are:{records}"
                ))
            }
            (None, Some(parent)) if !is_srv && self.listens_at(record) => finding.with_cure(format!(
                "Remote users need it to reach this service. Add to DNS:\n  {name}. CNAME {parent}."
            )),
            (None, Some(parent)) if !is_srv => {
                let records = self.service_records(parent);
                finding.with_cure(format!("Remote users need it to reach this service. Add to DNS:{records}"))
            }
            (None, None) if !is_srv && !self.listens_at(record) => {
                let records = address_records(&self.checklist.setup, host) + &self.service_records(host);
                finding.with_cure(format!("Add to DNS:{records}"))
            }
            _ => finding,
        }
    }

    /// Connects to one address.
    async fn visit(&self, record: &Service, ip: IpAddr, is_srv: bool) -> Vec<Finding> {
        let setup = &self.checklist.setup;
        let step = self.step();
        let host = record.host.as_str();
        let address = SocketAddr::new(ip, record.port);
        let port = Port { address, protocol: self.protocol, is_direct_tls: record.is_direct_tls };
        let place = match is_srv {
            true => format!("{} points to {host} at {address}", self.owner(record.is_direct_tls)),
            false => format!("{host} has no SRV records and is at {address}"),
        };

        let chain = match Box::pin(port.probe(setup, self.name)).await {
            Ok(chain) => chain,
            Err(error) => {
                let verdict = verdict_of(&error);
                let finding =
                    verdict.of(step, format!("{place}, where {} fails: {}", port.method(), reason(&error)));
                return vec![finding.with_cure(self.cure_for_port(record, ip, verdict))];
            }
        };

        let mut findings = vec![Verdict::Ok.of(step, place)];
        if self.parent_host.is_some() {
            return findings;
        }

        if chain.first().map(|leaf| fingerprint(leaf)) != self.domain.sha256 {
            let finding =
                Verdict::Warning.of(step, format!("{ip} has a different certificate than this node"));
            findings.push(finding.with_cure(format!(
                "If that is a different server, fix the DNS records:{}",
                address_records(setup, host)
            )));
        } else if !is_public(ip) && !is_private_name(self.name) {
            let finding = Verdict::Warning.of(step, format!("{host} has the private address {ip}"));
            findings.push(
                finding.with_cure(format!(
                    "For the internet, public DNS needs:{}",
                    address_records(setup, host)
                )),
            );
        }
        findings
    }

    /// The cure if the port of `record` at `ip` does not serve the name.
    fn cure_for_port(&self, record: &Service, ip: IpAddr, verdict: Verdict) -> String {
        let setup = &self.checklist.setup;
        let host = record.host.as_str();
        let port = record.port;
        if !self.listens_at(record) {
            return format!(
                "The node does not offer this on port {port}. Its records are:{}",
                self.service_records(host)
            );
        }

        let is_own = setup.addresses.contains(&ip);
        let mut cure = match (verdict, is_own) {
            (Verdict::Failed, _) => {
                format!("Another service is listening on port {port}, or a proxy is altering the connection.")
            }
            (_, true) => {
                format!("Make the node listen on this address, and open TCP port {port} in the firewall.")
            }
            (_, false) => format!(
                "Open or forward TCP port {port}. Some routers do not support hairpin NAT: try from outside your network."
            ),
        };
        if !is_own {
            cure +=
                &format!("\nIf {ip} is not this server, replace its record:{}", address_records(setup, host));
        }
        cure
    }
}
