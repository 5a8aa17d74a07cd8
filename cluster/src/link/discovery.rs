//! The lane `discovery`: one question to a node that may not be a member yet, on a separate connection.
//!
//! Certificates, names and protocol versions are checked as on every lane. Cluster ID and node ID are not, because
//! the question is about them.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::executor::{LaneService, TaskRefusal};
use crate::link::dial::{Dialed, Target, dial};
use crate::link::envelope::{read_reply, reply_body};
use crate::link::error::{ConnectError, DiscoveryError, LinkError};
use crate::link::frame::{Frame, FrameKind, Lane};
use crate::link::hello::{Hello, Refusal};
use crate::link::io::{FrameSource, send};
use crate::link::{Context, LinkTimes};

/// Maximum size of a question in bytes. The answer may be as large as the lane allows.
pub const MAX_QUESTION: usize = 4 << 10;

/// Sends a question to the node `name` at `address`. Returns the node's hello and its answer.
///
/// # Errors
/// [`DiscoveryError`].
pub(crate) async fn ask(
    context: &Context,
    (name, address): (&str, &str),
    request: Bytes,
    deadline: Duration,
) -> Result<(Hello, Bytes), DiscoveryError> {
    if request.len() > MAX_QUESTION {
        return Err(LinkError::TooLarge(request.len()).into());
    }
    let asked = exchange(context, (name, address), request);
    timeout(deadline, Box::pin(asked)).await.unwrap_or(Err(LinkError::Deadline.into()))
}

/// The hello of the node `name` at `address`. A node sends it even while it is still starting.
///
/// # Errors
/// [`ConnectError`].
pub(crate) async fn greet(context: &Context, (name, address): (&str, &str)) -> Result<Hello, ConnectError> {
    let target = Target { name, address, called_from: None, reached: None };
    Ok(Box::pin(dial(context, &context.hello(), Lane::Discovery, target)).await?.theirs)
}

async fn exchange(
    context: &Context,
    (name, address): (&str, &str),
    body: Bytes,
) -> Result<(Hello, Bytes), DiscoveryError> {
    let ours = context.hello();
    let lane = Lane::Discovery;
    let silence = context.times.silence;
    let called_from = context.callers.last(name).map(|call| call.ip);
    let target = Target { name, address, called_from, reached: None };
    let Dialed { mut writer, mut source, theirs, .. } = dial(context, &ours, lane, target).await?;
    let version = ours.agree_on_version(&theirs).map_err(ConnectError::NotAccepted)?;
    // A certificate may contain several names, but a node has one.
    if theirs.name != name {
        return Err(ConnectError::NotAccepted(Refusal::WrongName).into());
    }

    source.allow(lane);
    let mut out = BytesMut::new();
    Frame { version, lane, kind: FrameKind::Request, id: 1, body }
        .write(&mut out)
        .map_err(ConnectError::from)?;
    send(&mut writer, &out, silence).await?;

    // There are no heartbeats here: the caller has set a deadline, and nothing is lost if the connection breaks.
    let reply = source.next(context.times.run).await?;
    if (reply.kind, reply.id, reply.lane) != (FrameKind::Reply, 1, lane) {
        return Err(ConnectError::Unexpected.into());
    }
    Ok((theirs, read_reply(reply.body)?))
}

/// Answers the question of an accepted connection.
///
/// # Errors
/// [`ConnectError`], if the connection broke before the answer was sent.
pub(crate) async fn answer<R, W>(
    times: &LinkTimes,
    service: Option<&dyn LaneService>,
    (theirs, version): (&Hello, u16),
    source: &mut FrameSource<R>,
    writer: &mut W,
) -> Result<(), ConnectError>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let lane = Lane::Discovery;
    let request = source.next(times.connect).await?;
    if (request.kind, request.lane, request.version) != (FrameKind::Request, lane, version) {
        return Err(ConnectError::Unexpected);
    }

    let result = match service {
        Some(_) if request.body.len() > MAX_QUESTION => {
            Err(TaskRefusal::Malformed(format!("a request of {} bytes", request.body.len())))
        }
        Some(service) => timeout(times.run, service.discover(theirs, request.body))
            .await
            .unwrap_or_else(|_| Err(TaskRefusal::Failed("it timed out".to_owned()))),
        None => Err(TaskRefusal::Failed("this lane has no handler".to_owned())),
    };

    let body = reply_body(result, lane.max_body());
    let mut out = BytesMut::new();
    Frame { version, lane, kind: FrameKind::Reply, id: request.id, body }.write(&mut out)?;
    send(writer, &out, times.silence).await
}

/// Whether `address` refuses TCP connections. Usually the machine is running then, but no process listens on the
/// port. A silent or unreachable machine does not refuse connections.
pub async fn refuses(address: &str, deadline: Duration) -> bool {
    match timeout(deadline, TcpStream::connect(address)).await {
        Ok(Err(error)) => error.kind() == io::ErrorKind::ConnectionRefused,
        Ok(Ok(_)) | Err(_) => false,
    }
}
