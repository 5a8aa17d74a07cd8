//! The accepting side of links: admits members, executes their tasks and requests, and sends the answers.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::descriptors::Connection;
use crate::executor::{LaneService, TaskRefusal, TaskSource};
use crate::incidents::Incident;
use crate::link::discovery::answer;
use crate::link::envelope::{ReceivedTask, read_task, reply_body};
use crate::link::error::ConnectError;
use crate::link::frame::{Frame, FrameKind, Header, Lane, count_frames};
use crate::link::hello::{Hello, Refusal};
use crate::link::inbox::{Arrival, Inbox};
use crate::link::io::{BATCH, FrameSource, read_first, send, send_first, write_bare};
use crate::link::liveness::Liveness;
use crate::link::tls::{AcceptedStream, bears_name, move_to_current_runtime};
use crate::link::worker::{Done, Job, Runner};
use crate::link::{Context, wake};
use crate::machine::{run_on, tune};
use crate::node_id::{Incarnation, NodeId};
use crate::task::{Reply, Run};
use crate::tick;

/// Maximum number of connections, including those in the handshake. Beyond it, connections wait in the kernel's
/// queue.
const MAX_CONNECTIONS: usize = 4096;
/// Maximum number of nodes whose received tasks are recorded. Beyond it, the records of nodes without a connection
/// are dropped. If there are none, the next node is refused.
const MAX_SENDERS: usize = 1024;
/// Maximum number of concurrent requests of one sender. Beyond it, reading from its connection pauses.
const MAX_ASIDE: usize = 256;

/// Answers that nobody waits for are sent together, at the ticks of this interval.
const DEFERRED_ANSWER_INTERVAL: Duration = Duration::from_millis(125);

/// One incarnation of a node that sends to this one. On the lane `tasks` it outlives its connections.
pub(crate) struct Sender {
    node: NodeId,
    name: String,
    incarnation: Incarnation,
    inbox: Mutex<Inbox>,
    wake: Notify,
    /// The number of the latest connection. A new connection ends the previous one.
    connections: watch::Sender<u64>,
    aside: Arc<Semaphore>,
    /// The queue of the worker; only on the lane `tasks`.
    jobs: Option<mpsc::Sender<Job>>,
}

impl Sender {
    fn new(hello: &Hello, worker: Option<&Runner>) -> Arc<Self> {
        Arc::new(Sender {
            node: hello.node,
            name: hello.name.clone(),
            incarnation: hello.incarnation,
            inbox: Mutex::default(),
            wake: Notify::new(),
            connections: watch::Sender::new(0),
            aside: Arc::new(Semaphore::new(MAX_ASIDE)),
            jobs: worker.map(Runner::start),
        })
    }

    /// Records the result of a task, and queues the answer to it.
    pub(crate) fn finished(
        &self,
        number: u64,
        wants_reply: bool,
        in_order: bool,
        bytes: usize,
        result: Result<Reply, TaskRefusal>,
    ) {
        let can_wait = !wants_reply || result.as_ref().is_ok_and(only_returns_credit);
        let reply = match result {
            result if wants_reply => {
                let bytes = result
                    .and_then(|reply| reply.encode().map_err(|error| TaskRefusal::Failed(error.to_string())));
                Some(reply_body(bytes, Lane::Tasks.max_body()))
            }
            Ok(_) => None,
            Err(refusal) => {
                tracing::warn!(
                    member = self.name,
                    reason = %refusal,
                    "a cluster task failed and was dropped"
                );
                None
            }
        };

        let mut inbox = self.inbox.lock();
        if !can_wait {
            inbox.hurry();
        }
        let wakes = !can_wait || inbox.defer(bytes);
        if in_order {
            inbox.done_in_order(number);
        }
        if let Some(body) = reply {
            inbox.replied(number, body);
        }
        drop(inbox);

        if wakes {
            self.wake.notify_one();
        }
    }

    /// Registers a new connection, which ends the previous one. Returns its number, and a receiver for the number of
    /// the latest connection.
    fn connect(&self) -> (u64, watch::Receiver<u64>) {
        let mut inbox = self.inbox.lock();
        let number = inbox.connected();
        self.connections.send_replace(number);
        (number, self.connections.subscribe())
    }

    fn answer(&self, number: u64, result: Result<Bytes, TaskRefusal>, lane: Lane) {
        self.inbox.lock().replied(number, reply_body(result, lane.max_body()));
        self.wake.notify_one();
    }
}

/// Whether the sender needs a reply only to free its share of the link.
fn only_returns_credit(reply: &Reply) -> bool {
    matches!(reply, Reply::RelayBytes(true) | Reply::ConfirmRelay(_) | Reply::EndRelay(_))
}

/// The accepting side of all links.
pub(crate) struct Server {
    pub(crate) context: Arc<Context>,
    pub(crate) runner: Runner,
    pub(crate) service: Option<Arc<dyn LaneService>>,
    pub(crate) senders: Mutex<HashMap<NodeId, Arc<Sender>>>,
}

impl Server {
    /// Accepts connections. Dropping the future also ends all connections.
    pub(crate) async fn run(self: Arc<Self>, listener: TcpListener) {
        let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        let mut connections = JoinSet::new();
        let mut is_failing = false;
        loop {
            let Ok(permit) = permits.clone().acquire_owned().await else { return };
            let stream = match listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    self.runner.supervisor.incidents().report(Incident::Listener, "cluster", &error);
                    if !std::mem::replace(&mut is_failing, true) {
                        tracing::warn!(%error, "cannot accept connections from other nodes; retrying");
                    }
                    // Without a delay, this loop would spin while no file descriptors are free.
                    tokio::time::sleep(self.context.times.backoff_min).await;
                    continue;
                }
            };
            if std::mem::take(&mut is_failing) {
                self.runner.supervisor.incidents().resolve(Incident::Listener, "cluster");
            }

            // Close the connection without an answer. The other node tries again.
            if !Connection::Link.admits(&stream) {
                continue;
            }

            let server = self.clone();
            connections.spawn(async move {
                if let Err(error) = Box::pin(server.serve(stream)).await {
                    tracing::debug!(%error, "link ended");
                }
                drop(permit);
            });
            while connections.try_join_next().is_some() {}
        }
    }

    async fn serve(self: Arc<Self>, stream: TcpStream) -> Result<(), ConnectError> {
        let times = &self.context.times;
        let deadline = Instant::now() + times.connect;
        tune(&stream, times.silence)?;
        let ip = stream.peer_addr()?.ip().to_canonical();
        let handshake = self.context.tls.accept(stream);
        let (stream, chain) = timeout_at(deadline, handshake).await.map_err(|_| ConnectError::Timeout)??;
        let mut source = FrameSource::new(stream);
        let first = timeout_at(deadline, source.next(times.connect)).await;
        let first = first.map_err(|_| ConnectError::Timeout)??;
        if first.kind != FrameKind::Hello {
            return Err(ConnectError::Unexpected);
        }
        let Some(runtime) = self.runner.runtimes.of(first.lane) else {
            return Box::pin(self.serve_lane(source, first, chain, ip)).await;
        };
        let server = self.clone();
        let serving = async move {
            move_to_current_runtime(source.stream_mut())?;
            Box::pin(server.serve_lane(source, first, chain, ip)).await
        };
        run_on(runtime, Box::pin(serving)).await.unwrap_or(Err(ConnectError::Closed))
    }

    /// Serves a connection whose hello is in `first`.
    async fn serve_lane(
        &self,
        source: FrameSource<AcceptedStream>,
        first: Frame,
        chain: Option<Vec<CertificateDer<'static>>>,
        ip: IpAddr,
    ) -> Result<(), ConnectError> {
        let times = &self.context.times;
        let (mut source, mut writer) = source.split();
        let lane = first.lane;
        let ours = self.context.hello();
        let admitted = self
            .admit_hello(&ours, &first, chain.as_deref())
            .and_then(|(theirs, version)| Ok((self.sender(lane, &theirs)?, theirs, version)));
        let (sender, theirs, version) = match admitted {
            Ok(admitted) => admitted,
            Err(refusal) => {
                send_first(&mut writer, lane, FrameKind::Refusal, &refusal, times.silence).await?;
                return Err(ConnectError::NotAccepted(refusal));
            }
        };

        let _open = self.context.callers.record(&theirs, ip);
        if lane == Lane::Discovery {
            send_first(&mut writer, lane, FrameKind::Hello, &ours, times.silence).await?;
            source.allow(lane);
            let who = (&theirs, version);
            return answer(times, self.service.as_deref(), who, &mut source, &mut writer).await;
        }

        // Register before answering: once the peer has the answer, nothing from its older connection may be
        // processed.
        let (connection, mut connections) = sender.connect();
        send_first(&mut writer, lane, FrameKind::Hello, &ours, times.silence).await?;
        source.allow(lane);

        let liveness = Liveness::new(&self.context, &theirs, lane);
        let link = Accepted { server: self, sender: &sender, lane, version, connection, liveness };
        tokio::select! {
            ended = link.read(&mut source) => ended,
            ended = link.write(&mut writer) => ended,
            _ = connections.wait_for(|last| *last != connection) => Err(ConnectError::Closed),
        }
    }

    /// Checks the hello and the certificate of another node. Returns the hello and the agreed version.
    fn admit_hello(
        &self,
        ours: &Hello,
        first: &Frame,
        chain: Option<&[CertificateDer<'_>]>,
    ) -> Result<(Hello, u16), Refusal> {
        let theirs: Hello = read_first(first).map_err(|_| Refusal::Malformed)?;
        let agreed = match first.lane {
            Lane::Discovery => ours.agree_on_version(&theirs),
            _ => ours.agree(&theirs),
        };
        if !bears_name(chain, &theirs.name) {
            return Err(agreed.err().unwrap_or(Refusal::WrongName));
        }
        if matches!(agreed, Err(Refusal::Version { .. })) {
            self.context.mismatches.report(ours, &theirs.name, theirs.min..=theirs.max);
        }
        Ok((theirs, agreed?))
    }

    /// The record for a node that sends on `lane`. Only on the lane `tasks` it is kept for later connections.
    fn sender(&self, lane: Lane, hello: &Hello) -> Result<Arc<Sender>, Refusal> {
        if lane != Lane::Tasks {
            return Ok(Sender::new(hello, None));
        }
        let mut senders = self.senders.lock();
        match senders.get(&hello.node) {
            Some(known) if known.incarnation > hello.incarnation => return Err(Refusal::StaleIncarnation),
            Some(known) if known.incarnation == hello.incarnation => return Ok(known.clone()),
            Some(_) => {}
            None => {
                if senders.len() >= MAX_SENDERS {
                    // Over the years, nodes leave the cluster. Drop the records of those without a connection.
                    senders.retain(|_, known| known.connections.receiver_count() > 0);
                }
                if senders.len() >= MAX_SENDERS {
                    return Err(Refusal::Busy);
                }
            }
        }
        let sender = Sender::new(hello, Some(&self.runner));
        senders.insert(hello.node, sender.clone());
        Ok(sender)
    }
}

/// An accepted connection after the hellos.
struct Accepted<'a> {
    server: &'a Server,
    sender: &'a Arc<Sender>,
    lane: Lane,
    version: u16,
    connection: u64,
    liveness: Liveness,
}

impl Accepted<'_> {
    async fn read<R>(&self, source: &mut FrameSource<R>) -> Result<(), ConnectError>
    where
        R: AsyncRead + Unpin,
    {
        loop {
            let frame = self.liveness.read_frame(source).await?;
            if frame.lane != self.lane || frame.version != self.version {
                return Err(ConnectError::Unexpected);
            }
            match (frame.kind, self.lane) {
                (FrameKind::Heartbeat, _) => self.sender.inbox.lock().forget_below(frame.id),
                (FrameKind::Task | FrameKind::Request, Lane::Tasks) => self.take_task(frame).await,
                (FrameKind::Request, _) => self.take_request(frame).await,
                _ => return Err(ConnectError::Unexpected),
            }
        }
    }

    async fn take_task(&self, frame: Frame) {
        let ReceivedTask { incarnation, applied, task } = read_task(&frame.body);
        let sender = self.sender;
        let wants_reply = frame.kind == FrameKind::Request;
        let run = task.as_ref().map_or(Run::InOrder, |task| task.row().run);
        let in_order = run == Run::InOrder || !wants_reply;
        let number = frame.id;
        let source = TaskSource { node: sender.node, incarnation, applied };
        let done =
            Done::Remote { sender: sender.clone(), number, wants_reply, in_order, bytes: frame.body.len() };
        let job = Job { source, task, done };

        if in_order {
            // The worker lives as long as its sender.
            let Some(jobs) = &sender.jobs else { return };
            let Ok(permit) = jobs.reserve().await else { return };
            let arrival = {
                // Under one lock, so that an older connection of the same sender cannot queue a task in between.
                let mut inbox = sender.inbox.lock();
                let arrival = inbox.arrived(number, wants_reply);
                if arrival == Arrival::Run {
                    permit.send(job);
                }
                arrival
            };
            self.repeated(number, arrival);
        } else {
            let Ok(permit) = self.sender.aside.clone().acquire_owned().await else { return };
            let arrival = sender.inbox.lock().arrived(number, wants_reply);
            if arrival == Arrival::Run {
                let runner = self.server.runner.clone();
                tokio::spawn(async move {
                    runner.run(job).await;
                    drop(permit);
                });
            } else {
                self.repeated(number, arrival);
            }
        }
    }

    fn repeated(&self, number: u64, arrival: Arrival) {
        match arrival {
            Arrival::Run => {}
            Arrival::Repeated => self.sender.wake.notify_one(),
            Arrival::ReplyLost => self.sender.answer(number, Err(TaskRefusal::ReplyLost), self.lane),
        }
    }

    async fn take_request(&self, frame: Frame) {
        let Ok(permit) = self.sender.aside.clone().acquire_owned().await else { return };
        if self.sender.inbox.lock().arrived(frame.id, true) != Arrival::Run {
            return;
        }
        let sender = self.sender.clone();
        let lane = self.lane;
        let service = self.server.service.clone();
        tokio::spawn(async move {
            let result = match service {
                Some(service) => service.answer(sender.node, lane, frame.body).await,
                None => Err(TaskRefusal::Failed("this lane has no handler".to_owned())),
            };
            sender.answer(frame.id, result, lane);
            drop(permit);
        });
    }

    async fn write<W>(&self, writer: &mut W) -> Result<(), ConnectError>
    where
        W: AsyncWrite + Unpin,
    {
        let context = &self.server.context;
        let mut out = BytesMut::new();
        let mut deferred_until = None;
        loop {
            out.clear();
            let is_busy = {
                let mut inbox = self.sender.inbox.lock();
                if deferred_until.is_some_and(|until| until <= Instant::now()) {
                    inbox.hurry();
                }
                deferred_until = inbox
                    .is_deferring()
                    .then(|| deferred_until.unwrap_or_else(|| tick::next(DEFERRED_ANSWER_INTERVAL)));
                inbox.write_due(self.connection, BATCH, |kind, id, body| {
                    Header { version: self.version, lane: self.lane, kind, id }.write(body, &mut out)
                })?;
                inbox.is_busy() || inbox.is_deferring()
            };

            if !self.liveness.begin_write(!out.is_empty(), is_busy) {
                let check = self.liveness.next_check();
                wake(&self.sender.wake, deferred_until.map_or(check, |until| until.min(check))).await;
                continue;
            }
            context.traffic.count_write(self.lane, count_frames(&out));
            if out.is_empty() {
                write_bare(&mut out, self.version, self.lane, FrameKind::Heartbeat, 0);
            }
            send(writer, &out, context.times.silence).await?;
        }
    }
}
