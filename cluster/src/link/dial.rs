//! Opens a connection to a node: TCP, TLS and both hellos, within one deadline.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::{Either, select};
use rustls_pki_types::ServerName;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio::time::{Instant, timeout, timeout_at};

use crate::link::Context;
use crate::link::error::ConnectError;
use crate::link::frame::{FrameKind, Lane};
use crate::link::hello::{Hello, Refusal};
use crate::link::io::{FrameSource, read_first, send_first};
use crate::link::tls::{Stream, peer_address};
use crate::machine::tune;

/// How long the advertised address is tried alone, as in RFC 8305 §5. So a proxy that works is not bypassed.
const HEAD_START: Duration = Duration::from_millis(250);

/// A connection after the hellos. The caller still has to check whether both nodes belong to the same cluster.
pub(crate) struct Dialed {
    pub(crate) writer: WriteHalf<Stream>,
    /// Still accepts only frames of the size of a hello.
    pub(crate) source: FrameSource<ReadHalf<Stream>>,
    /// The hello of the other node.
    pub(crate) theirs: Hello,
    /// The address that has answered.
    pub(crate) address: SocketAddr,
}

/// Where a node is looked for.
#[derive(Clone, Copy)]
pub(crate) struct Target<'a> {
    /// The name that its certificate must contain.
    pub(crate) name: &'a str,
    /// The `host:port` that it advertises.
    pub(crate) address: &'a str,
    /// The IP address from which it has called last. It is tried with the advertised port.
    pub(crate) called_from: Option<IpAddr>,
    /// Where the last connection to it went.
    pub(crate) reached: Option<SocketAddr>,
}

impl Target<'_> {
    /// The address to try beside the advertised one.
    fn guess(&self) -> Option<SocketAddr> {
        let port = self.address.rsplit_once(':')?.1.parse().ok()?;
        let guess = SocketAddr::new(self.called_from?, port);
        (self.address.parse() != Ok(guess)).then_some(guess)
    }
}

/// Connects to a node.
///
/// # Errors
/// [`ConnectError`].
pub(crate) async fn dial(
    context: &Context,
    ours: &Hello,
    lane: Lane,
    target: Target<'_>,
) -> Result<Dialed, ConnectError> {
    let times = &context.times;
    let deadline = Instant::now() + times.connect;
    let timed_out = |_| ConnectError::Timeout;
    let stream = Box::pin(race(context, target, deadline)).await?;
    let address = peer_address(&stream)?;

    let (reader, mut writer) = tokio::io::split(stream);
    let mut source = FrameSource::new(reader);
    send_first(&mut writer, lane, FrameKind::Hello, ours, times.silence).await?;
    let first = timeout_at(deadline, source.next(times.connect)).await.map_err(timed_out)??;

    match first.kind {
        FrameKind::Hello => {
            context.mismatches.forget(target.name);
            Ok(Dialed { writer, theirs: read_first(&first)?, source, address })
        }
        FrameKind::Refusal => {
            let refusal = read_first(&first)?;
            if let Refusal::Version { min, max } = refusal {
                context.mismatches.report(ours, target.name, min..=max);
            }
            Err(ConnectError::Refused(refusal))
        }
        _ => Err(ConnectError::Unexpected),
    }
}

/// Returns the first connection whose certificate has the node's name. The race ends before the hello, because a second
/// hello on a lane would end the first connection.
async fn race(context: &Context, target: Target<'_>, deadline: Instant) -> Result<Stream, ConnectError> {
    // Resolve the host name at each attempt, because the address may have changed.
    let mut advertised = Box::pin(secure(context, target.name, target.address, deadline));
    let Some(guess) = target.guess() else { return advertised.await };

    let guessed = Box::pin(secure(context, target.name, guess, deadline));
    let (advertised_error, guessed_error) = match timeout(HEAD_START, &mut advertised).await {
        Ok(Ok(stream)) => return Ok(stream),
        Ok(Err(error)) => match guessed.await {
            Ok(stream) => return Ok(stream),
            Err(second) => (error, second),
        },
        Err(_) => match select(advertised, guessed).await {
            Either::Left((Ok(stream), _)) | Either::Right((Ok(stream), _)) => return Ok(stream),
            Either::Left((Err(error), guessed)) => match guessed.await {
                Ok(stream) => return Ok(stream),
                Err(second) => (error, second),
            },
            Either::Right((Err(error), advertised)) => match advertised.await {
                Ok(stream) => return Ok(stream),
                Err(second) => (second, error),
            },
        },
    };

    // Only an address that has led to the node says something about it.
    Err(if target.reached == Some(guess) { guessed_error } else { advertised_error })
}

/// Opens a TCP connection and completes the TLS handshake with the node `name`.
async fn secure(
    context: &Context,
    name: &str,
    address: impl ToSocketAddrs,
    deadline: Instant,
) -> Result<Stream, ConnectError> {
    let timed_out = |_| ConnectError::Timeout;
    let server =
        ServerName::try_from(name.to_owned()).map_err(|_| ConnectError::NotAccepted(Refusal::WrongName))?;
    let stream = timeout_at(deadline, TcpStream::connect(address)).await.map_err(timed_out)??;
    tune(&stream, context.times.silence)?;
    let stream = context.tls.connect(server, stream);
    Ok(timeout_at(deadline, stream).await.map_err(timed_out)??)
}
