//! As `tokio::net`: TCP between numbered hosts, each with one port. No byte leaves the process.
#![allow(missing_docs, reason = "most items are those of tokio")]

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use slab::Slab;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{Mutex, mpsc};

use crate::time::{nanos, sleep};
use crate::world::{self, Process};

pub use std::string::ToString as ToSocketAddrs;

/// Maximum number of hosts.
pub const HOSTS: usize = 50;
/// The least delay of a packet, in nanoseconds.
const LATENCY: u64 = 200_000;
/// Delay before a lost SYN is sent again.
const SYN_RETRY_DELAY: Duration = Duration::from_secs(1);

thread_local! {
    static NETWORK: RefCell<Network> = RefCell::default();
}

/// A fault of the path from one host to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathFault {
    /// Packets are lost, so their data arrives after the fault.
    Drop,
    /// A firewall resets connections, and refuses new ones.
    Reject,
    /// Packets take half to all of this time.
    Delay(Duration),
}

/// The true times until which a path has each fault.
#[derive(Clone, Copy, Default)]
struct Path {
    drops_until: u64,
    rejects_until: u64,
    delays_until: u64,
    delay: u64,
}

impl Path {
    /// The arrival of a packet that is sent now.
    fn arrival(&self) -> u64 {
        let now = world::now_nanos();
        let least = LATENCY + if now < self.delays_until { self.delay / 2 } else { 0 };
        now.max(self.drops_until) + least + world::random() % least
    }
}

struct Packet {
    sent: u64,
    arrival: u64,
    /// Empty at the end of the stream.
    bytes: Vec<u8>,
}

/// One end of a connection.
#[derive(Default)]
struct Socket {
    host: usize,
    peer_host: usize,
    /// `None` after the other end was closed.
    peer: Option<usize>,
    is_reset: bool,
    incoming: VecDeque<Packet>,
    reader: Option<Waker>,
}

struct Network {
    paths: Vec<[Path; HOSTS]>,
    listeners: [Option<mpsc::UnboundedSender<TcpStream>>; HOSTS],
    sockets: Slab<Socket>,
    last_heard: [u64; HOSTS],
}

impl Default for Network {
    fn default() -> Self {
        Network {
            paths: vec![[Path::default(); HOSTS]; HOSTS],
            listeners: std::array::from_fn(|_| None),
            sockets: Slab::new(),
            last_heard: [0; HOSTS],
        }
    }
}

impl Network {
    fn send(&mut self, from: usize, bytes: &[u8]) {
        let Socket { host, peer_host, peer: Some(peer), .. } = self.sockets[from] else { return };
        let (arrival, peer) = (self.paths[host][peer_host].arrival(), &mut self.sockets[peer]);
        peer.incoming.push_back(Packet { sent: world::now_nanos(), arrival, bytes: bytes.to_vec() });
        if let Some(reader) = peer.reader.take() {
            world::schedule_wake(arrival, reader);
        }
    }
}

/// The address of a host, from the range for documentation.
pub fn address(host: usize) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, host as u8], 5275))
}

fn host_of(wanted: SocketAddr) -> io::Result<usize> {
    (0..HOSTS).find(|host| address(*host) == wanted).ok_or(ErrorKind::HostUnreachable.into())
}

/// Gives a path a fault for this time.
pub fn disturb(from: usize, to: usize, fault: PathFault, time: Duration) {
    let until = world::now_nanos() + nanos(time);
    NETWORK.with_borrow_mut(|network| {
        let path = &mut network.paths[from][to];
        match fault {
            PathFault::Drop => path.drops_until = path.drops_until.max(until),
            PathFault::Delay(delay) => (path.delays_until, path.delay) = (until, nanos(delay)),
            PathFault::Reject => {
                path.rejects_until = path.rejects_until.max(until);
                for (_, socket) in &mut network.sockets {
                    if (socket.host, socket.peer_host) == (from, to) {
                        socket.is_reset = true;
                        socket.reader.take().into_iter().for_each(Waker::wake);
                    }
                }
            }
        }
    });
}

/// The true time at which a host has sent the latest data that another one has read.
pub fn last_heard(host: usize) -> Duration {
    Duration::from_nanos(NETWORK.with_borrow(|network| network.last_heard[host]))
}

pub struct TcpListener(Mutex<mpsc::UnboundedReceiver<TcpStream>>);

impl TcpListener {
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let (host, (sender, accepted)) = (host_of(address)?, mpsc::unbounded_channel());
        NETWORK.with_borrow_mut(|network| network.listeners[host].replace(sender));
        Ok(TcpListener(Mutex::new(accepted)))
    }

    pub fn from_std(listener: TcpListener) -> io::Result<Self> {
        Ok(listener)
    }

    pub fn set_nonblocking(&self, _: bool) -> io::Result<()> {
        Ok(())
    }

    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let stream = self.0.lock().await.recv().await.ok_or(ErrorKind::AddrInUse)?;
        stream.peer_addr().map(|address| (stream, address))
    }
}

pub struct TcpStream(usize);

impl TcpStream {
    pub async fn connect(address: impl ToSocketAddrs) -> io::Result<Self> {
        let from = Process::current().host().ok_or(ErrorKind::NetworkUnreachable)?;
        let to = host_of(address.to_string().parse().map_err(io::Error::other)?)?;
        let paths = || NETWORK.with_borrow(|network| [network.paths[from][to], network.paths[to][from]]);
        while paths().iter().any(|path| path.drops_until > world::now_nanos()) {
            sleep(SYN_RETRY_DELAY).await;
        }
        sleep(Duration::from_nanos(paths().iter().map(|path| path.arrival() - world::now_nanos()).sum()))
            .await;
        let listener = NETWORK.with_borrow(|network| network.listeners[to].clone());
        let listener = listener.filter(|_| paths()[0].rejects_until <= world::now_nanos());
        let listener = listener.ok_or(ErrorKind::ConnectionRefused)?;
        let (own, other) = NETWORK.with_borrow_mut(|Network { sockets, .. }| {
            let own = sockets.insert(Socket { host: from, peer_host: to, ..Socket::default() });
            let other =
                sockets.insert(Socket { host: to, peer_host: from, peer: Some(own), ..Socket::default() });
            sockets[own].peer = Some(other);
            (TcpStream(own), TcpStream(other))
        });
        listener.send(other).map_err(|_| ErrorKind::ConnectionRefused)?;
        Ok(own)
    }

    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        Ok(address(NETWORK.with_borrow(|network| network.sockets[self.0].peer_host)))
    }
}

impl AsRawFd for TcpStream {
    /// Descriptors never run out.
    fn as_raw_fd(&self) -> RawFd {
        0
    }
}

impl Drop for TcpStream {
    fn drop(&mut self) {
        NETWORK.with_borrow_mut(|network| {
            network.send(self.0, &[]);
            if let Some(peer) = network.sockets.remove(self.0).peer {
                network.sockets[peer].peer = None;
            }
        });
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        NETWORK.with_borrow_mut(|Network { sockets, last_heard, .. }| {
            let socket = &mut sockets[self.0];
            match socket.incoming.front_mut() {
                _ if socket.is_reset => return Poll::Ready(Err(ErrorKind::ConnectionReset.into())),
                Some(packet) if packet.arrival > world::now_nanos() => {
                    world::wake_at(packet.arrival, context.waker())
                }
                Some(packet) => {
                    last_heard[socket.peer_host] = last_heard[socket.peer_host].max(packet.sent);
                    let length = packet.bytes.len().min(buffer.remaining());
                    buffer.put_slice(packet.bytes.drain(..length).as_slice());
                    if length > 0 && packet.bytes.is_empty() {
                        socket.incoming.pop_front();
                    }
                    return Poll::Ready(Ok(()));
                }
                None => {
                    socket.reader.get_or_insert_with(|| context.waker().clone()).clone_from(context.waker())
                }
            }
            Poll::Pending
        })
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        NETWORK.with_borrow_mut(|network| {
            if network.sockets[self.0].is_reset {
                return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
            }
            if !bytes.is_empty() {
                network.send(self.0, bytes);
            }
            Poll::Ready(Ok(bytes.len()))
        })
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        NETWORK.with_borrow_mut(|network| network.send(self.0, &[]));
        Poll::Ready(Ok(()))
    }
}
