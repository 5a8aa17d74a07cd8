//! Whether anything happens on an HTTP connection. Idle connections and transfers without progress are closed.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use althing_base::config::Limits;
use althing_base::runtime::web_body::WebBody;

use crate::bosh::dispatch::ANSWER_TIMEOUT;
use crate::socket::LINGER_TIMEOUT;

/// How long a trusted proxy's connection may be idle, or stall in a response.
///
/// The proxy must close an idle connection first, or a request that crosses our close fails with 502. Traefik reuses one for 90 s,
/// and Caddy for 2 minutes. The socket buffers of a proxy also hold megabytes, so a slow download makes no visible progress for minutes.
const PROXY_TIMEOUT: Duration = Duration::from_secs(620);

/// Measures the progress of one connection.
#[derive(Debug)]
pub(super) struct Progress {
    /// Requests whose answers are not complete.
    open: Cell<usize>,
    /// Those of them that the server may hold without progress.
    held: Cell<usize>,
    /// The last progress.
    last: Cell<Instant>,
    /// The lower bound for the configured timeouts.
    min_timeout: Cell<Duration>,
}

impl Progress {
    /// Starts now, for a client that has already used up `elapsed` of its time for a request.
    pub(super) fn new(elapsed: Duration) -> Rc<Progress> {
        let now = Instant::now();
        Rc::new(Progress {
            open: Cell::new(0),
            held: Cell::new(0),
            last: Cell::new(now.checked_sub(elapsed).unwrap_or(now)),
            min_timeout: Cell::new(Duration::ZERO),
        })
    }

    /// Applies [`PROXY_TIMEOUT`] from now on.
    pub(super) fn extend_for_proxy(&self) {
        self.min_timeout.set(PROXY_TIMEOUT);
    }

    /// Whether no request is being answered.
    pub(super) fn is_idle(&self) -> bool {
        self.open.get() == 0
    }

    /// When the connection is closed, unless there is progress until then. Between requests, received bytes are no progress: the
    /// next request must be complete in time. `is_finishing` is true if the connection accepts no further requests.
    pub(super) fn deadline(&self, limits: &Limits, is_finishing: bool) -> Instant {
        let time_limit = match (self.is_idle(), is_finishing) {
            (false, _) if self.held.get() > 0 => Duration::from_secs(limits.outbox_stall_s) + ANSWER_TIMEOUT,
            (false, true) => Duration::from_secs(limits.outbox_stall_s),
            (false, false) => Duration::from_secs(limits.outbox_stall_s).max(self.min_timeout.get()),
            (true, false) => Duration::from_secs(limits.login_timeout_s).max(self.min_timeout.get()),
            (true, true) => LINGER_TIMEOUT,
        };
        self.last.get() + time_limit
    }

    /// When to look at the deadline again. A proxy's next request can bring it forward.
    pub(super) fn next_check(&self, limits: &Limits, is_finishing: bool) -> Instant {
        self.deadline(limits, is_finishing).min(Instant::now() + ANSWER_TIMEOUT)
    }

    /// Notes a request that has arrived.
    pub(super) fn begin(self: &Rc<Self>) -> OpenRequest {
        self.open.set(self.open.get() + 1);
        self.note();
        OpenRequest(Rc::clone(self))
    }

    /// Notes that the server may take long to answer an open request, as for BOSH.
    pub(super) fn hold(&self) -> HeldRequest<'_> {
        self.held.set(self.held.get() + 1);
        HeldRequest(self)
    }

    fn note(&self) {
        self.last.set(Instant::now());
    }
}

/// A request whose answer is not complete.
pub(super) struct OpenRequest(Rc<Progress>);

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.0.open.set(self.0.open.get() - 1);
        self.0.note();
    }
}

/// A request that the server holds.
pub(super) struct HeldRequest<'a>(&'a Progress);

impl Drop for HeldRequest<'_> {
    fn drop(&mut self) {
        self.0.held.set(self.0.held.get() - 1);
        self.0.note();
    }
}

/// A socket that notes progress.
pub(super) struct Tracked<S> {
    pub(super) socket: S,
    pub(super) progress: Rc<Progress>,
}

impl<S: AsyncRead + Unpin> AsyncRead for Tracked<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        let polled = Pin::new(&mut this.socket).poll_read(cx, buf);
        if buf.filled().len() > before && !this.progress.is_idle() {
            this.progress.note();
        }
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Tracked<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let polled = Pin::new(&mut this.socket).poll_write(cx, buf);
        if polled.is_ready() {
            this.progress.note();
        }
        polled
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().socket).poll_shutdown(cx)
    }
}

/// The body of an answer. The request is open until it is sent.
pub(super) struct TrackedBody {
    pub(super) body: WebBody,
    pub(super) _request: OpenRequest,
}

impl Body for TrackedBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        Pin::new(&mut self.get_mut().body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn a_request_has_its_time_and_a_transfer_may_take_long() {
        let limits = Limits { login_timeout_s: 30, outbox_stall_s: 60, ..Limits::default() };
        let progress = Progress::new(Duration::from_secs(10));
        let age = |seconds| progress.last.set(progress.last.get() - Duration::from_secs(seconds));
        // Rounded, because the test itself takes some time.
        let seconds = || {
            let left = progress.deadline(&limits, false) - Instant::now();
            (left + Duration::from_millis(900)).as_secs()
        };
        assert_eq!(seconds(), 20);
        let (socket, mut client) = tokio::io::duplex(64);
        let mut socket = Tracked { socket, progress: Rc::clone(&progress) };
        client.write_all(b"xy").await.unwrap();
        // A slow head gets no more time.
        socket.read_u8().await.unwrap();
        assert_eq!(seconds(), 20);
        let request = progress.begin();
        age(50);
        assert_eq!(seconds(), 10);
        socket.read_u8().await.unwrap();
        assert_eq!(seconds(), 60);
        age(50);
        drop(request);
        assert_eq!(seconds(), 30);
        age(20);
        // The client has read a part of the answer that was still buffered.
        socket.write_u8(b'x').await.unwrap();
        assert_eq!(seconds(), 30);
        assert_eq!(progress.deadline(&limits, true), progress.last.get() + LINGER_TIMEOUT);
    }
}
