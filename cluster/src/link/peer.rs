//! The dialing side of links: keeps one lane to one peer connected, sends tasks and requests, and receives the
//! answers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, ReadHalf, WriteHalf};
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use crate::backoff::Backoff;
use crate::executor::TaskRefusal;
use crate::link::callers::Call;
use crate::link::dial::{Dialed, Target, dial};
use crate::link::envelope::read_reply;
use crate::link::error::{ConnectError, LinkError};
use crate::link::frame::{FrameKind, Lane};
use crate::link::hello::{ClusterId, Refusal};
use crate::link::io::FrameSource;
use crate::link::liveness::Liveness;
use crate::link::outbox::{Entry, Outbox, OutboxLimits};
use crate::link::tls::Stream;
use crate::link::writer::Writer;
use crate::link::{Context, Peer, wake};
use crate::node_id::Incarnation;

/// The receiver of the reply to a request.
#[derive(Debug)]
enum Waiter {
    /// A future that waits.
    Channel(oneshot::Sender<Result<Bytes, LinkError>>),
    /// A function that is called.
    Callback(Callback),
}

impl Waiter {
    /// Delivers the result. A callback may use the links, so this must not be called while the line is locked.
    fn send(self, result: Result<Bytes, LinkError>) {
        match self {
            // An error means that the deadline has passed and nobody waits.
            Waiter::Channel(waiter) => drop(waiter.send(result)),
            Waiter::Callback(callback) => callback.call(result),
        }
    }
}

type Reply = Box<dyn FnOnce(Result<Bytes, LinkError>) + Send>;

/// A function that is called exactly once. If it is dropped before, it gets [`LinkError::PeerDown`].
pub(crate) struct Callback(Option<Reply>);

impl Callback {
    pub(crate) fn new(call: impl FnOnce(Result<Bytes, LinkError>) + Send + 'static) -> Self {
        Callback(Some(Box::new(call)))
    }

    fn call(mut self, result: Result<Bytes, LinkError>) {
        if let Some(call) = self.0.take() {
            call(result);
        }
    }

    /// Drops the function without a call: its request was not accepted, and the caller gets an error instead.
    fn forget(mut self) {
        self.0 = None;
    }
}

impl Drop for Callback {
    fn drop(&mut self) {
        if let Some(call) = self.0.take() {
            call(Err(LinkError::PeerDown));
        }
    }
}

impl std::fmt::Debug for Callback {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Callback")
    }
}

/// One lane to one peer.
pub(crate) struct Line {
    lane: Lane,
    peer: Peer,
    state: Mutex<State>,
    wake: Notify,
    /// The connection's writer, while the connection waits for entries. It is locked before `state`.
    idle_writer: Mutex<Option<Writer>>,
}

struct State {
    outbox: Outbox<Waiter>,
    /// The protocol version agreed on; `None` while there is no connection.
    up: Option<u16>,
    /// The protocol version last agreed on.
    spoken: Option<u16>,
    /// The other end of the last connection.
    reached: Option<Reached>,
    closed: bool,
    connects: u64,
    error: Option<ConnectError>,
    ended: Option<ConnectError>,
}

/// The process at the other end of a connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reached {
    /// The incarnation with which it has started.
    pub(crate) incarnation: Incarnation,
    /// The address at which it has answered.
    pub(crate) address: SocketAddr,
}

/// The status of one lane to a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LaneStatus {
    /// The lane.
    pub lane: Lane,
    /// The protocol version agreed on; `None` while there is no connection.
    pub version: Option<u16>,
    /// Number of tasks and requests that wait to be sent or answered.
    pub waiting: usize,
    /// Total size of their bodies in bytes.
    pub waiting_bytes: usize,
    /// Number of connections so far.
    pub connects: u64,
    /// Number of frames that were sent again on a new connection.
    pub resent: u64,
    /// Why there is no connection: the last error.
    pub error: Option<ConnectError>,
    /// Why the last connection ended; `None` while there is one, and before the first one.
    pub ended: Option<ConnectError>,
}

impl Line {
    /// Creates a lane that is not connected yet. Its first sequence number is `first`.
    pub(crate) fn new(lane: Lane, peer: Peer, first: u64, limits: OutboxLimits) -> Self {
        let outbox = Outbox::new(lane, first, limits);
        let state = State {
            outbox,
            up: None,
            spoken: None,
            reached: None,
            closed: false,
            connects: 0,
            error: None,
            ended: None,
        };
        Line { lane, peer, state: Mutex::new(state), wake: Notify::new(), idle_writer: Mutex::new(None) }
    }

    /// Whether tasks and requests are sent again on a new connection. This is only so on the lane `tasks`. The users
    /// of the other lanes repeat their requests themselves, and must learn of a failure early.
    fn repeats(&self) -> bool {
        self.lane == Lane::Tasks
    }

    /// Adds a task. In the background it is sent, and sent again until it is acknowledged.
    ///
    /// # Errors
    /// As `Line::push`.
    pub(crate) fn post(&self, since: u16, body: Bytes) -> Result<(), LinkError> {
        self.push(Entry { since, body, waiter: None }).map(|_| ())
    }

    /// Sends a request without a deadline. `callback` gets the reply, or an error when the peer is declared down.
    ///
    /// # Errors
    /// As `Line::push`; `callback` is not called then.
    pub(crate) fn request_then(&self, since: u16, body: Bytes, callback: Callback) -> Result<(), LinkError> {
        match self.try_push(Entry { since, body, waiter: Some(Waiter::Callback(callback)) }) {
            Ok(_) => Ok(()),
            Err((error, entry)) => {
                if let Some(Waiter::Callback(callback)) = entry.waiter {
                    callback.forget();
                }
                Err(error)
            }
        }
    }

    /// Sends a request and waits for the reply.
    ///
    /// # Errors
    /// [`LinkError`].
    pub(crate) async fn request(
        &self,
        since: u16,
        body: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, LinkError> {
        let (waiter, reply) = oneshot::channel();
        let number = self.push(Entry { since, body, waiter: Some(Waiter::Channel(waiter)) })?;
        // This also runs if the future is dropped, so a request for which nobody waits is not sent again.
        let _forget = Forget { line: self, number };
        match timeout(deadline, reply).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(LinkError::PeerDown),
            Err(_) => Err(LinkError::Deadline),
        }
    }

    fn push(&self, entry: Entry<Waiter>) -> Result<u64, LinkError> {
        self.try_push(entry).map_err(|(error, _)| error)
    }

    /// An error contains the entry, so that the entry is dropped outside the lock.
    fn try_push(&self, entry: Entry<Waiter>) -> Result<u64, (LinkError, Entry<Waiter>)> {
        let mut state = self.state.lock();
        if state.closed {
            return Err((LinkError::PeerDown, entry));
        }
        if !self.repeats() && state.up.is_none() {
            return Err((LinkError::NotConnected, entry));
        }
        if let Err(error) = state.outbox.check_capacity(entry.body.len()) {
            return Err((error, entry));
        }
        let number = state.outbox.push_unchecked(entry);
        drop(state);
        self.write_or_wake();
        Ok(number)
    }

    /// Closes the lane, which accepts nothing more. Returns the bodies of the tasks that were not acknowledged, in
    /// order. Callers that wait for a reply get [`LinkError::PeerDown`].
    pub(crate) fn close(&self) -> Vec<Bytes> {
        let entries = {
            let mut state = self.state.lock();
            state.closed = true;
            state.outbox.drain()
        };
        let mut left = Vec::new();
        for entry in entries {
            match entry.waiter {
                Some(waiter) => waiter.send(Err(LinkError::PeerDown)),
                None => left.push(entry.body),
            }
        }
        left
    }

    /// The peer of this lane.
    pub(crate) fn peer(&self) -> &Peer {
        &self.peer
    }

    /// The next sequence number.
    pub(crate) fn next(&self) -> u64 {
        self.state.lock().outbox.next()
    }

    /// The protocol version last agreed on; `None` before the first connection.
    pub(crate) fn spoken(&self) -> Option<u16> {
        self.state.lock().spoken
    }

    /// The other end of the last connection; `None` before the first one.
    pub(crate) fn reached(&self) -> Option<Reached> {
        self.state.lock().reached
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.state.lock().up.is_some()
    }

    pub(crate) fn status(&self) -> LaneStatus {
        let state = self.state.lock();
        LaneStatus {
            lane: self.lane,
            version: state.up,
            waiting: state.outbox.len(),
            waiting_bytes: state.outbox.bytes(),
            connects: state.connects,
            resent: state.outbox.resent(),
            error: state.error.clone(),
            ended: state.ended.clone(),
        }
    }

    /// Keeps the lane connected until the future is dropped.
    pub(crate) async fn stay_connected(self: Arc<Self>, context: Arc<Context>) {
        let mut backoff = Backoff::new(context.times.backoff_min, context.times.backoff_max);
        loop {
            let before = self.state.lock().connects;
            let call = context.callers.last(&self.peer.name);
            let called = || context.callers.changed(&self.peer.name, call);
            let connected = tokio::select! {
                biased;
                connected = Box::pin(self.connect(&context, call)) => connected,
                // The attempt may be waiting for an address that the peer has left.
                () = called() => {
                    backoff.reset();
                    continue;
                }
            };

            let error = match connected {
                Ok(connection) => self.talk(&context, connection).await,
                Err(error) => error,
            };
            tracing::debug!(member = self.peer.name, lane = self.lane.label(), %error, "link is down");
            if self.disconnected(error) > before {
                backoff.reset();
            }

            tokio::select! {
                () = tokio::time::sleep(backoff.next_jittered()) => continue,
                // The failures may have been due to the old cluster ID, so try again at once.
                () = context.cluster_changes() => {}
                () = called() => {}
            }
            // The interrupted delay counts as the first one.
            backoff.reset();
            backoff.next_delay();
        }
    }

    async fn connect(&self, context: &Context, call: Option<Call>) -> Result<Connection, ConnectError> {
        let ours = context.hello();
        // All peers refuse a node without a cluster, so do not connect at all.
        if ours.cluster == ClusterId::NONE {
            return Err(ConnectError::NotAccepted(Refusal::NoCluster));
        }

        let target = Target {
            name: &self.peer.name,
            address: &self.peer.address,
            // Another node with this name may be about to replace the peer.
            called_from: call.filter(|call| call.node == self.peer.node).map(|call| call.ip),
            reached: self.reached().map(|reached| reached.address),
        };
        let Dialed { writer, mut source, theirs, address } = dial(context, &ours, self.lane, target).await?;

        let version = ours.agree(&theirs).map_err(ConnectError::NotAccepted)?;
        if theirs.node != self.peer.node {
            return Err(ConnectError::NotAccepted(Refusal::WrongNode));
        }
        source.allow(self.lane);
        Ok(Connection {
            writer,
            source,
            version,
            reached: Reached { incarnation: theirs.incarnation, address },
            liveness: Liveness::new(context, &theirs, self.lane),
        })
    }

    async fn talk(&self, context: &Arc<Context>, connection: Connection) -> ConnectError {
        let Connection { writer, mut source, version, reached, liveness } = connection;
        let asked = {
            let mut state = self.state.lock();
            let before = state.reached.replace(reached);
            // The process that got these requests is gone. Its successor does not know them and would execute them
            // again.
            let asked = match before.is_some_and(|before| before.incarnation != reached.incarnation) {
                true => state.outbox.take_asked(),
                false => Vec::new(),
            };
            state.outbox.reconnected();
            (state.up, state.spoken) = (Some(version), Some(version));
            state.connects += 1;
            state.error = None;
            state.ended = None;
            asked
        };
        for waiter in asked.into_iter().filter_map(|entry| entry.waiter) {
            waiter.send(Err(LinkError::Refused(TaskRefusal::ReplyLost)));
        }

        let liveness = Arc::new(liveness);
        let writer = Writer::new(writer, Arc::clone(context), Arc::clone(&liveness), self.lane, version);
        let ended = tokio::select! {
            ended = self.read(&liveness, &mut source, version) => ended,
            ended = self.write(writer, &liveness, version) => ended,
        };
        ended.err().unwrap_or(ConnectError::Closed)
    }

    async fn read<R>(
        &self,
        liveness: &Liveness,
        source: &mut FrameSource<R>,
        version: u16,
    ) -> Result<(), ConnectError>
    where
        R: AsyncRead + Unpin,
    {
        loop {
            let frame = liveness.read_frame(source).await?;
            if frame.lane != self.lane || frame.version != version {
                return Err(ConnectError::Unexpected);
            }

            match frame.kind {
                FrameKind::Heartbeat => {}
                FrameKind::Ack => self.state.lock().outbox.acknowledged(frame.id),
                FrameKind::Reply => {
                    let entry = self.state.lock().outbox.remove(frame.id);
                    if let Some(waiter) = entry.and_then(|entry| entry.waiter) {
                        waiter.send(read_reply(frame.body));
                    }
                }
                _ => return Err(ConnectError::Unexpected),
            }
        }
    }

    async fn write(&self, mut writer: Writer, liveness: &Liveness, version: u16) -> Result<(), ConnectError> {
        let _reclaim = Reclaim(&self.idle_writer);
        loop {
            let too_old = writer.begin(&mut self.state.lock().outbox);
            for entry in too_old {
                let error = LinkError::TooOld { needed: entry.since, spoken: version };
                match entry.waiter {
                    Some(waiter) => waiter.send(Err(error)),
                    None => tracing::warn!(
                        member = self.peer.name,
                        %error,
                        "task dropped: the other node's release does not support it"
                    ),
                }
            }

            if writer.is_idle() {
                *self.idle_writer.lock() = Some(writer);
                wake(&self.wake, liveness.next_check()).await;
                writer = self.idle_writer.lock().take().ok_or(ConnectError::Closed)?;
            }
            writer.finish().await?;
        }
    }

    /// Writes the unsent entries on the calling thread if the connection is idle, and otherwise wakes it.
    fn write_or_wake(&self) {
        // The other lanes are used on the thread of their connections.
        if self.lane == Lane::Tasks
            && let Some(mut lent) = self.idle_writer.try_lock()
            && let Some(writer) = lent.as_mut()
        {
            let mut state = self.state.lock();
            if writer.allows_direct_write(&state.outbox) {
                writer.begin(&mut state.outbox);
                drop(state);
                writer.write_now();
                if writer.is_idle() {
                    return;
                }
            }
        }
        self.wake.notify_one();
    }

    /// Records the end of a connection or attempt. Returns the number of connections so far.
    fn disconnected(&self, error: ConnectError) -> u64 {
        let mut state = self.state.lock();
        if state.up.take().is_some() {
            state.ended = Some(error.clone());
        }
        state.error = Some(error);
        let connects = state.connects;
        let given_up = if self.repeats() { Vec::new() } else { state.outbox.drain() };
        drop(state);
        for waiter in given_up.into_iter().filter_map(|entry| entry.waiter) {
            waiter.send(Err(LinkError::Disconnected));
        }
        connects
    }
}

/// A connection that both sides have accepted.
struct Connection {
    writer: WriteHalf<Stream>,
    source: FrameSource<ReadHalf<Stream>>,
    /// The protocol version that both sides know.
    version: u16,
    reached: Reached,
    liveness: Liveness,
}

/// Drops a lent writer when its connection ends, which closes the socket.
struct Reclaim<'a>(&'a Mutex<Option<Writer>>);

impl Drop for Reclaim<'_> {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
}

/// Removes a request from the outbox when nobody waits for it any more.
struct Forget<'a> {
    line: &'a Line,
    number: u64,
}

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        self.line.state.lock().outbox.remove(self.number);
    }
}
