//! Looks up the hosts and addresses of another server (RFC 6120 §3.2, XEP-0368 §3).

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::ResolveHosts;
use hickory_resolver::lookup::Lookup;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use parking_lot::Mutex;
use tokio::time::timeout;

use althing_base::tls::a_label;
use althing_engine::core::context::NodeContext;
use althing_engine::routing::servers::link::{ConnectFailure, FailureKind};
use althing_proto::jid::DomainRef;

use super::targets::{Service, order, permitted};

/// RFC 6120 §3.2.2: the port of a domain without SRV records.
const DEFAULT_PORT: u16 = 5269;
/// Timeout for one question, with its retries.
const QUERY_TIMEOUT: Duration = Duration::from_secs(6);
/// Timeout for one attempt to ask a name server.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the absence of a record is remembered at most, so that a new record has its effect soon.
const MAX_NEGATIVE_TTL: Duration = Duration::from_secs(30);
/// Maximum number of answers in the cache.
const CACHED_ANSWERS: u64 = 1024;

/// The resolver of a node. It is created at its first use, from `/etc/resolv.conf`.
#[derive(Default)]
pub struct Dns {
    resolver: Mutex<Option<TokioResolver>>,
    skips_hosts_file: bool,
}

impl Dns {
    /// A resolver that ignores `/etc/hosts`.
    pub fn without_hosts_file() -> Dns {
        Dns { skips_hosts_file: true, ..Dns::default() }
    }

    /// Discards the cache, and has the settings of the system read again.
    pub fn reset(&self) {
        *self.resolver.lock() = None;
    }

    fn resolver(&self) -> Result<TokioResolver, String> {
        let mut slot = self.resolver.lock();
        if let Some(resolver) = &*slot {
            return Ok(resolver.clone());
        }
        let mut builder = TokioResolver::builder_tokio()
            .map_err(|error| format!("/etc/resolv.conf cannot be used: {error}"))?;
        let options = builder.options_mut();
        options.timeout = options.timeout.min(ATTEMPT_TIMEOUT);
        options.negative_max_ttl = Some(MAX_NEGATIVE_TTL);
        options.cache_size = CACHED_ANSWERS;
        if self.skips_hosts_file {
            options.use_hosts_file = ResolveHosts::Never;
        }
        Ok(slot.insert(builder.build().map_err(|error| error.to_string())?).clone())
    }

    /// `None` if there is no such record.
    async fn ask(&self, name: &str, kind: RecordType) -> Result<Option<Lookup>, String> {
        // With the last dot, the search domains of the system are not appended.
        let Ok(name) = Name::from_ascii(format!("{name}.")) else { return Ok(None) };
        let resolver = self.resolver()?;
        match timeout(QUERY_TIMEOUT, Box::pin(resolver.lookup(name, kind))).await {
            Ok(Ok(lookup)) => Ok(Some(lookup)),
            Ok(Err(error)) if error.is_no_records_found() => Ok(None),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("no name server answers".to_owned()),
        }
    }

    async fn services(&self, domain: &str, is_direct_tls: bool) -> Result<Vec<Service>, String> {
        let service = if is_direct_tls { "_xmpps-server" } else { "_xmpp-server" };
        self.service_records(&format!("{service}._tcp.{domain}"), is_direct_tls).await
    }

    /// The SRV records of `name`, such as `_xmpp-client._tcp.example.org`.
    pub async fn service_records(&self, name: &str, is_direct_tls: bool) -> Result<Vec<Service>, String> {
        let lookup = self.ask(name, RecordType::SRV).await?;
        let services = lookup.iter().flat_map(Lookup::answers).filter_map(|record| match &record.data {
            RData::SRV(srv) => Some(Service {
                priority: srv.priority,
                weight: srv.weight,
                host: srv.target.to_ascii().trim_end_matches('.').to_owned(),
                port: srv.port,
                is_direct_tls,
            }),
            _ => None,
        });
        Ok(services.collect())
    }

    /// Whether `host` is known to have a CNAME record.
    pub async fn is_alias(&self, host: &str) -> bool {
        let Ok(Some(lookup)) = self.ask(host, RecordType::CNAME).await else { return false };
        lookup.answers().iter().any(|record| matches!(record.data, RData::CNAME(_)))
    }

    /// Fails only if there is no address, and one of the two questions has failed.
    pub async fn addresses(&self, host: &str) -> Result<Vec<IpAddr>, String> {
        if let Ok(address) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
            return Ok(vec![address]);
        }
        let (v6, v4) = tokio::join!(self.ask(host, RecordType::AAAA), self.ask(host, RecordType::A));
        let records = v6.iter().chain(&v4).flatten().flat_map(Lookup::answers);
        let addresses: Vec<IpAddr> = records.filter_map(|record| record.data.ip_addr()).collect();
        match v4.and(v6) {
            Err(error) if addresses.is_empty() => Err(error),
            _ => Ok(addresses),
        }
    }
}

/// Where the hosts of a domain were found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// In `federation.hosts`.
    Configuration,
    /// In SRV records.
    Srv,
    /// The domain has no SRV records, and is its own host.
    Fallback,
}

/// A host and a port of another server.
#[derive(Debug, Clone)]
pub struct Host {
    /// The name with the port.
    pub name: String,
    /// Whether TLS begins at once (XEP-0368).
    pub is_direct_tls: bool,
    /// The permitted addresses, in the order in which they are tried.
    pub addresses: Vec<SocketAddr>,
    /// Why there is no address. The text names none, since users must not learn addresses of the internal network.
    pub failure: Option<ConnectFailure>,
}

/// The hosts of a domain, in the order in which they are tried.
#[derive(Debug, Clone)]
pub struct Hosts {
    /// Where they were found.
    pub source: Source,
    /// At least one.
    pub hosts: Vec<Host>,
}

/// Looks up the hosts of `domain`, in `federation.hosts` or else in DNS.
///
/// # Errors
/// The domain announces that it has no service.
pub async fn find(node: &NodeContext, domain: &DomainRef) -> Result<Hosts, ConnectFailure> {
    let configured = node.config().federation.hosts_of(domain.as_str());
    if !configured.is_empty() {
        let hosts = configured.into_iter().map(|entry| Host {
            name: entry.address.to_string(),
            is_direct_tls: entry.is_direct_tls,
            addresses: vec![entry.address],
            failure: None,
        });
        return Ok(Hosts { source: Source::Configuration, hosts: hosts.collect() });
    }
    let (dns, name) = (node.state::<Dns>(), a_label(domain.as_str()));
    let (starttls, direct) = match name.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(_) => (Ok(Vec::new()), Ok(Vec::new())),
        Err(_) => tokio::join!(dns.services(&name, false), dns.services(&name, true)),
    };
    let records: Vec<Service> = starttls.iter().chain(&direct).flatten().cloned().collect();
    let failed = starttls.and(direct).err().map(|error| dns_failure(&name, &error));
    if records.is_empty() {
        // RFC 6120 §3.2.1, step 9: also if the question for the records got no answer.
        let host = name.into_owned();
        let service = Service { priority: 0, weight: 0, host, port: DEFAULT_PORT, is_direct_tls: false };
        let mut host = resolve(node, &service).await;
        if host.failure.is_some() && failed.is_some() {
            host.failure = failed;
        }
        return Ok(Hosts { source: Source::Fallback, hosts: vec![host] });
    }
    let services = order(records, || node.random().map_or(0, u64::from_le_bytes));
    if services.is_empty() {
        // RFC 6120 §3.2.1, step 3, and XEP-0368 §3: no fallback after the target ".".
        let text = format!("{name} announces in DNS that it has no XMPP service");
        return Err(failed.unwrap_or(ConnectFailure { kind: FailureKind::NoService, text }));
    }
    let hosts = join_all(services.iter().map(|service| resolve(node, service))).await;
    Ok(Hosts { source: Source::Srv, hosts })
}

/// Looks up the addresses of a host, and applies `federation.private_targets`.
async fn resolve(node: &NodeContext, service: &Service) -> Host {
    let Service { host, port, is_direct_tls, .. } = service;
    let found = node.state::<Dns>().addresses(host).await;
    let permitted = permitted(found.as_deref().unwrap_or_default(), &node.config().federation);
    let addresses: Vec<SocketAddr> = permitted.into_iter().map(|ip| SocketAddr::new(ip, *port)).collect();
    let failure = addresses.is_empty().then(|| match &found {
        Err(error) => dns_failure(host, error),
        Ok(all) if all.is_empty() => {
            ConnectFailure { kind: FailureKind::NoService, text: format!("{host} has no address in DNS") }
        }
        Ok(_) => {
            ConnectFailure { kind: FailureKind::Forbidden, text: format!("{host} has no public address") }
        }
    });
    Host { name: format!("{host}:{port}"), is_direct_tls: *is_direct_tls, addresses, failure }
}

fn dns_failure(name: &str, error: &str) -> ConnectFailure {
    ConnectFailure { kind: FailureKind::Unreachable, text: format!("{name} cannot be looked up: {error}") }
}
