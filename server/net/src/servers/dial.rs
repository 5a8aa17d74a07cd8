//! Connects to the addresses of another server (RFC 6120 §3.2, RFC 8305).

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use althing_engine::core::context::NodeContext;
use althing_engine::routing::servers::link::{ConnectFailure, FailureKind};
use althing_proto::jid::{DomainPart, DomainRef};

use super::resolve::{self, Host};

/// RFC 8305 §5: the delay until the next address of a host is tried too.
const RACE_DELAY: Duration = Duration::from_millis(250);
/// Timeout for a host that is not the last one. It permits two repeats of a lost SYN.
const HOST_TIMEOUT: Duration = Duration::from_secs(4);

/// A TCP connection to another server.
#[derive(Debug)]
pub struct Dialed {
    /// The socket.
    pub tcp: TcpStream,
    /// Its peer.
    pub address: SocketAddr,
    /// Whether TLS begins at once (XEP-0368), and not by STARTTLS.
    pub is_direct_tls: bool,
}

/// The permitted targets of a domain that were not tried yet.
#[derive(Debug)]
pub struct Targets {
    /// Each has an address. The next one is at the end.
    hosts: Vec<Host>,
    /// `federation.connect_timeout_s`.
    timeout: Duration,
    late: Option<LateAnswers>,
}

/// The means to look up a domain again, if some answers were not awaited.
struct LateAnswers {
    node: Arc<NodeContext>,
    domain: DomainPart,
    /// The targets that have been connected to, or have refused: each address, and whether TLS begins at once.
    tried: Vec<(SocketAddr, bool)>,
}

impl fmt::Debug for LateAnswers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LateAnswers").field("domain", &self.domain).finish_non_exhaustive()
    }
}

impl LateAnswers {
    /// Waits for all answers, and returns the targets that are left.
    async fn targets(self) -> Targets {
        // If the domain has no service now, the failures of the earlier targets say more.
        let found = Box::pin(resolve::find(&self.node, &self.domain)).await;
        let mut hosts = found.map(|found| found.hosts).unwrap_or_default();
        for Host { addresses, is_direct_tls, .. } in &mut hosts {
            addresses.retain(|address| !self.tried.contains(&(*address, *is_direct_tls)));
        }
        Targets::of(&self.node, hosts)
    }
}

impl Targets {
    /// Looks up the targets of `domain`, in `federation.hosts` or in DNS.
    ///
    /// # Errors
    /// The domain is not permitted or has no service, or DNS has failed.
    pub async fn find(node: &Arc<NodeContext>, domain: &DomainRef) -> Result<Targets, ConnectFailure> {
        if !node.config().federation.enabled || !node.config().federation.permits(domain.as_str()) {
            let text = format!("this server does not federate with {}", domain.as_str());
            return Err(ConnectFailure { kind: FailureKind::Forbidden, text });
        }
        let mut found = Box::pin(resolve::find_first(node, domain)).await?;
        if !found.is_complete && found.hosts.iter().all(|host| host.addresses.is_empty()) {
            found = Box::pin(resolve::find(node, domain)).await?;
        }
        let late = (!found.is_complete).then(|| LateAnswers {
            node: Arc::clone(node),
            domain: domain.to_owned(),
            tried: Vec::new(),
        });
        let hosts = found.hosts;
        // A failure that can pass goes first, so that the domain is tried again.
        let failures = hosts.iter().filter_map(|host| host.failure.clone());
        let failure = failures.min_by_key(|failure| failure.kind != FailureKind::Unreachable);
        let targets = Targets { late, ..Targets::of(node, hosts) };
        match failure {
            Some(failure) if targets.hosts.is_empty() => Err(failure),
            _ => Ok(targets),
        }
    }

    /// The addresses of these hosts.
    pub fn of(node: &NodeContext, hosts: Vec<Host>) -> Targets {
        let hosts = hosts.into_iter().rev().filter(|host| !host.addresses.is_empty()).collect();
        Targets {
            hosts,
            timeout: Duration::from_secs(node.config().federation.connect_timeout_s),
            late: None,
        }
    }

    /// Connects to the next target, in bounded time. `None` if all were tried. The caller also continues after TLS has failed.
    pub async fn connect_next(&mut self) -> Option<Result<Dialed, ConnectFailure>> {
        if let Some(late) = self.late.take_if(|_| self.hosts.is_empty()) {
            *self = late.targets().await;
        }
        let mut host = self.hosts.pop()?;
        let addresses = host.addresses.clone();
        let is_last = self.hosts.is_empty() && self.late.is_none();
        let limit = if is_last { self.timeout } else { HOST_TIMEOUT.min(self.timeout / 3) };
        let raced = timeout(limit, race(&mut host)).await.unwrap_or_else(|_| {
            Err(ConnectFailure {
                kind: FailureKind::Timeout,
                text: format!("{} is not responding", host.name),
            })
        });
        if let Some(late) = &mut self.late {
            let tried = addresses.into_iter().filter(|address| !host.addresses.contains(address));
            late.tried.extend(tried.map(|address| (address, host.is_direct_tls)));
        }
        if raced.is_ok() && !host.addresses.is_empty() {
            self.hosts.push(host);
        }
        Some(raced)
    }
}

/// Returns the first connection to one of the addresses. That address, and those that have failed, are removed from `host`.
async fn race(host: &mut Host) -> Result<Dialed, ConnectFailure> {
    let mut waiting = host.addresses.clone().into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut reason = String::new();
    loop {
        if let Some(address) = waiting.next() {
            attempts.push(async move { (address, TcpStream::connect(address).await) });
        }
        let ended = tokio::select! {
            ended = attempts.next() => ended,
            () = sleep(RACE_DELAY), if !waiting.as_slice().is_empty() => continue,
        };
        let Some((address, connected)) = ended else {
            let text = format!("{} cannot be reached: {reason}", host.name);
            return Err(ConnectFailure { kind: FailureKind::Unreachable, text });
        };
        host.addresses.retain(|other| *other != address);
        match connected.and_then(|tcp| tcp.set_nodelay(true).map(|()| tcp)) {
            Ok(tcp) => return Ok(Dialed { tcp, address, is_direct_tls: host.is_direct_tls }),
            Err(error) => reason = error.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;

    fn bound() -> (TcpSocket, SocketAddr) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap();
        (socket, address)
    }

    #[tokio::test]
    async fn a_silent_and_a_closed_address_do_not_hide_one_that_works() {
        let [(full, silent), (_unused, closed), (socket, open)] = [bound(), bound(), bound()];
        let _listeners = (full.listen(0).unwrap(), socket.listen(8).unwrap());
        // With a full backlog, Linux ignores further connections.
        let _filler = TcpStream::connect(silent).await.unwrap();
        let addresses = vec![silent, closed, open];
        let host = Host { name: "host".to_owned(), is_direct_tls: false, addresses, failure: None };
        let mut targets = Targets { hosts: vec![host], timeout: Duration::from_secs(20), late: None };
        assert_eq!(targets.connect_next().await.unwrap().unwrap().address, open);
        assert_eq!(targets.hosts[0].addresses, [silent], "it is tried again if TLS fails");
    }
}
