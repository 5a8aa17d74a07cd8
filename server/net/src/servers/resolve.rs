//! Looks up the hosts and addresses of another server (RFC 6120 §3.2, XEP-0368 §3).

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::ResolveHosts;
use hickory_resolver::lookup::Lookup;
use hickory_resolver::net::NetError;
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout, timeout_at};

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
/// RFC 8305 §3: how long a usable answer waits for those to other questions. It is longer than the 50 ms there, because late answers
/// count only after the early targets have failed.
const RESOLUTION_DELAY: Duration = Duration::from_millis(250);
/// How long the absence of a record is remembered at most, so that a new record has its effect soon.
const MAX_NEGATIVE_TTL: Duration = Duration::from_secs(30);
/// Maximum number of answers in the cache.
const CACHED_ANSWERS: u64 = 1024;

/// Why a question to DNS has no answer. The absence of a record is no error.
#[derive(Debug, thiserror::Error)]
pub enum DnsError {
    /// The settings of the system cannot be read.
    #[error("/etc/resolv.conf cannot be used: {0}")]
    Settings(NetError),
    /// The resolver or a name server reports an error.
    #[error(transparent)]
    Resolver(#[from] NetError),
    /// The time for the question is over.
    #[error("no name server responded")]
    Timeout,
}

/// The resolver of a node. It is created at its first use, from `/etc/resolv.conf`.
#[derive(Default)]
pub struct Dns {
    resolver: Mutex<Arc<OnceCell<TokioResolver>>>,
    skips_hosts_file: bool,
}

impl Dns {
    /// A resolver that ignores `/etc/hosts`.
    pub fn without_hosts_file() -> Dns {
        Dns { skips_hosts_file: true, ..Dns::default() }
    }

    /// Discards the cache, and has the settings of the system read again.
    pub fn reset(&self) {
        *self.resolver.lock() = Arc::default();
    }

    async fn resolver(&self) -> Result<TokioResolver, DnsError> {
        let cell = Arc::clone(&self.resolver.lock());
        let skips_hosts_file = self.skips_hosts_file;
        let create = async move || {
            let created = tokio::task::spawn_blocking(move || Dns::create_resolver(skips_hosts_file)).await;
            created.map_err(|error| DnsError::Settings(std::io::Error::from(error).into()))?
        };
        cell.get_or_try_init(create).await.cloned()
    }

    /// Reads `/etc/resolv.conf` and `/etc/hosts`. Blocks.
    fn create_resolver(skips_hosts_file: bool) -> Result<TokioResolver, DnsError> {
        let mut builder = TokioResolver::builder_tokio().map_err(DnsError::Settings)?;
        let options = builder.options_mut();
        options.timeout = options.timeout.min(ATTEMPT_TIMEOUT);
        options.negative_max_ttl = Some(MAX_NEGATIVE_TTL);
        options.cache_size = CACHED_ANSWERS;
        if skips_hosts_file {
            options.use_hosts_file = ResolveHosts::Never;
        }
        Ok(builder.build()?)
    }

    /// `None` if there is no such record.
    async fn ask(&self, name: &str, kind: RecordType) -> Result<Option<Lookup>, DnsError> {
        // With the last dot, the search domains of the system are not appended.
        let Ok(name) = Name::from_ascii(format!("{name}.")) else { return Ok(None) };
        let resolver = self.resolver().await?;
        match timeout(QUERY_TIMEOUT, Box::pin(resolver.lookup(name, kind))).await {
            Ok(Ok(lookup)) => Ok(Some(lookup)),
            Ok(Err(error)) if error.is_no_records_found() => Ok(None),
            Ok(Err(error)) => Err(error.into()),
            Err(_) => Err(DnsError::Timeout),
        }
    }

    async fn services(&self, domain: &str, is_direct_tls: bool) -> Result<Vec<Service>, DnsError> {
        let service = if is_direct_tls { "_xmpps-server" } else { "_xmpp-server" };
        self.service_records(&format!("{service}._tcp.{domain}"), is_direct_tls).await
    }

    /// The SRV records of `name`, such as `_xmpp-client._tcp.example.org`.
    pub async fn service_records(&self, name: &str, is_direct_tls: bool) -> Result<Vec<Service>, DnsError> {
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
    pub async fn addresses(&self, host: &str) -> Result<Vec<IpAddr>, DnsError> {
        self.addresses_within(host, &Patience::default()).await
    }

    async fn addresses_of_kind(&self, host: &str, kind: RecordType) -> Result<Vec<IpAddr>, DnsError> {
        let lookup = self.ask(host, kind).await?;
        Ok(lookup.iter().flat_map(Lookup::answers).filter_map(|record| record.data.ip_addr()).collect())
    }

    async fn addresses_within(&self, host: &str, patience: &Patience) -> Result<Vec<IpAddr>, DnsError> {
        if let Ok(address) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
            return Ok(vec![address]);
        }
        let questions =
            [self.addresses_of_kind(host, RecordType::AAAA), self.addresses_of_kind(host, RecordType::A)];
        let answers =
            patience.gather(questions, |_, found| found.as_ref().is_ok_and(|all| !all.is_empty())).await;
        let addresses: Vec<IpAddr> = answers.iter().flatten().flatten().copied().collect();
        match answers.into_iter().find_map(Result::err) {
            Some(error) if addresses.is_empty() => Err(error),
            _ => Ok(addresses),
        }
    }
}

/// How long a lookup waits for questions that it asks side by side. Some name servers never answer those for AAAA or SRV records.
#[derive(Default)]
struct Patience {
    /// The time after the first usable answer; `None` to wait for all answers.
    delay: Option<Duration>,
    has_given_up: AtomicBool,
}

impl Patience {
    /// Returns the answers that arrive in time, in the order of the questions. `is_usable` gets the index of a question and its answer.
    async fn gather<T>(
        &self,
        queries: impl IntoIterator<Item = impl Future<Output = T>>,
        is_usable: impl Fn(usize, &T) -> bool,
    ) -> Vec<T> {
        let mut pending = FuturesUnordered::new();
        for (index, query) in queries.into_iter().enumerate() {
            pending.push(async move { (index, query.await) });
        }

        let mut answers = Vec::new();
        let mut deadline = None;
        loop {
            let next = match deadline {
                Some(deadline) => timeout_at(deadline, pending.next()).await.ok().flatten(),
                None => pending.next().await,
            };
            let Some((index, answer)) = next else { break };
            if deadline.is_none() && is_usable(index, &answer) {
                deadline = self.delay.map(|delay| Instant::now() + delay);
            }
            answers.push((index, answer));
        }

        self.has_given_up.fetch_or(!pending.is_empty(), Ordering::Relaxed);
        answers.sort_by_key(|(index, _)| *index);
        answers.into_iter().map(|(_, answer)| answer).collect()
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
    /// Whether all answers were awaited.
    pub is_complete: bool,
}

/// Looks up the hosts of `domain`, in `federation.hosts` or else in DNS.
///
/// # Errors
/// The domain announces that it has no service.
pub async fn find(node: &NodeContext, domain: &DomainRef) -> Result<Hosts, ConnectFailure> {
    find_within(node, domain, &Patience::default()).await
}

/// As [`find`], but does not wait long for further answers once there is something to try.
pub(super) async fn find_first(node: &NodeContext, domain: &DomainRef) -> Result<Hosts, ConnectFailure> {
    find_within(node, domain, &Patience { delay: Some(RESOLUTION_DELAY), ..Patience::default() }).await
}

async fn find_within(
    node: &NodeContext,
    domain: &DomainRef,
    patience: &Patience,
) -> Result<Hosts, ConnectFailure> {
    let found = |source, hosts| {
        Ok(Hosts { source, hosts, is_complete: !patience.has_given_up.load(Ordering::Relaxed) })
    };

    let configured = node.config().federation.hosts_of(domain.as_str());
    if !configured.is_empty() {
        let hosts = configured.into_iter().map(|entry| Host {
            name: entry.address.to_string(),
            is_direct_tls: entry.is_direct_tls,
            addresses: vec![entry.address],
            failure: None,
        });
        return found(Source::Configuration, hosts.collect());
    }

    let dns = node.state::<Dns>();
    let name = a_label(domain.as_str());
    // Without records for STARTTLS, the domain itself can be tried. The reverse does not hold: few domains have those for direct TLS.
    let is_usable = |index: usize, answer: &Result<Vec<Service>, DnsError>| {
        answer.as_ref().is_ok_and(|all| all.iter().any(Service::is_offered) || (all.is_empty() && index == 0))
    };
    let answers = match name.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(_) => Vec::new(),
        Err(_) => patience.gather([dns.services(&name, false), dns.services(&name, true)], is_usable).await,
    };
    let records: Vec<Service> = answers.iter().flatten().flatten().cloned().collect();
    let failed = answers.into_iter().find_map(Result::err).map(|error| dns_failure(&name, &error));

    if records.is_empty() {
        // RFC 6120 §3.2.1, step 9: the fallback also applies if the SRV query got no response.
        let host = name.into_owned();
        let service = Service { priority: 0, weight: 0, host, port: DEFAULT_PORT, is_direct_tls: false };
        let mut host = resolve(node, &service, patience).await;
        if host.failure.is_some() && failed.is_some() {
            host.failure = failed;
        }
        return found(Source::Fallback, vec![host]);
    }

    let services = order(records, || node.random().map_or(0, u64::from_le_bytes));
    if services.is_empty() {
        // RFC 6120 §3.2.1, step 3, and XEP-0368 §3: no fallback after the target ".".
        let text = format!("{name} announces in DNS that it has no XMPP service");
        return Err(failed.unwrap_or(ConnectFailure { kind: FailureKind::NoService, text }));
    }
    let queries: Vec<_> = services.iter().map(|service| resolve(node, service, patience)).collect();
    found(Source::Srv, patience.gather(queries, |_, host: &Host| !host.addresses.is_empty()).await)
}

/// Looks up the addresses of a host, and applies `federation.private_targets`.
async fn resolve(node: &NodeContext, service: &Service, patience: &Patience) -> Host {
    let Service { host, port, is_direct_tls, .. } = service;
    let found = node.state::<Dns>().addresses_within(host, patience).await;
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

fn dns_failure(name: &str, error: &DnsError) -> ConnectFailure {
    ConnectFailure { kind: FailureKind::Unreachable, text: format!("{name} cannot be looked up: {error}") }
}

#[cfg(test)]
mod tests {
    use hickory_resolver::config::{NameServerConfig, ResolverConfig};
    use hickory_resolver::net::runtime::TokioRuntimeProvider;
    use tokio::net::UdpSocket;

    use althing_proto::jid::DomainPart;

    use super::*;

    /// Answers questions for A records and for `_xmpp-server`, and no others. Nothing is known of the host `spare`.
    async fn serve_names(socket: UdpSocket) {
        let mut buffer = [0; 512];
        while let Ok((_, client)) = socket.recv_from(&mut buffer).await {
            let end = 12 + buffer[12..].iter().position(|byte| *byte == 0).unwrap() + 5;
            let name = String::from_utf8_lossy(&buffer[12..end - 5]).to_lowercase();
            let records: &[&[u8]] = match buffer[end - 3] {
                1 if !name.contains("spare") => &[&[11, 0, 0, 1]],
                33 if name.contains("_xmpp-server") => {
                    &[b"\0\0\0\0\0\x07\x04main\0", b"\0\x01\0\0\0\x07\x05spare\0"]
                }
                _ => continue,
            };
            let count = u8::try_from(records.len()).unwrap();
            let mut answer =
                [&buffer[..2], &[0x81, 0x80, 0, 1, 0, count, 0, 0, 0, 0], &buffer[12..end]].concat();
            for data in records {
                answer.extend([
                    0xc0,
                    12,
                    0,
                    buffer[end - 3],
                    0,
                    1,
                    0,
                    0,
                    0,
                    60,
                    0,
                    u8::try_from(data.len()).unwrap(),
                ]);
                answer.extend(*data);
            }
            socket.send_to(&answer, client).await.unwrap();
        }
    }

    #[tokio::test]
    async fn questions_without_an_answer_are_not_awaited() {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let mut server = NameServerConfig::udp([127, 0, 0, 1].into());
        server.connections[0].port = socket.local_addr().unwrap().port();
        tokio::spawn(serve_names(socket));
        let config = ResolverConfig::from_name_servers(vec![server]);
        let resolver = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
        let node = crate::testing::context();
        *node.state::<Dns>().resolver.lock() = Arc::new(OnceCell::from(resolver.build().unwrap()));
        let found = find_first(&node, &DomainPart::new("far.test").unwrap()).await.unwrap();
        assert!(!found.is_complete);
        let addresses: Vec<_> = found.hosts.iter().map(|host| host.addresses.clone()).collect();
        assert_eq!(addresses, [[SocketAddr::from(([11, 0, 0, 1], 7))]]);
    }
}
