//! A connection from another server, from accept to close. No other file reads or writes its socket.
//!
//! The socket is not read while too many of its stanzas are unhandled, or while its domain is above its rate. TCP then slows the
//! peer down.

use std::collections::HashSet;
use std::future::{pending, poll_fn};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tracing::{debug, info};

use althing_base::config::Config;
use althing_base::metrics::{Dropped, IncomingEvent, Listener};
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::core::why::{Event, Reason};
use althing_engine::routing::components::attach::cut_off;
use althing_engine::routing::servers::incoming::{IncomingPair, IncomingStreams, Registration, flush, pace};
use althing_engine::routing::servers::intake::Intake;
use althing_engine::routing::servers::link::{ConnectFailure, FailureKind};
use althing_engine::routing::servers::sending;
use althing_engine::routing::{failover, spawn_effects};
use althing_proto::jid::{DomainRef, Jid};
use althing_proto::stanza::StanzaCondition;
use althing_proto::stream::error::{StreamCondition, StreamError};
use althing_proto::stream::management::Count;
use althing_proto::stream::server::incoming::{
    IncomingAction, IncomingInput, IncomingLimits, IncomingMachine, Policy, Received,
};
use althing_proto::stream::server::{Authentication, Pair};
use althing_proto::xml::limits::Limits;

use super::outgoing::{self, KeyVerdict};
use super::traffic::Traffic;
use super::trust::{self, PeerChain};
use crate::socket::{Socket, linger, prepare, read_with, skip_whitespace};

/// Other servers send stanzas of up to this many bytes. Larger ones are skipped.
const STANZA_BYTES: usize = 512 << 10;

/// The number of elements that such a stanza may have, such as a long list of rooms.
const STANZA_CHILDREN: usize = 16_384;

/// How long the peer has for its end tag, and how long the last acknowledgement waits for commits. A stopping node waits twice as
/// long for its sockets.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// On a stopping node, the last acknowledgement also waits this long at most until the sessions have left, since stanzas follow
/// them to other nodes.
const HANDOFF_TIMEOUT: Duration = Duration::from_secs(10);
const HANDOFF_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// After the peer has gone, its unhandled stanzas keep the connection counted for this long at most.
const UNHANDLED_TIMEOUT: Duration = Duration::from_mins(1);

/// A stream without stanzas is closed after this many times `federation.idle_timeout_s`. The peer should be first, since only it
/// knows that no stanza is on its way.
const IDLE_TIMEOUTS: u64 = 6;

/// Serves one accepted connection to its end.
pub async fn serve(node: Arc<NodeContext>, tcp: TcpStream, peer: SocketAddr, listener: Listener) {
    debug!(%peer, listener = listener.name(), "connection accepted");
    let mut connection = match Connection::new(node, tcp, peer) {
        Ok(connection) => connection,
        Err(error) => return debug!(%peer, %error, "connection lost"),
    };
    if let Err(error) = connection.run(listener == Listener::ServerTls).await {
        debug!(%peer, %error, "connection lost");
    }

    let Connection { node, intake, socket, registration, losses, .. } = connection;
    drop(socket);
    // A peer that has given up waiting for acknowledgements resends the held stanzas, which would then arrive twice.
    if failover::is_active(&node) && intake.received().begin().abandon_stream() {
        return;
    }

    // The stream stays registered, so that the peer's next stream waits for these stanzas.
    let mut stopping = node.stopping.subscribe();
    tokio::select! {
        () = intake.received().all_handled() => {}
        () = failover::timed_out(&node, UNHANDLED_TIMEOUT) => {}
        _ = stopping.wait_for(|stopping| *stopping) => {}
        // In these two cases the stanzas are never handled.
        () = intake.received().abandoned() => {}
        () = std::future::ready(()), if node.lease.losses() != losses => {}
    }
    drop(registration);
}

fn limits(config: &Config) -> IncomingLimits {
    let limits = &config.limits;
    let before = Limits {
        stanza_bytes: limits.stanza_bytes_before_login,
        depth: limits.depth,
        attributes: limits.attributes,
        children: limits.children,
    };
    let stanza_bytes = limits.stanza_bytes.max(STANZA_BYTES);
    let children = limits.children.max(STANZA_CHILDREN);
    IncomingLimits { before, after: Limits { stanza_bytes, children, ..before } }
}

/// The configuration of the node, and the certificate of the peer.
struct Facts {
    node: Arc<NodeContext>,
    chain: PeerChain,
    peer: IpAddr,
    /// The domains whose dialback keys a server without a valid certificate has confirmed. They lose the stream when the
    /// configuration no longer excuses them.
    uncertified: HashSet<String>,
}

impl Facts {
    /// Records a failure of the server that calls itself `remote`.
    fn record(&self, reason: Reason, remote: &DomainRef, detail: &str) {
        let remote = Jid::from_parts(None, remote, None);
        self.node.record(Event::of(reason, &remote).address(self.peer).detail(detail));
    }

    /// Notes the result of a verification, and returns it as an input for the machine.
    fn conclude(&mut self, Verification { pair, result }: Verification) -> IncomingInput<'static> {
        let verdict = match result {
            Some(Ok(KeyVerdict { is_valid, is_certified })) => {
                if is_valid && !is_certified {
                    self.uncertified.insert(pair.remote().as_str().to_owned());
                }
                Ok(is_valid)
            }
            None => Err(StanzaCondition::ResourceConstraint),
            Some(Err(failure)) => {
                info!(from = pair.remote().as_str(), error = %failure, "cannot verify a dialback key");
                Err(match failure.kind {
                    FailureKind::Certificate => {
                        self.record(Reason::ServerCertificateRejected, pair.remote(), &failure.text);
                        StanzaCondition::NotAuthorized
                    }
                    FailureKind::Timeout => StanzaCondition::RemoteServerTimeout,
                    _ => StanzaCondition::RemoteServerNotFound,
                })
            }
        };
        IncomingInput::Verified(pair, verdict)
    }
}

impl Policy for Facts {
    fn serves(&self, local: &DomainRef) -> bool {
        let config = self.node.config();
        let local = local.as_str();
        config.is_own_domain(local)
            && !config.auth.anonymous_hosts.iter().any(|host| host == local)
            && !config.is_excluded_from_federation(local)
    }

    fn permits(&self, remote: &DomainRef) -> bool {
        let config = self.node.config();
        !config.is_own_domain(remote.as_str()) && config.federation.permits(remote.as_str())
    }

    fn is_certified(&self, remote: &DomainRef) -> bool {
        let verified = self.chain.verify(&self.node, remote);
        if let Err(reason) = &verified {
            debug!(from = remote.as_str(), %reason, "certificate not accepted");
            self.record(Reason::ServerCertificateRejected, remote, reason);
        }
        verified.is_ok()
    }

    fn accepts_dialback(&self, remote: Option<&DomainRef>) -> bool {
        let config = self.node.config();
        let remote = remote.map(|remote| remote.as_str());
        let has_lost_exception = remote.is_some_and(|remote| {
            self.uncertified.contains(remote) && config.federation.requires_certificate(remote)
        });
        config.federation.accepts_dialback(remote) && !has_lost_exception
    }

    fn dialback_secret(&self) -> Option<[u8; 32]> {
        outgoing::dialback_secret(&self.node)
    }
}

struct Connection {
    node: Arc<NodeContext>,
    facts: Facts,
    socket: Socket,
    peer: SocketAddr,
    machine: IncomingMachine,
    intake: Intake,
    registration: Registration,
    verifications: FuturesUnordered<LocalBoxFuture<'static, Verification>>,
    /// The name under which the bytes are counted: the address of the peer, and then its first domain.
    rate_limit_key: String,
    /// The socket is not read before this time.
    paused_until: Option<Instant>,
    /// The end of the time for the authentication, or for the peer's end tag.
    deadline: Option<Instant>,
    /// When the last stanza has arrived, or the stream was authenticated.
    active_at: Instant,
    /// The number of handled stanzas that the machine knows.
    handled: Count,
    /// How often the node had lost its lease when the connection began.
    losses: u64,
}

impl Connection {
    fn new(node: Arc<NodeContext>, tcp: TcpStream, peer: SocketAddr) -> io::Result<Self> {
        let config = node.config();
        prepare(&tcp, Duration::from_secs(config.limits.tcp_keepalive_s))?;
        let seed = node.random::<32>().ok_or_else(|| io::Error::other("no randomness"))?;
        let intake = Intake::of_server(&node);

        Ok(Connection {
            facts: Facts {
                node: Arc::clone(&node),
                chain: PeerChain::default(),
                peer: peer.ip(),
                uncertified: HashSet::new(),
            },
            socket: Socket::Plain(tcp),
            peer,
            machine: IncomingMachine::new(limits(&config), seed),
            registration: Registration::new(&node, intake.received()),
            intake,
            verifications: FuturesUnordered::new(),
            rate_limit_key: peer.ip().to_string(),
            paused_until: None,
            // Dialback needs a second connection, which has the same time.
            deadline: Some(Instant::now() + 2 * Duration::from_secs(config.federation.connect_timeout_s)),
            active_at: Instant::now(),
            handled: Count(0),
            losses: node.lease.losses(),
            node,
        })
    }

    async fn run(&mut self, is_direct_tls: bool) -> io::Result<()> {
        let node = Arc::clone(&self.node);
        let mut stopping = node.stopping.subscribe();
        let mut reloads = node.state::<IncomingStreams>().reloads.subscribe();
        let mut lost = Box::pin(node.lease.lost());
        let mut is_stopping = false;
        let mut bytes = Vec::new();

        if is_direct_tls {
            self.perform(vec![IncomingAction::StartTls(None)]).await?;
        }

        while !self.machine.is_ended() {
            let may_read = self.paused_until.is_none() && self.intake.has_capacity();
            let idle_at =
                self.active_at + Duration::from_secs(IDLE_TIMEOUTS * node.config().federation.idle_timeout_s);
            bytes.clear();
            let input = tokio::select! {
                biased;
                () = &mut lost => Some(IncomingInput::Fail(cut_off())),
                () = self.intake.received().abandoned() => {
                    let text = "the store is not responding: send the unacknowledged stanzas again";
                    Some(IncomingInput::Fail(StreamError::new(StreamCondition::InternalServerError, text)))
                }
                _ = stopping.wait_for(|stopping| *stopping), if !is_stopping => {
                    is_stopping = true;
                    self.deadline = Some(Instant::now() + CLOSE_TIMEOUT);
                    self.paused_until = None;
                    Some(IncomingInput::Shutdown)
                }
                () = sleep_until_some(self.deadline) => Some(match is_stopping {
                    true => IncomingInput::Shutdown,
                    false => {
                        let text = "the stream was not authenticated in time";
                        IncomingInput::Fail(StreamError::new(StreamCondition::ConnectionTimeout, text))
                    }
                }),
                () = sleep_until(idle_at), if may_read && self.deadline.is_none() => {
                    is_stopping = true;
                    self.deadline = Some(Instant::now() + CLOSE_TIMEOUT);
                    Some(IncomingInput::Shutdown)
                }
                Ok(()) = reloads.changed() => Some(IncomingInput::Reconfigured),
                Some(verification) = self.verifications.next() => Some(self.facts.conclude(verification)),
                handled = self.intake.received().handled_after(self.handled), if self.machine.awaits_handled() => {
                    self.handled = handled;
                    Some(IncomingInput::Handled(handled))
                }
                () = sleep_until_some(self.paused_until) => {
                    self.paused_until = None;
                    continue;
                }
                () = self.intake.wait_for_capacity(), if !may_read && self.paused_until.is_none() => continue,
                count = read(&mut self.socket, &mut bytes, &self.registration), if may_read => {
                    (count.unwrap_or(0) == 0).then_some(IncomingInput::PeerClosed)
                }
            };

            self.registration.set_reading(false);
            match input {
                Some(input) => self.handle(input).await?,
                None => self.take(&bytes).await?,
            }
        }

        self.close().await
    }

    /// Processes bytes from the socket.
    async fn take(&mut self, bytes: &[u8]) -> io::Result<()> {
        // The lease is checked after the read. If the process stood still, it does not process what has piled up.
        let lease = &self.node.lease;
        if (!lease.holds() && !lease.serving().await) || lease.losses() != self.losses {
            return self.handle(IncomingInput::Fail(cut_off())).await;
        }
        self.paused_until = pace(&self.node, &self.rate_limit_key, bytes.len());
        if self.paused_until.is_some() {
            self.node.metrics.incoming.count(IncomingEvent::Paused);
        }
        self.handle(IncomingInput::Bytes(bytes)).await?;
        // One read can have hundreds of stanzas, and the other connections of this thread come before the next one.
        tokio::task::yield_now().await;
        Ok(())
    }

    async fn handle(&mut self, input: IncomingInput<'_>) -> io::Result<()> {
        let mut actions = Vec::new();
        self.machine.handle(input, &self.facts, &mut actions);
        if self.machine.awaits_handled() {
            self.intake.received().set_repeatable();
        }
        self.perform(actions).await
    }

    async fn perform(&mut self, actions: Vec<IncomingAction>) -> io::Result<()> {
        let mut output = Vec::new();
        for action in actions {
            match action {
                IncomingAction::Send(bytes) => output.extend_from_slice(&bytes),
                IncomingAction::StartTls(named) => {
                    self.write(&std::mem::take(&mut output)).await?;
                    Box::pin(self.start_tls(named.as_deref())).await?;
                    // This input causes no actions.
                    self.machine.handle(IncomingInput::Encrypted, &self.facts, &mut Vec::new());
                }
                IncomingAction::Verify { pair, stream_id, key } => {
                    self.verifications.push(Box::pin(verify(Arc::clone(&self.node), pair, stream_id, key)));
                }
                IncomingAction::Authenticated(pair, how) => Box::pin(self.add_pair(pair, how)).await,
                IncomingAction::NotAuthenticated(reason) => {
                    self.node.metrics.incoming.count(IncomingEvent::NotAuthenticated);
                    let from = self.machine.named_remote().map(|remote| remote.as_str());
                    info!(peer = %self.peer, from, reason, "remote server failed to authenticate");
                    if let Some(remote) = self.machine.named_remote() {
                        self.facts.record(Reason::ServerNotAuthenticated, remote, reason);
                    }
                }
                IncomingAction::Received(received) => {
                    self.active_at = Instant::now();
                    self.route(received);
                }
                IncomingAction::StreamFailed(condition) => {
                    self.node.metrics.stream_error(condition);
                    if let Some(remote) = self.machine.named_remote() {
                        self.facts.record(Reason::ServerStreamFailed, remote, condition.name());
                    }
                    let from = self.machine.named_remote().map(|remote| remote.as_str());
                    match self.machine.is_authenticated() {
                        true => {
                            info!(
                                peer = %self.peer,
                                from,
                                condition = condition.name(),
                                "stream from a remote server failed"
                            )
                        }
                        false => {
                            debug!(
                                peer = %self.peer,
                                from,
                                condition = condition.name(),
                                "stream from a remote server failed"
                            )
                        }
                    }
                }
                // The caller checks the state of the machine.
                IncomingAction::Close => {}
            }
        }

        self.write(&output).await
    }

    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        let stalled = Instant::now() + Duration::from_secs(self.node.config().limits.outbox_stall_s);
        let deadline = self.deadline.map_or(stalled, |deadline| stalled.min(deadline + CLOSE_TIMEOUT));
        let written = async {
            self.socket.write_all(bytes).await?;
            self.socket.flush().await
        };
        timeout_at(deadline, written).await?
    }

    async fn start_tls(&mut self, named: Option<&DomainRef>) -> io::Result<()> {
        let Socket::Plain(mut tcp) = std::mem::replace(&mut self.socket, Socket::Handshaking) else {
            return Err(io::Error::other("TLS was started twice"));
        };
        let handshake = async {
            skip_whitespace(&mut tcp).await?;
            trust::accept(&self.node, tcp, named).await
        };
        let result = timeout_at(self.deadline.unwrap_or_else(Instant::now), handshake).await;
        let result = result.map_err(io::Error::from).and_then(|result| result);
        let (stream, chain) = result.inspect_err(|error| {
            self.node.metrics.incoming.count(IncomingEvent::TlsFailed);
            crate::tls::record_failure(&self.node, self.peer.ip(), named, error);
        })?;
        self.socket = Socket::Tls(Box::new(stream));
        self.facts.chain = chain;
        Ok(())
    }

    async fn add_pair(&mut self, pair: Pair, authentication: Authentication) {
        let node = &self.node;
        let peer = self.peer;
        flush(node, &pair).await;
        node.metrics.incoming.count(match authentication {
            Authentication::Certificate => IncomingEvent::Certificate,
            Authentication::Dialback => IncomingEvent::Dialback,
        });
        let from = pair.remote().as_str();
        let to = pair.local().as_str();
        info!(%peer, from, to, mechanism = ?authentication, "remote server authenticated");
        if !*node.stopping.borrow() && self.deadline.take().is_some() {
            from.clone_into(&mut self.rate_limit_key);
            self.active_at = Instant::now();
        }
        sending::report_incoming(node, &pair);
        self.registration.add_pair(IncomingPair { pair, peer, authentication, since: node.now() });
    }

    fn route(&self, received: Received) {
        let node = &self.node;
        match received {
            Received::Stanza(stanza) => {
                node.metrics.incoming.count(IncomingEvent::Stanza);
                node.state::<Traffic>().count(&stanza);
                let kind = stanza.kind().element_name();
                let from = stanza.from();
                debug!(
                    direction = "in",
                    kind,
                    id = stanza.id(),
                    from = from.map(|from| from.as_str()),
                    "stanza from a remote server"
                );
                return self.intake.submit(stanza);
            }
            Received::Refused(answer) => spawn_effects(node, vec![Effect::Route(answer)]),
            Received::Dropped(reason) => {
                debug!(peer = %self.peer, reason, "stanza dropped");
                node.metrics.dropped(Dropped::Malformed);
            }
        }

        node.metrics.incoming.count(IncomingEvent::Malformed);
        drop(self.intake.received().begin());
    }

    async fn close(&mut self) -> io::Result<()> {
        let received = Arc::clone(self.intake.received());
        let node = Arc::clone(&self.node);
        let has_sessions_to_move = || *node.stopping.borrow() && !node.sessions.is_empty();
        let grace_period = async {
            let deadline = Instant::now() + HANDOFF_TIMEOUT;
            while has_sessions_to_move() && Instant::now() < deadline {
                sleep(HANDOFF_CHECK_INTERVAL).await;
            }
            sleep(CLOSE_TIMEOUT).await;
        };
        tokio::select! {
            () = received.all_handled() => {}
            // The peer sends the unacknowledged stanzas again.
            () = grace_period => {}
        }
        let words = self.machine.closing_bytes(received.handled());
        self.deadline = Some(Instant::now());
        self.write(&words).await?;
        timeout(CLOSE_TIMEOUT, self.socket.shutdown()).await??;
        linger(&mut self.socket).await;
        Ok(())
    }
}

/// Reads once. The stream counts as reading only while its socket has nothing.
async fn read(socket: &mut Socket, bytes: &mut Vec<u8>, registration: &Registration) -> io::Result<usize> {
    let mut reading = pin!(read_with(socket, |read| bytes.extend_from_slice(read)));
    poll_fn(|context| {
        registration.set_reading(false);
        let result = reading.as_mut().poll(context);
        registration.set_reading(result.is_pending());
        result
    })
    .await
}

/// A finished attempt to verify a dialback key.
struct Verification {
    pair: Pair,
    /// `None` if the node is already verifying too many keys.
    result: Option<Result<KeyVerdict, ConnectFailure>>,
}

/// Asks the authoritative server about a dialback key.
async fn verify(node: Arc<NodeContext>, pair: Pair, stream_id: String, key: String) -> Verification {
    let Ok(_permit) = Arc::clone(&node.state::<IncomingStreams>().verifications).try_acquire_owned() else {
        return Verification { pair, result: None };
    };
    let result = Box::pin(outgoing::verify_key(&node, &pair, &stream_id, &key)).await;
    Verification { pair, result: Some(result) }
}

/// Waits until `time`, or forever without one.
async fn sleep_until_some(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => pending().await,
    }
}
