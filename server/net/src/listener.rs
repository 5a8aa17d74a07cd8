//! The accept loops. They check the limits before they allocate anything for a connection.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use rustix::io::Errno;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::warn;

use althing_base::config::Config;
use althing_base::metrics::{Listener, Rejection};
use althing_base::runtime::connections::Admitted;
use althing_base::runtime::throttle::BurstThrottle;
use althing_base::runtime::workers::{CountGuard, Workers};
use althing_cluster::descriptors::Connection;
use althing_cluster::incidents::Incident;
use althing_engine::core::context::NodeContext;
use althing_engine::routing::servers::incoming::IncomingStreams;

use super::{acme, bans, component, connection, proxy_protocol, proxy65, refusals, servers, web};

/// Delay after a failed accept. If the file descriptors have run out, retrying at once does not help.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Maximum number of connections that wait in the kernel to be accepted.
const BACKLOG: i32 = 1_024;

/// How many accepted connections of a listener may wait for their arbiter. The others wait in the kernel, because each accepted
/// one costs its arbiter memory and time before the client has sent anything.
const MAX_WAITING_FOR_ARBITER: usize = 16;

/// Binds a listening socket for one of `addresses`. `[::]` accepts IPv4 too, unless the list has an IPv4 address with the same
/// port. On a machine without IPv6, it accepts IPv4 only.
///
/// # Errors
/// Errors of the system, for example that the address is in use.
pub fn bind(address: SocketAddr, addresses: &[SocketAddr]) -> io::Result<TcpListener> {
    let serves_ipv4 = |other: &SocketAddr| other.is_ipv4() && other.port() == address.port();
    let is_dual = address.ip() == Ipv6Addr::UNSPECIFIED && !addresses.iter().any(serves_ipv4);
    match open(address, is_dual) {
        Err(error) if is_dual && lacks_ipv6(&error) => {
            open(SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port())), false)
        }
        outcome => outcome,
    }
}

/// Whether the system refuses an address because it has no IPv6.
fn lacks_ipv6(error: &io::Error) -> bool {
    [Errno::AFNOSUPPORT, Errno::ADDRNOTAVAIL]
        .iter()
        .any(|code| error.raw_os_error() == Some(code.raw_os_error()))
}

fn open(address: SocketAddr, is_dual: bool) -> io::Result<TcpListener> {
    let socket = socket2::Socket::new(
        socket2::Domain::for_address(address),
        socket2::Type::STREAM,
        Some(socket2::Protocol::TCP),
    )?;
    if address.is_ipv6() {
        // The configuration decides this, not the default of the machine.
        socket.set_only_v6(!is_dual)?;
    }
    // A restarted node can use its port again at once.
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Closes each new connection until `opening` completes.
pub async fn close_until(listener: &TcpListener, opening: impl Future<Output = ()>) {
    let mut opening = std::pin::pin!(opening);
    loop {
        tokio::select! {
            biased;
            () = &mut opening => return,
            // `accept` reports the error if it lasts until then.
            accepted = listener.accept() => if accepted.is_err() {
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            },
        }
    }
}

/// Accepts until the task is dropped.
pub async fn accept(node: Arc<NodeContext>, listener: TcpListener, kind: Listener, workers: Workers) {
    let permits = Arc::new(Semaphore::new(MAX_WAITING_FOR_ARBITER));
    let mut is_failing = false;
    loop {
        match listener.accept().await {
            Ok((tcp, peer)) => {
                if std::mem::take(&mut is_failing) {
                    node.incidents().resolve(Incident::Listener, kind.name());
                }

                // On a socket for both protocols, an IPv4 client has a mapped IPv6 address.
                let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
                let admitted = match Connection::Client.admits(&tcp) {
                    true => admit(&node, peer.ip(), kind),
                    false => Err(Rejection::Limit),
                };
                match admitted {
                    Ok(admitted) => {
                        // The semaphore is never closed, so this does not fail.
                        let permit = Arc::clone(&permits).acquire_owned().await.ok();
                        hand_over(&node, (tcp, permit), peer, admitted, kind, &workers);
                    }
                    // Closed without a stream error: sending one would cost the resources that the limit protects.
                    Err(rejection) => refusals::connection_rejected(&node, peer.ip(), rejection),
                }
            }
            Err(error) => {
                node.incidents().report(Incident::Listener, kind.name(), &error);
                if !std::mem::replace(&mut is_failing, true) {
                    warn!(
                        %error,
                        listener = kind.name(),
                        "cannot accept connections on a listener; retrying"
                    );
                }
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// Whether a connection begins with a header of the PROXY protocol.
fn has_proxy_header(config: &Config, peer: IpAddr, kind: Listener) -> bool {
    match kind {
        Listener::C2s
        | Listener::C2sTls
        | Listener::Web
        | Listener::WebTls
        | Listener::Server
        | Listener::ServerTls
        | Listener::Proxy65
        | Listener::Acme => config.listen.expects_proxy_header(peer),
        Listener::Component | Listener::ComponentTls | Listener::Api | Listener::ApiTls => false,
    }
}

/// The maximum number of connections from `peer` to the ports for clients, or to those for other servers.
fn most_by_address(config: &Config, peer: IpAddr, kind: Listener) -> usize {
    // The address of an HTTP proxy says nothing about its clients. They are counted as soon as the proxy has sent their
    // addresses.
    if kind == Listener::Web && config.web.trusts(peer) {
        usize::MAX
    } else if matches!(kind, Listener::Server | Listener::ServerTls) {
        config.federation.connections_per_ip
    } else {
        config.limits.connections_per_ip
    }
}

/// Whether a ban refuses a connection from `peer`. Behind a trusted HTTP proxy, each request is checked instead.
fn is_banned(node: &NodeContext, peer: IpAddr, kind: Listener) -> bool {
    matches!(kind, Listener::C2s | Listener::C2sTls | Listener::Web | Listener::WebTls | Listener::Proxy65)
        && bans::is_banned(node, peer)
        && !(kind == Listener::Web && node.config().web.trusts(peer))
}

/// Checks a connection against the limits of its listener, and counts it.
fn admit(node: &NodeContext, peer: IpAddr, kind: Listener) -> Result<Admitted, Rejection> {
    let config = node.config();
    let (connections, limit) = match kind {
        Listener::C2s
        | Listener::C2sTls
        | Listener::Web
        | Listener::WebTls
        | Listener::Acme
        | Listener::Proxy65 => (&node.connections, config.limits.connections),
        Listener::Server | Listener::ServerTls => {
            (&node.state::<IncomingStreams>().connections, config.federation.connections)
        }
        Listener::Component | Listener::ComponentTls => {
            let limit = config.components.connections;
            return node.components().connections.admit(peer, limit, limit);
        }
        Listener::Api | Listener::ApiTls => {
            let limit = config.api.connections;
            let is_proxy = kind == Listener::Api && config.web.trusts(peer);
            return node.state::<web::ApiConnections>().0.admit(
                peer,
                limit,
                if is_proxy { limit } else { limit / 2 },
            );
        }
    };

    match has_proxy_header(&config, peer, kind) {
        true => connections.admit_without_address(limit),
        false if is_banned(node, peer, kind) => Err(Rejection::Banned),
        false => connections.admit(peer, limit, most_by_address(&config, peer, kind)),
    }
}

/// The counters of an open connection. They are decremented when the connection ends, in whatever way.
struct ConnectionGuard {
    node: Arc<NodeContext>,
    kind: Listener,
    _by_arbiter: CountGuard,
    admitted: Admitted,
}

impl ConnectionGuard {
    /// Returns the address of the client. Behind a load balancer, this reads it from the PROXY header and counts the connection
    /// for it. `None` if the connection is to be closed.
    async fn identify(&mut self, tcp: &mut TcpStream, peer: SocketAddr) -> Option<SocketAddr> {
        if !has_proxy_header(&self.node.config(), peer.ip(), self.kind) {
            return Some(peer);
        }
        // Boxed, so that it uses no memory afterwards.
        let client = Box::pin(proxy_protocol::client(&self.node, tcp, peer, self.kind)).await?;
        let most = most_by_address(&self.node.config(), client.ip(), self.kind);
        let counted = match is_banned(&self.node, client.ip(), self.kind) {
            true => Err(Rejection::Banned),
            false => self.admitted.count_for(client.ip(), most),
        };
        counted
            .map_err(|rejection| refusals::connection_rejected(&self.node, client.ip(), rejection))
            .ok()?;
        Some(client)
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.node.metrics.connection_closed(self.kind);
    }
}

/// Moves a connection to an arbiter and serves it there.
fn hand_over(
    node: &Arc<NodeContext>,
    (tcp, permit): (TcpStream, Option<OwnedSemaphorePermit>),
    peer: SocketAddr,
    admitted: Admitted,
    kind: Listener,
    workers: &Workers,
) {
    let Some(worker) = workers.least_loaded() else { return };
    let by_arbiter = CountGuard::of(&worker.carried);
    let in_transit = CountGuard::of(&worker.on_their_way);
    node.metrics.connection_opened(kind);
    let mut guard = ConnectionGuard { node: Arc::clone(node), kind, _by_arbiter: by_arbiter, admitted };

    let tcp = match tcp.into_std() {
        Ok(tcp) => tcp,
        Err(error) => return warn!(%error, "cannot pass a new connection to a worker thread: it is closed"),
    };

    let spawned = worker.arbiter.spawn(async move {
        actix_rt::spawn(async move {
            BurstThrottle::here(&guard.node.metrics.turns).next().await;
            // In this order: the permit lets the accept loop continue, which then selects the arbiter with the fewest waiting
            // connections.
            drop(in_transit);
            drop(permit);

            let mut tcp = match TcpStream::from_std(tcp) {
                Ok(tcp) => tcp,
                Err(error) => {
                    return warn!(
                        %error,
                        "cannot register a new connection with its worker thread: it is closed"
                    );
                }
            };

            let Some(peer) = guard.identify(&mut tcp, peer).await else { return };
            let node = Arc::clone(&guard.node);
            // Boxed, so that it uses no memory before its turn.
            match kind {
                Listener::C2s
                | Listener::C2sTls
                | Listener::Web
                | Listener::WebTls
                | Listener::Api
                | Listener::ApiTls => {
                    Box::pin(connection::serve(node, tcp, peer, kind)).await;
                }
                Listener::Component | Listener::ComponentTls => {
                    Box::pin(component::serve(node, tcp, peer.ip(), kind)).await;
                }
                Listener::Proxy65 => Box::pin(proxy65::serve(node, tcp, peer.ip())).await,
                Listener::Acme => Box::pin(acme::serve(node, tcp, peer.ip())).await,
                Listener::Server | Listener::ServerTls => {
                    Box::pin(servers::incoming::serve(node, tcp, peer, kind)).await;
                }
            }
            drop(guard);
        });
    });

    if !spawned {
        warn!("a worker thread has stopped: a new connection is closed");
    }
}

#[cfg(test)]
mod tests {
    use althing_base::runtime::workers::MAX_UNSERVED_CONNECTIONS;

    use super::*;

    #[actix_rt::test]
    async fn the_default_address_serves_ipv4_and_ipv6() {
        let all: SocketAddr = "[::]:0".parse().unwrap();
        let listener = bind(all, &[all]).unwrap();
        let port = listener.local_addr().unwrap().port();
        let has_ipv6 = std::net::TcpListener::bind("[::1]:0").is_ok();
        for host in ["127.0.0.1", "::1"].iter().take(if has_ipv6 { 2 } else { 1 }) {
            TcpStream::connect((*host, port)).await.unwrap();
            assert_eq!(listener.accept().await.unwrap().1.ip().to_canonical().to_string(), *host);
        }
        // An IPv4 and an IPv6 address with the same port do not conflict.
        let first = bind((Ipv4Addr::UNSPECIFIED, 0).into(), &[]).unwrap();
        let first = first.local_addr().unwrap();
        if has_ipv6 {
            bind((Ipv6Addr::UNSPECIFIED, first.port()).into(), &[first]).unwrap();
        }
    }

    /// P11: if an arbiter is blocked, a few connections wait for it, and the other arbiters serve all further clients.
    #[actix_rt::test]
    async fn p11_an_arbiter_that_stands_still_does_not_take_every_permit() {
        const CLIENTS: usize = 40;
        let node = Arc::new(crate::testing::context());
        let arbiters = [actix_rt::Arbiter::new(), actix_rt::Arbiter::new()];
        let (go_on, stands) = std::sync::mpsc::channel::<()>();
        arbiters[0].spawn_fn(move || {
            // The test drops the sender, which ends this call with an error.
            let _ = stands.recv();
        });
        let listener = bind(([127, 0, 0, 1], 0).into(), &[]).unwrap();
        let address = listener.local_addr().unwrap();
        let workers = Workers::new(arbiters.iter().map(actix_rt::Arbiter::handle));
        let accepting = actix_rt::spawn(accept(Arc::clone(&node), listener, Listener::C2s, workers));
        let served = Arc::new(Semaphore::new(0));
        let mut clients = Vec::new();
        for _ in 0..CLIENTS {
            let served = Arc::clone(&served);
            clients.push(actix_rt::spawn(async move {
                let mut tcp = TcpStream::connect(address).await.unwrap();
                let header = "<stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams' \
                              to='localhost' version='1.0'>";
                tokio::io::AsyncWriteExt::write_all(&mut tcp, header.as_bytes()).await.unwrap();
                let read = tokio::io::AsyncReadExt::read(&mut tcp, &mut [0; 64]).await;
                if read.is_ok_and(|bytes| bytes > 0) {
                    served.add_permits(1);
                }
                tcp
            }));
        }
        let others = u32::try_from(CLIENTS - MAX_UNSERVED_CONNECTIONS).unwrap();
        let all = tokio::time::timeout(Duration::from_secs(30), served.acquire_many(others)).await;
        assert!(all.is_ok(), "{} of {CLIENTS} are served", served.available_permits());
        // The arbiter continues, and so do the connections that waited for it.
        drop((all, go_on));
        let all = u32::try_from(CLIENTS).unwrap();
        tokio::time::timeout(Duration::from_secs(30), served.acquire_many(all))
            .await
            .unwrap()
            .unwrap()
            .forget();
        accepting.abort();
        for arbiter in arbiters {
            arbiter.stop();
        }
    }
}
