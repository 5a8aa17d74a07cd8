//! One connection to the proxy for file transfers (XEP-0065 §6): the SOCKS5 handshake, the wait for the activation, and the relay.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::debug;

use althing_base::metrics::ProxyConnection;
use althing_base::runtime::rate_limit::{Bucket, Rate};
use althing_engine::core::context::NodeContext;
use althing_modules::proxy65::{Link, Output, Streams, Transfer};
use althing_proto::socks5::{self, Parsed, Refusal};

/// The size of the buffer of each direction.
const BUFFER_BYTES: usize = 32 * 1024;

/// How long input is discarded before a connection is closed. Closing a socket with unread input resets the connection, and the
/// client loses what is still on its way to it.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);

/// The time for which a transfer may exceed `proxy65.bytes_per_second` after a pause. It also makes up for late timers.
const BURST_DURATION: Duration = Duration::from_millis(100);

/// Why a connection was not activated.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Closed(#[from] io::Error),
    #[error("no activation within proxy65.activation_timeout_s")]
    Timeout,
}

/// Serves one accepted connection to its end.
pub(super) async fn serve(node: Arc<NodeContext>, mut tcp: TcpStream, peer: IpAddr) {
    let settings = node.config().proxy65.clone();
    let streams = node.state::<Streams>();
    let metrics = &node.metrics.proxy65;
    let Ok(waiting) = streams.waiting.admit(peer, settings.waiting, settings.waiting_per_ip) else {
        return metrics.connection(ProxyConnection::Limit);
    };

    let activation_timeout = Duration::from_secs(settings.activation_timeout_s);
    let negotiated = timeout(activation_timeout, negotiate(streams, &mut tcp)).await;
    let link = match negotiated.unwrap_or(Err(Failure::Timeout)) {
        Ok(link) => link,
        Err(error) => {
            debug!(%peer, %error, "connection to the proxy not activated");
            metrics.connection(match error {
                Failure::Refused(_) => ProxyConnection::Refused,
                Failure::Closed(_) => ProxyConnection::Closed,
                Failure::Timeout => ProxyConnection::Timeout,
            });
            if let Failure::Refused(refusal) = error
                && tcp.write_all(&refusal.reply()).await.is_ok()
                && tcp.shutdown().await.is_ok()
            {
                discard_input(&mut tcp).await;
            }
            return;
        }
    };

    drop(waiting);
    metrics.connection(ProxyConnection::Activated);
    let (mut input, output) = tcp.into_split();
    // If the other connection has ended meanwhile, waiting for its half fails below.
    let _ = link.own.send(Box::new(output));
    let Ok(other) = link.other.await else { return };

    let idle_timeout = Duration::from_secs(settings.idle_timeout_s);
    let relayed = tokio::select! {
        relayed = relay(&node, &mut input, other, &link.transfer) => relayed,
        () = wait_until_idle(&link.transfer, idle_timeout) => {
            debug!(%peer, "file transfer ended: proxy65.idle_timeout_s");
            return;
        }
    };

    if let Err(error) = relayed {
        debug!(%peer, %error, "connection lost");
        discard_input(&mut input).await;
    }
}

/// Performs the handshake and waits for the activation.
async fn negotiate(streams: &Streams, tcp: &mut TcpStream) -> Result<Link, Failure> {
    tcp.set_nodelay(true)?;
    read_message(tcp, socks5::parse_greeting).await?;
    tcp.write_all(&socks5::GREETING_REPLY).await?;
    let request = read_message(tcp, socks5::parse_request).await?;
    // Before the reply, which the activation can follow at once.
    let mut party = streams.join(request.hash).ok_or(Refusal::ThirdParty)?;
    tcp.write_all(&request.reply).await?;
    let link = tokio::select! {
        biased;
        link = party.activated() => link,
        () = wait_until_closed(tcp) => None,
    };
    link.ok_or_else(|| Failure::Closed(io::ErrorKind::UnexpectedEof.into()))
}

/// Reads exactly one message of the handshake.
async fn read_message<T>(
    tcp: &mut TcpStream,
    parse: fn(&[u8]) -> Result<Parsed<T>, Refusal>,
) -> Result<T, Failure> {
    let mut bytes = Vec::new();
    loop {
        match parse(&bytes)? {
            Parsed::Complete(message) => return Ok(message),
            Parsed::Missing(count) => {
                let mut more = vec![0; count];
                tcp.read_exact(&mut more).await?;
                bytes.extend(more);
            }
        }
    }
}

/// Returns if the client leaves without having sent data. Data is not read before the activation: it waits in the kernel.
async fn wait_until_closed(tcp: &TcpStream) {
    if matches!(tcp.peek(&mut [0]).await, Ok(1)) {
        std::future::pending::<()>().await;
    }
}

/// Copies one direction of a transfer to its end, and then closes only this direction.
async fn relay(
    node: &NodeContext,
    input: &mut OwnedReadHalf,
    mut output: Output,
    transfer: &Transfer,
) -> io::Result<()> {
    let rate = node.config().proxy65.bytes_per_second;
    // A full buffer causes a pause of one second at most, which is less than any idle timeout.
    let mut buffer = vec![0; if rate == 0 { BUFFER_BYTES } else { BUFFER_BYTES.min(rate) }];
    let started = Instant::now();
    let rate = Rate::per_second(rate as u64, BURST_DURATION);
    // A new transfer has no burst, so many short transfers are no faster than a long one.
    let mut bucket = Bucket::empty_until(rate, Duration::ZERO);

    loop {
        let count = input.read(&mut buffer).await?;
        if count == 0 {
            return output.shutdown().await;
        }
        output.write_all(&buffer[..count]).await?;
        node.metrics.proxy65.relayed(count);

        let now = Instant::now();
        *transfer.last_activity.lock() = now;
        let delay = bucket.take(rate, count as u64, now - started);
        if !delay.is_zero() {
            sleep_until(now + delay).await;
        }
    }
}

/// Returns when no data was relayed in either direction for `idle_timeout`.
async fn wait_until_idle(transfer: &Transfer, idle_timeout: Duration) {
    loop {
        let deadline = *transfer.last_activity.lock() + idle_timeout;
        if deadline <= Instant::now() {
            return;
        }
        sleep_until(deadline).await;
    }
}

/// Reads until the client closes its connection, for [`DISCARD_TIMEOUT`] at most.
async fn discard_input(input: &mut (impl AsyncRead + Unpin)) {
    // The connection is closed next, whatever the result is.
    let _ = timeout(DISCARD_TIMEOUT, tokio::io::copy(input, &mut tokio::io::sink())).await;
}
