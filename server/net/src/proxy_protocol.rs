//! The PROXY protocol, versions 1 and 2: a load balancer sends the address of its client before the client's first byte.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use proxy_header::{ParseConfig, ProxyHeader};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tracing::{debug, warn};

use althing_base::metrics::{Listener, Rejection};
use althing_engine::core::context::NodeContext;

/// Maximum size of a header, in bytes. Only the optional fields of version 2 make it longer than 232.
const MAX_HEADER_BYTES: usize = 4 * 1024;

/// The number of bytes that are examined in one step. Usual headers are shorter.
const PEEK_BYTES: usize = 256;

/// Whether a missing header was logged as a warning. A wrong setting affects each connection, so one warning is enough.
static HAS_WARNED: AtomicBool = AtomicBool::new(false);

/// Why a connection has no header.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum HeaderError {
    #[error("the connection was closed")]
    Closed,
    #[error("the first bytes are not a PROXY header")]
    Invalid,
    #[error("the header is longer than {MAX_HEADER_BYTES} bytes")]
    TooLong,
    #[error("no header has arrived within limits.login_timeout_s")]
    Timeout,
}

/// A complete header.
#[derive(Debug, PartialEq, Eq)]
struct Header {
    /// `None` for a connection of the balancer itself (`LOCAL`), and if the client has no IP address (`UNKNOWN`).
    client: Option<SocketAddr>,
    bytes: usize,
}

/// Reads the header of a connection from the balancer `peer`, and no byte more. Returns the address of the client, which is `peer`
/// if the header has none. Returns `None` if the connection is to be closed; the reason is logged and counted.
pub(super) async fn client(
    node: &NodeContext,
    tcp: &mut TcpStream,
    peer: SocketAddr,
    listener: Listener,
) -> Option<SocketAddr> {
    let header_timeout = Duration::from_secs(node.config().limits.login_timeout_s);
    let mut stopping = node.stopping.subscribe();
    let header = tokio::select! {
        header = timeout(header_timeout, read(tcp)) => header.unwrap_or(Err(HeaderError::Timeout)),
        _ = stopping.wait_for(|stopping| *stopping) => return None,
    };

    match header {
        Ok(header) => Some(header.client.unwrap_or(peer)),
        // Many health checks only connect and close.
        Err(HeaderError::Closed) => None,
        Err(error) => {
            crate::refusals::connection_rejected(node, peer.ip(), Rejection::ProxyHeader);
            let peer = peer.ip();
            let listener = listener.name();
            if HAS_WARNED.swap(true, Ordering::Relaxed) {
                debug!(%peer, listener, %error, "closed a connection without a PROXY header");
            } else {
                warn!(
                    %peer,
                    listener,
                    %error,
                    "closed a connection without a PROXY header: enable the PROXY protocol on the load \
                     balancer, or correct listen.proxy_protocol"
                );
            }
            None
        }
    }
}

/// Takes only the header from the socket, so that TLS and HTTP find their first bytes there.
async fn read(tcp: &mut TcpStream) -> Result<Header, HeaderError> {
    let mut seen = Vec::new();
    let mut piece = [0; PEEK_BYTES];
    loop {
        let peeked = tcp.peek(&mut piece).await.ok().filter(|bytes| *bytes > 0).ok_or(HeaderError::Closed)?;
        let taken = seen.len();
        seen.extend_from_slice(&piece[..peeked]);
        let header = parse(&seen)?;
        // All bytes of an incomplete header are taken. Otherwise the next peek would return them again without waiting.
        let own = header.as_ref().map_or(peeked, |header| header.bytes.saturating_sub(taken).min(peeked));
        tcp.read_exact(&mut piece[..own]).await.map_err(|_| HeaderError::Closed)?;
        if let Some(header) = header {
            return Ok(header);
        }
    }
}

/// PURE: the header with which `bytes` begin. `None` if it is not complete yet.
fn parse(bytes: &[u8]) -> Result<Option<Header>, HeaderError> {
    let bytes = &bytes[..bytes.len().min(MAX_HEADER_BYTES)];
    match ProxyHeader::parse(bytes, ParseConfig { include_tlvs: false, ..ParseConfig::default() }) {
        Ok((header, bytes)) => {
            // A balancer that listens on both protocols reports an IPv4 client with a mapped IPv6 address.
            let source = header.proxied_address().map(|addresses| addresses.source);
            let client = source.map(|source| SocketAddr::new(source.ip().to_canonical(), source.port()));
            Ok(Some(Header { client, bytes }))
        }
        Err(proxy_header::Error::BufferTooShort) if bytes.len() < MAX_HEADER_BYTES => Ok(None),
        Err(proxy_header::Error::BufferTooShort) => Err(HeaderError::TooLong),
        Err(_) => Err(HeaderError::Invalid),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;

    use super::*;

    const CLIENT: Option<&str> = Some("203.0.113.9:4711");

    /// A header of version 2 with IPv4 addresses and `optional` bytes of optional fields.
    fn version_2(command: u8, optional: u16) -> Vec<u8> {
        let addresses = [203, 0, 113, 9, 192, 0, 2, 1, 0x12, 0x67, 0x14, 0x66];
        let length = (12 + optional).to_be_bytes();
        [&b"\r\n\r\n\0\r\nQUIT\n"[..], &[command, 0x11], &length, &addresses, &vec![0; optional.into()]]
            .concat()
    }

    fn samples() -> Vec<(Vec<u8>, Option<&'static str>)> {
        vec![
            (b"PROXY TCP4 203.0.113.9 192.0.2.1 4711 5222\r\n".to_vec(), CLIENT),
            (b"PROXY TCP6 ::ffff:203.0.113.9 ::1 4711 5222\r\n".to_vec(), CLIENT),
            (b"PROXY TCP6 2001:db8::9 ::1 1 5222\r\n".to_vec(), Some("[2001:db8::9]:1")),
            (b"PROXY UNKNOWN\r\n".to_vec(), None),
            (b"PROXY UNKNOWN ::1 ::1 1 2\r\n".to_vec(), None),
            (b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0".to_vec(), None),
            (version_2(0x21, 0), CLIENT),
            (version_2(0x21, 300), CLIENT),
            // Some balancers send addresses and optional fields in a health check too.
            (version_2(0x20, 7), None),
        ]
    }

    #[tokio::test]
    async fn a_header_is_read_wherever_it_is_split_and_the_next_bytes_stay() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut balancer = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        balancer.set_nodelay(true).unwrap();
        let (mut tcp, _) = listener.accept().await.unwrap();
        for (header, client) in samples() {
            for split in 1..header.len() {
                balancer.write_all(&header[..split]).await.unwrap();
                tcp.peek(&mut [0]).await.unwrap();
                let mut reading = Box::pin(read(&mut tcp));
                assert!((&mut reading).now_or_never().is_none());
                balancer.write_all(&[&header[split..], b"\x16"].concat()).await.unwrap();
                assert_eq!(reading.await.unwrap().client, client.map(|client| client.parse().unwrap()));
                assert_eq!(tcp.read_u8().await.unwrap(), 0x16);
            }
        }
    }

    #[test]
    fn other_bytes_and_long_headers_are_refused() {
        let endless = [&b"PROXY UNKNOWN"[..], &[b' '; 100]].concat();
        for other in
            [&b"<stream"[..], b"\x16\x03", b"PUT /upload HTTP/1.1", b"PROXY TCP4 ::1 ::1 1 2\r\n", &endless]
        {
            assert_eq!(parse(other), Err(HeaderError::Invalid));
        }
        assert_eq!(parse(&version_2(0x21, 4_068)).unwrap().unwrap().bytes, MAX_HEADER_BYTES);
        assert_eq!(parse(&version_2(0x21, 4_069)), Err(HeaderError::TooLong));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 2_000, ..ProptestConfig::default() })]

        #[test]
        fn a_damaged_header_never_takes_more_than_has_arrived(
            sample in prop::sample::select(samples()),
            changes in prop::collection::vec((0..48_usize, any::<u8>()), 0..3),
            length in 0..64_usize,
        ) {
            let mut bytes = sample.0;
            bytes.resize(64, b'\n');
            for (at, byte) in changes {
                bytes[at] = byte;
            }
            if let Ok(Some(header)) = parse(&bytes[..length]) {
                prop_assert!(header.bytes <= length);
            }
        }
    }
}
