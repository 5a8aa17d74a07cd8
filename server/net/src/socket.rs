//! The socket of a stream, with or without TLS: how it is configured, read and closed.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt as _;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;

use althing_base::tls::ALPN_HTTP2;

use super::bosh::pipe::Pipe;

/// Size of the read buffer in bytes.
const READ_BYTES: usize = 16 * 1024;

thread_local! {
    /// One read buffer for each arbiter. The bytes are processed before anything else runs, so idle connections need no buffer.
    static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// A byte stream that can move to another thread.
pub trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send + Sync {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync> ByteStream for T {}

/// A client's socket.
pub enum Socket {
    /// Before STARTTLS, or if plaintext is allowed.
    Plain(TcpStream),
    /// Boxed, because the TLS state is large and sockets are often moved.
    Tls(Box<TlsStream<TcpStream>>),
    /// The requests of a BOSH session.
    Bosh(Pipe),
    /// A connection that another thread or node has accepted.
    Attached(Box<dyn ByteStream>),
    /// While the TLS handshake owns the connection: any use is an error.
    Handshaking,
}

impl Socket {
    /// Whether the peer is known to have closed the TCP connection. Reads nothing.
    pub(super) fn is_closed_by_peer(&self) -> bool {
        let tcp = match self {
            Socket::Plain(tcp) => tcp,
            Socket::Tls(tls) => tls.get_ref().0,
            Socket::Bosh(_) | Socket::Attached(_) | Socket::Handshaking => return false,
        };
        matches!(tcp.ready(Interest::READABLE).now_or_never(), Some(Ok(ready)) if ready.is_read_closed())
    }

    /// The stream inside, if it can move to another thread.
    pub(super) fn into_movable(self) -> Option<Movable> {
        match self {
            Socket::Plain(tcp) => Some(Movable::Plain(tcp)),
            Socket::Tls(tls) => Some(Movable::Tls(tls)),
            Socket::Attached(stream) => Some(Movable::Other(stream)),
            Socket::Bosh(_) | Socket::Handshaking => None,
        }
    }

    /// Whether TLS has negotiated HTTP/2 (RFC 9113 §3.2).
    pub(super) fn is_http2(&self) -> bool {
        matches!(self, Socket::Tls(tls) if tls.get_ref().1.alpn_protocol() == Some(ALPN_HTTP2))
    }
}

/// The stream of a [`Socket`] that can move to another thread.
pub(super) enum Movable {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
    Other(Box<dyn ByteStream>),
}

impl Movable {
    /// Registers the socket with the current thread's runtime. Otherwise each packet wakes the thread that has accepted the
    /// connection, which then has to wake this one.
    ///
    /// # Errors
    /// No file descriptor is free. The stream is unchanged and still works.
    pub(super) fn register_here(&mut self) -> io::Result<()> {
        let tcp = match self {
            Movable::Plain(tcp) => tcp,
            Movable::Tls(tls) => tls.get_mut().0,
            Movable::Other(_) => return Ok(()),
        };
        // TLS does not release its socket, so a duplicate takes its place.
        let duplicate = SockRef::from(&*tcp).try_clone()?;
        *tcp = TcpStream::from_std(duplicate.into())?;
        Ok(())
    }

    pub(super) fn into_stream(self) -> Box<dyn ByteStream> {
        match self {
            Movable::Plain(tcp) => Box::new(tcp),
            Movable::Tls(tls) => tls,
            Movable::Other(stream) => stream,
        }
    }
}

/// Calls a method of the stream inside a socket.
macro_rules! delegate {
    ($socket:ident.$method:ident($($argument:ident),+)) => {
        match $socket.get_mut() {
            Socket::Plain(tcp) => Pin::new(tcp).$method($($argument),+),
            Socket::Tls(tls) => Pin::new(tls).$method($($argument),+),
            Socket::Bosh(pipe) => Pin::new(pipe).$method($($argument),+),
            Socket::Attached(stream) => Pin::new(stream).$method($($argument),+),
            Socket::Handshaking => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    };
}

/// Configures an accepted socket: without Nagle's algorithm, which adds 20 ms to each TLS handshake, and with keepalive probes
/// that detect a dead peer.
pub fn prepare(tcp: &TcpStream, keepalive: Duration) -> io::Result<()> {
    tcp.set_nodelay(true)?;
    let probes = TcpKeepalive::new().with_time(keepalive).with_interval(keepalive / 4);
    SockRef::from(tcp).set_tcp_keepalive(&probes)
}

/// Discards whitespace that some clients send after `<starttls/>`. No TLS record begins with whitespace. The handshake refuses
/// any other plaintext.
pub(crate) async fn skip_whitespace(tcp: &mut TcpStream) -> io::Result<()> {
    let mut first = [0];
    while tcp.peek(&mut first).await? == 1 && first[0].is_ascii_whitespace() {
        tcp.read_exact(&mut first).await?;
    }
    Ok(())
}

/// Reads once and passes the bytes to `consume`, unless the stream has ended. Returns the number of bytes.
pub(crate) async fn read_with(
    socket: &mut (impl AsyncRead + Unpin),
    mut consume: impl FnMut(&[u8]),
) -> io::Result<usize> {
    poll_fn(|cx| {
        SCRATCH.with_borrow_mut(|scratch| {
            let mut buffer = ReadBuf::new(scratch);
            ready!(Pin::new(&mut *socket).poll_read(cx, &mut buffer))?;
            let bytes = buffer.filled();
            if !bytes.is_empty() {
                consume(bytes);
            }
            Poll::Ready(Ok(bytes.len()))
        })
    })
    .await
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        delegate!(self.poll_read(cx, buf))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        delegate!(self.poll_write(cx, buf))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self.poll_shutdown(cx))
    }
}

/// After the end of the stream, the peer may send data for this time and up to this number of bytes.
pub(crate) const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
const LINGER_BYTES: usize = 4 * 1024 * 1024;

/// Closes a connection without a session in order.
pub(crate) async fn close(socket: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<()> {
    timeout(LINGER_TIMEOUT, socket.shutdown()).await??;
    linger(socket).await;
    Ok(())
}

/// Reads and discards what the peer still sends, within limits.
pub(crate) async fn linger(socket: &mut (impl AsyncRead + Unpin)) {
    let drop_all = async {
        let mut left = LINGER_BYTES;
        while left > 0 {
            match read_with(socket, |_| ()).await {
                Ok(count) if count > 0 => left = left.saturating_sub(count),
                _ => return,
            }
        }
    };
    // After the timeout, the connection is closed anyway.
    let _ = timeout(LINGER_TIMEOUT, drop_all).await;
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn a_moved_socket_keeps_its_unread_bytes_and_needs_no_other_runtime() {
        let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (served, _) = listener.accept().unwrap();
        served.set_nonblocking(true).unwrap();
        let accepting = runtime();
        let mut socket = accepting.block_on(async { Movable::Plain(TcpStream::from_std(served).unwrap()) });
        io::Write::write_all(&mut client, b"early").unwrap();

        // The first runtime no longer runs, so it reports no readiness.
        runtime().block_on(async {
            socket.register_here().unwrap();
            let mut bytes = [0; 5];
            timeout(Duration::from_secs(30), socket.into_stream().read_exact(&mut bytes))
                .await
                .unwrap()
                .unwrap();
            assert_eq!(&bytes, b"early");
        });
    }

    #[tokio::test]
    async fn whitespace_before_the_handshake_is_dropped_and_nothing_else() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut served, _) = listener.accept().await.unwrap();
        client.write_all(b"\n \r\n<a \x16").await.unwrap();
        skip_whitespace(&mut served).await.unwrap();
        let mut rest = [0; 4];
        served.read_exact(&mut rest).await.unwrap();
        assert_eq!(&rest, b"<a \x16");
    }
}
