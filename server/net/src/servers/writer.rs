//! The task that serves an authenticated stream to another server: writes its stanzas, and reports which are confirmed.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tracing::{debug, info};

use althing_base::metrics::Dropped;
use althing_engine::core::context::NodeContext;
use althing_engine::core::own_requests::NoAnswer;
use althing_engine::routing::servers::link::OutgoingStream;
use althing_proto::jid::{BareJid, DomainRef, Jid};
use althing_proto::ns;
use althing_proto::stanza::IqType;
use althing_proto::stream::management;
use althing_proto::stream::server::Pair;
use althing_proto::stream::server::confirmations::{Confirmations, Method, REQUEST_INTERVAL_BYTES};
use althing_proto::stream::server::outgoing::{
    Agreement, Ending, OutgoingAction, OutgoingInput, OutgoingMachine,
};
use althing_proto::xml::Element;

use super::outgoing::{Opened, READ_BYTES};
use crate::socket::linger;

/// Maximum number of stanzas that wait for the task. At this number, the sender of the pair waits.
const MAX_WAITING_STANZAS: usize = 64;

/// Maximum number of unwritten bytes at which the socket is still read. Requests of the other server add to them.
const MAX_UNWRITTEN_BYTES: usize = 2 * 1024 * 1024;

/// Time of silence after which whitespace is sent (RFC 6120 §4.6.1), so that firewalls keep the connection.
const KEEPALIVE_INTERVAL: Duration = Duration::from_mins(1);

/// Delay of a new `<r/>` after an acknowledgement that has left stanzas unconfirmed.
const REQUEST_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Timeout for each step of closing: the last confirmation, the end tag of the other server, and the end of TLS.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout of a single ping. It is long, because the stream has its own timeout, which any progress restarts.
const PING_TIMEOUT: Duration = Duration::from_hours(24);

/// Starts the task for an authenticated stream.
pub(super) fn start(
    node: Arc<NodeContext>,
    pair: Pair,
    opened: Opened,
    agreement: Agreement,
) -> OutgoingStream {
    let Opened { socket, address, is_certified, machine, actions } = opened;
    let (stanzas, receiver) = mpsc::channel(MAX_WAITING_STANZAS);
    let (report, confirmed) = watch::channel(0);
    let now = Instant::now();
    let mut writer = Writer {
        losses: node.lease.losses(),
        node,
        pair,
        machine,
        method: agreement.confirmation,
        keepalive: agreement.idle.map_or(KEEPALIVE_INTERVAL, |idle| KEEPALIVE_INTERVAL.min(idle / 2)),
        confirmations: Confirmations::new(agreement.confirmation),
        pings: FuturesUnordered::new(),
        report,
        output: BytesMut::new(),
        is_flushed: true,
        phase: Phase::Open,
        written_at: now,
        progress_at: now,
        retry_at: None,
        is_overdue: false,
        ending: None,
    };

    writer.perform(actions.into());
    tokio::spawn(async move {
        let streams = writer.node.metrics.servers.streams.with_label_values(&["out"]);
        streams.inc();
        debug!(from = %writer.pair.local(), to = %writer.pair.remote(), peer = %address.ip(), "stream to server opened");
        writer.run(socket, receiver).await;
        streams.dec();
    });

    OutgoingStream {
        stanzas,
        confirmed,
        max_stanza_bytes: agreement.max_stanza_bytes,
        peer: address.to_string(),
        authentication: agreement.authentication,
        is_certified,
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Open,
    /// The sender has no more stanzas. The last confirmation is awaited until this time.
    Draining(Instant),
    /// The end tag is sent. That of the other server is awaited until this time.
    Closing(Instant),
}

/// Why the task leaves a stream without an end tag.
#[derive(Debug, thiserror::Error)]
enum Abort {
    #[error("this node has lost its lease")]
    LeaseLost,
    #[error("the remote server has acknowledged nothing for federation.request_timeout_s")]
    Unconfirmed,
    #[error("the remote server has read nothing for federation.request_timeout_s")]
    Stalled,
    #[error("the remote server did not close its side of the stream")]
    NotClosed,
    #[error("too many requests from this server are awaiting a response")]
    TooManyRequests,
    #[error("{0}")]
    Io(#[from] io::Error),
}

struct Writer {
    node: Arc<NodeContext>,
    pair: Pair,
    machine: OutgoingMachine,
    method: Method,
    keepalive: Duration,
    /// The number of lost leases when the stream was opened. After a further loss, another node may send for the pair.
    losses: u64,
    confirmations: Confirmations,
    /// The unanswered pings. Each yields the number of stanzas that it confirms.
    pings: FuturesUnordered<BoxFuture<'static, u64>>,
    report: watch::Sender<u64>,
    /// The bytes that are not written yet.
    output: BytesMut,
    is_flushed: bool,
    phase: Phase,
    /// When the socket last took bytes, or the output began to wait.
    written_at: Instant,
    /// When a stanza was last confirmed, or the first unconfirmed one was taken.
    progress_at: Instant,
    /// When `<r/>` is sent again.
    retry_at: Option<Instant>,
    /// Whether this server closes the stream because nothing was confirmed in time.
    is_overdue: bool,
    ending: Option<Ending>,
}

impl Writer {
    async fn run(mut self, socket: impl AsyncRead + AsyncWrite, mut stanzas: mpsc::Receiver<Bytes>) {
        let (mut reading, mut writing) = tokio::io::split(socket);
        let result = self.serve(&mut reading, &mut writing, &mut stanzas).await;
        let from = self.pair.local();
        let to = self.pair.remote();
        match &result {
            Ok(_) if self.is_overdue => {
                info!(%from, %to, reason = %Abort::Unconfirmed, "stream to server failed")
            }
            Ok(Ending::Closed) => debug!(%from, %to, "stream to server closed"),
            Ok(reason) => info!(%from, %to, %reason, "stream to server failed"),
            Err(reason) => info!(%from, %to, %reason, "stream to server failed"),
        }

        if result.is_ok() && self.has_lease().await {
            let close = async {
                writing.write_all(&self.output).await?;
                writing.shutdown().await
            };
            // The other server may be gone already.
            let _ = timeout(CLOSE_TIMEOUT, close).await;
        }

        // Ping responses use another connection, and can still arrive. Each one avoids resending stanzas.
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        while result.is_ok()
            && self.confirmations.is_waiting()
            && let Ok(Some(count)) = tokio::time::timeout_at(deadline, self.pings.next()).await
        {
            self.confirmations.confirm(count);
            self.report_progress();
        }

        drop((self, stanzas));
        if result.is_ok() {
            linger(&mut reading).await;
        }
    }

    /// A future that borrows only the node, because the pings cannot be shared between threads.
    fn has_lease(&self) -> impl Future<Output = bool> + '_ {
        let lease = &self.node.lease;
        let losses = self.losses;
        async move { (lease.holds() || lease.serving().await) && lease.losses() == losses }
    }

    async fn serve(
        &mut self,
        reading: &mut (impl AsyncRead + Unpin),
        writing: &mut (impl AsyncWrite + Unpin),
        stanzas: &mut mpsc::Receiver<Bytes>,
    ) -> Result<Ending, Abort> {
        let node = Arc::clone(&self.node);
        let mut lease_lost = std::pin::pin!(node.lease.lost());
        let mut timer = std::pin::pin!(sleep_until(self.deadline()));
        let mut buffer = vec![0; READ_BYTES];

        loop {
            if let Some(ending) = self.ending.take() {
                return Ok(ending);
            }
            self.request_confirmation()?;
            if matches!(self.phase, Phase::Draining(_)) && !self.confirmations.is_waiting() {
                self.close();
            }
            if !self.has_lease().await {
                return Err(Abort::LeaseLost);
            }

            // A timer that is too early costs one more turn. Moving it for each stanza would cost more.
            if timer.is_elapsed() || self.deadline() < timer.deadline() {
                timer.as_mut().reset(self.deadline());
            }
            let can_take = self.phase == Phase::Open
                && self.output.len() < REQUEST_INTERVAL_BYTES
                && !self.confirmations.is_full();
            tokio::select! {
                biased;
                () = &mut lease_lost => return Err(Abort::LeaseLost),
                count = write_some(writing, &self.output), if !self.is_flushed => {
                    let count = count?;
                    self.is_flushed = self.output.is_empty();
                    self.output.advance(count);
                    self.written_at = Instant::now();
                }
                () = &mut timer => self.handle_timer()?,
                Some(count) = self.pings.next() => {
                    self.confirmations.confirm(count);
                    self.report_progress();
                }
                count = reading.read(&mut buffer), if self.output.len() < MAX_UNWRITTEN_BYTES => {
                    match buffer.get(..count.unwrap_or(0)) {
                        None | Some([]) => self.handle(OutgoingInput::PeerClosed),
                        Some(bytes) => self.handle(OutgoingInput::Bytes(bytes)),
                    }
                }
                stanza = stanzas.recv(), if can_take => match stanza {
                    Some(stanza) => self.take_batch(stanza, stanzas),
                    None => self.phase = Phase::Draining(Instant::now() + CLOSE_TIMEOUT),
                },
            }
        }
    }

    fn append(&mut self, bytes: &[u8]) {
        if self.is_flushed {
            self.written_at = Instant::now();
        }
        self.is_flushed = false;
        self.output.extend_from_slice(bytes);
    }

    /// Takes the stanzas that wait, so that they share a write and a confirmation.
    fn take_batch(&mut self, first: Bytes, stanzas: &mut mpsc::Receiver<Bytes>) {
        if !self.confirmations.is_waiting() {
            self.progress_at = Instant::now();
        }
        let mut next = Some(first);
        while let Some(stanza) = next {
            self.confirmations.count(&stanza);
            self.append(&stanza);
            next = if self.output.len() < REQUEST_INTERVAL_BYTES { stanzas.try_recv().ok() } else { None };
        }
        self.report_progress();
    }

    fn request_confirmation(&mut self) -> Result<(), Abort> {
        if matches!(self.phase, Phase::Closing(_)) {
            return Ok(());
        }
        let Some(count) = self.confirmations.begin_request() else { return Ok(()) };
        if self.method == Method::Acknowledgements {
            self.retry_at = None;
            self.append(&management::ask());
            return Ok(());
        }
        let address = |domain: &DomainRef| Jid::from(BareJid::from_parts(None, domain));
        let addresses = (address(self.pair.local()), address(self.pair.remote()));
        let begun =
            self.node.requests.begin(addresses, IqType::Get, Element::bare("ping", ns::PING), PING_TIMEOUT);
        let (ping, answer) = begun.map_err(|_| Abort::TooManyRequests)?;
        self.append(&ping.to_bytes());
        // An error also shows that the other server has read the stream up to the ping.
        let confirmed = move |answer| if matches!(answer, Err(NoAnswer::TimedOut)) { 0 } else { count };
        self.pings.push(answer.wait().map(confirmed).boxed());
        Ok(())
    }

    fn report_progress(&mut self) {
        let confirmed = self.confirmations.confirmed();
        if *self.report.borrow() != confirmed {
            self.report.send_replace(confirmed);
            self.progress_at = Instant::now();
        }
    }

    fn handle(&mut self, input: OutgoingInput<'_>) {
        let mut actions = Vec::new();
        self.machine.handle(input, &mut actions);
        self.perform(actions);
    }

    fn perform(&mut self, actions: Vec<OutgoingAction>) {
        let mut too_high = None;
        for action in actions {
            match action {
                OutgoingAction::Send(bytes) => self.append(&bytes),
                OutgoingAction::Acknowledged(count) => {
                    too_high = too_high.or(self.confirmations.acknowledge(count).err());
                    self.retry_at =
                        self.confirmations.is_waiting().then(|| Instant::now() + REQUEST_RETRY_DELAY);
                }
                OutgoingAction::Discarded => self.node.metrics.dropped(Dropped::Malformed),
                OutgoingAction::Close(ending) => {
                    // Pings get no answer if the way back is blocked. A server that answers the end tag has still read the whole
                    // stream (RFC 6120 §4.4), and would get each stanza again.
                    let is_answer = self.is_overdue && self.is_flushed && ending == Ending::Closed;
                    if is_answer && self.method == Method::Pings {
                        self.confirmations.confirm(u64::MAX);
                    }
                    self.ending = Some(ending);
                }
                // These belong to the negotiation.
                OutgoingAction::StartTls
                | OutgoingAction::ExternalRefused(_)
                | OutgoingAction::Established(_)
                | OutgoingAction::Verified(_) => {}
            }
        }

        self.report_progress();
        if let Some(too_high) = too_high {
            self.handle(OutgoingInput::End(Some(too_high.into())));
        }
    }

    fn close(&mut self) {
        self.phase = Phase::Closing(Instant::now() + CLOSE_TIMEOUT);
        self.handle(OutgoingInput::End(None));
    }

    /// `federation.request_timeout_s`.
    fn request_timeout(&self) -> Duration {
        Duration::from_secs(self.node.config().federation.request_timeout_s)
    }

    /// The next time at which [`Writer::handle_timer`] has work.
    fn deadline(&self) -> Instant {
        let request_timeout = self.request_timeout();
        let write = self.written_at + if self.is_flushed { self.keepalive } else { request_timeout };
        let confirmation = self.confirmations.is_waiting().then(|| self.progress_at + request_timeout);
        match self.phase {
            Phase::Open => [confirmation, self.retry_at].into_iter().flatten().fold(write, Instant::min),
            Phase::Draining(until) | Phase::Closing(until) => until,
        }
    }

    fn handle_timer(&mut self) -> Result<(), Abort> {
        let now = Instant::now();
        let request_timeout = self.request_timeout();

        match self.phase {
            _ if now < self.deadline() => {}
            Phase::Closing(_) if self.is_overdue => return Err(Abort::Unconfirmed),
            Phase::Closing(_) => return Err(Abort::NotClosed),
            Phase::Draining(_) => self.close(),
            Phase::Open if !self.is_flushed && now >= self.written_at + request_timeout => {
                return Err(Abort::Stalled);
            }
            Phase::Open if self.confirmations.is_waiting() && now >= self.progress_at + request_timeout => {
                if !self.is_flushed {
                    return Err(Abort::Unconfirmed);
                }
                self.is_overdue = true;
                self.close();
            }
            Phase::Open if self.retry_at.is_some_and(|at| now >= at) => {
                self.retry_at = None;
                self.append(&management::ask());
            }
            Phase::Open => self.append(b" "),
        }
        Ok(())
    }
}

/// Writes a part of `bytes` and returns its size, or flushes if `bytes` is empty. Nothing is lost if the future is dropped.
async fn write_some(writing: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<usize> {
    if bytes.is_empty() {
        return writing.flush().await.map(|()| 0);
    }
    match writing.write(bytes).await? {
        0 => Err(io::ErrorKind::WriteZero.into()),
        count => Ok(count),
    }
}
