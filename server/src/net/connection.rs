//! One client connection from accept to close: the only file that reads and writes its socket.

use std::collections::VecDeque;
use std::io;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use minidom::Element;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep, sleep_until, timeout};
use tracing::debug;

use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_proto::ns;
use althing_proto::sasl::Secret;
use althing_proto::stanza::{IqType, Kind, Stanza};
use althing_proto::stream::error::{StreamCondition, StreamError};
use althing_proto::stream::{
    Action, CredentialsReply, Input, PasswordVerdict, Resumption, StreamMachine, TlsInfo, Transport,
};
use althing_proto::time::Timestamp;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::name;

use super::bosh::pipe::Pipe;
use super::login::LoginUser;
use super::sasl2::{self, ConnectionToken};
use super::socket::{Socket, close, linger, prepare, read_with, skip_whitespace};
use super::web::request::Client;
use super::web::{Accepted, WebSocket};
use super::{login, resume, web};
use crate::auth::anonymous;
use crate::auth::slowdown::Attempt;
use crate::config::Limits;
use crate::core::context::NodeContext;
use crate::core::effect::effects_after_close;
use crate::core::pressure::Pressure;
use crate::core::session_handle::{ClientConnection, EndReason, Progress, SessionHandle, Work};
use crate::metrics::{Direction, Listener};
use crate::runtime::connections::ByAddress;
use crate::runtime::throttle::BurstThrottle;
use crate::session::bans;
use crate::session::outbox::{Entry, Outbox};
use crate::{auth, modules, routing};

/// Timeout if the state machine has set no timer. It is longer than any login.
const NEVER: Duration = Duration::from_secs(24 * 3_600);

/// Serves one accepted connection of a client to its end. Behind a load balancer, `source` is not the peer of the socket.
pub async fn serve(node: Arc<NodeContext>, tcp: TcpStream, source: SocketAddr, listener: Listener) {
    let peer = source.ip();
    debug!(%peer, listener = listener.name(), "connection accepted");
    if let Err(error) = Connection::run(node, tcp, source, listener).await {
        debug!(%peer, %error, "connection lost");
    }
}

/// Serves the stream of a BOSH session to its end.
pub(super) async fn serve_bosh(node: Arc<NodeContext>, pipe: Pipe, client: Client) {
    let peer = client.address;
    debug!(%peer, "bosh session created");
    let start = Start { peer, port: None, began: Instant::now(), opened: node.now(), by_address: None };
    let transport = Transport::Bosh { is_encrypted: client.secured };
    if let Err(error) = Connection::run_stream(node, Socket::Bosh(pipe), transport, start, Vec::new()).await {
        debug!(%peer, %error, "connection lost");
    }
}

/// The client that has opened a stream, and the time.
struct Start {
    peer: IpAddr,
    port: Option<u16>,
    began: Instant,
    opened: Timestamp,
    by_address: Option<ByAddress>,
}

struct Connection {
    node: Arc<NodeContext>,
    machine: StreamMachine,
    socket: Socket,
    peer: IpAddr,
    /// The port of `peer`, if it is known.
    port: Option<u16>,
    /// The user whose login is in progress.
    claimant: LoginUser,
    token: ConnectionToken,
    /// The invitation that the client has presented for a registration.
    preauth: Option<Box<modules::invitations::Preauth>>,
    began: Instant,
    outbox: Rc<Outbox>,
    /// Set once a resource is bound.
    session: Option<Arc<SessionHandle>>,
    /// Whether the stream ended with its end tag or with an error. Otherwise it is unfinished (XEP-0198 §7).
    in_order: bool,
    /// Elements that the client sent right after its bind.
    early: VecDeque<Element>,
    /// Bytes that were read while the node was suspended. The state machine has not processed them yet.
    kept: Vec<u8>,
    /// Counts the connection for the client's address, if the address of the socket is that of a proxy.
    _by_address: Option<ByAddress>,
}

impl Connection {
    async fn run(
        node: Arc<NodeContext>,
        tcp: TcpStream,
        source: SocketAddr,
        listener: Listener,
    ) -> io::Result<()> {
        let (mut began, mut opened) = (Instant::now(), node.now());
        let config = Arc::clone(&node.config());
        let limits = &config.limits;
        prepare(&tcp, Duration::from_secs(limits.tcp_keepalive_s))?;
        let patience = Duration::from_secs(limits.login_timeout_s);
        let mut port = Some(source.port());
        let (mut socket, tls) = match listener {
            Listener::C2s
            | Listener::Web
            | Listener::Component
            | Listener::Server
            | Listener::Acme
            | Listener::Proxy65 => (Socket::Plain(tcp), None),
            Listener::C2sTls | Listener::WebTls | Listener::ComponentTls | Listener::ServerTls => {
                let accepted = login::accept_tls(&node, tcp, listener, patience);
                let (stream, info) = BurstThrottle::here(&node.metrics.turns).each(accepted).await?;
                (Socket::Tls(stream), Some(info))
            }
        };
        let (mut peer, mut first, mut by_address) = (source.ip(), Vec::new(), None);
        let transport = match (listener, tls) {
            (Listener::Web | Listener::WebTls, tls) => {
                let accepted = Accepted {
                    peer,
                    proxied: listener == Listener::Web && config.web.trusts(peer),
                    is_tls: tls.is_some(),
                    is_http2: socket.is_http2(),
                    elapsed: began.elapsed(),
                };
                // Boxed, so that it uses no memory afterwards.
                let Some(websocket) = Box::pin(web::serve(&node, socket, accepted)).await? else {
                    return Ok(());
                };
                let WebSocket { upgraded, .. } = websocket;
                (socket, first, by_address) = (websocket.socket, websocket.early, upgraded.by_address);
                if !upgraded.is_first {
                    // The client of an earlier request may have used up the time for the login.
                    (began, opened) = (Instant::now(), node.now());
                }
                if upgraded.client.address != peer {
                    port = None;
                }
                peer = upgraded.client.address;
                Transport::WebSocket(tls.or(upgraded.client.secured.then(TlsInfo::default)))
            }
            (_, Some(info)) => Transport::DirectTls(info),
            (_, None) => Transport::Plain,
        };
        Connection::run_stream(
            node,
            socket,
            transport,
            Start { peer, port, began, opened, by_address },
            first,
        )
        .await
    }

    /// Serves the stream on a socket that is ready for it. `first` has the bytes that are already read.
    async fn run_stream(
        node: Arc<NodeContext>,
        socket: Socket,
        transport: Transport,
        Start { peer, port, began, opened, by_address }: Start,
        first: Vec<u8>,
    ) -> io::Result<()> {
        let seed = node.random::<32>().ok_or_else(|| io::Error::other("no randomness"))?;
        let machine = StreamMachine::new(node.stream_config(), transport, seed, opened);
        let pressure = Arc::new(Pressure::new(node.bounds.mailbox_bytes.clone()));
        let outbox = Rc::new(Outbox::new(
            node.bounds.outbox_bytes.clone(),
            pressure,
            machine.framing(),
            node.metrics.presence_waiting(),
        ));
        let early = VecDeque::new();
        let mut connection = Connection {
            node,
            machine,
            socket,
            peer,
            port,
            claimant: LoginUser::default(),
            token: ConnectionToken::default(),
            preauth: None,
            began,
            outbox,
            session: None,
            in_order: false,
            early,
            kept: Vec::new(),
            _by_address: by_address,
        };
        let turns = BurstThrottle::here(&connection.node.metrics.turns);
        let result = turns.each(connection.log_in(&first)).await;
        drop(first);
        match connection.session.take() {
            Some(session) if result.is_ok() && connection.machine.is_established() => {
                if let Socket::Bosh(pipe) = &connection.socket {
                    pipe.set_bound();
                }
                // The ban may have begun during the login.
                if connection.node.is_banned(connection.peer) {
                    Box::pin(session.end(bans::end_reason())).await;
                }
                connection.run_session(session).await;
                Ok(())
            }
            Some(session) => {
                // Elements right after the bind are processed, even if the same read contained the end of the stream.
                let elements = std::mem::take(&mut connection.early);
                advance(&connection.node, &session, Work { elements, ..Work::default() }).await;
                if connection.in_order || !session.detach().await {
                    session.end(EndReason::ClientGone).await;
                }
                result
            }
            None => {
                result?;
                close(&mut connection.socket).await
            }
        }
    }

    /// Runs the state machine until a resource is bound or the stream has ended. `first` has the bytes that are already read.
    async fn log_in(&mut self, first: &[u8]) -> io::Result<()> {
        let mut stopping = self.node.stopping.subscribe();
        if !first.is_empty() {
            let mut actions = Vec::new();
            self.machine.handle(Input::Bytes(first), self.node.now(), &mut actions);
            self.perform(actions.into()).await?;
        }
        while !self.machine.is_established() && !self.machine.is_ended() {
            let mut actions = Vec::new();
            let now = self.node.now();
            let patience = self.machine.deadline().map_or(NEVER, |deadline| deadline.since(now));
            tokio::select! {
                read = read(&self.node, &mut self.socket, &mut self.machine, &mut self.kept, &mut actions) => {
                    if read? == 0 {
                        self.machine.handle(Input::PeerClosed, self.node.now(), &mut actions);
                    }
                }
                () = sleep(patience) => self.machine.handle(Input::Timer, self.node.now(), &mut actions),
                () = self.node.lease.lost() => {
                    // At once, so that the client tries another node.
                    let text = "this server has lost the other servers of its cluster: try another";
                    let error = StreamError::new(StreamCondition::SystemShutdown, text);
                    self.machine.handle(Input::Fail(error), self.node.now(), &mut actions);
                }
                _ = stopping.wait_for(|stopping| *stopping) => {
                    let error = StreamCondition::SystemShutdown.into();
                    self.machine.handle(Input::Fail(error), self.node.now(), &mut actions);
                }
            }
            self.perform(actions.into()).await?;
        }
        Ok(())
    }

    /// Performs the actions of the state machine during the login.
    async fn perform(&mut self, mut actions: VecDeque<Action>) -> io::Result<()> {
        while let Some(action) = actions.pop_front() {
            let mut more = Vec::new();
            match action {
                Action::Send(bytes) => {
                    let patience = Duration::from_secs(self.node.config().limits.login_timeout_s);
                    timeout(patience, async {
                        self.socket.write_all(&bytes).await?;
                        self.socket.flush().await
                    })
                    .await??;
                }
                Action::StartTls => {
                    self.start_tls(&mut more).await?;
                }
                Action::FetchCredentials { user } => {
                    let reply = auth::fetch_credentials(&self.node, &user).await;
                    let is_known = matches!(reply, CredentialsReply::Found { .. });
                    self.claimant = LoginUser::new(user, is_known);
                    self.token.stamp = match &reply {
                        CredentialsReply::Found { credentials, .. } => credentials.stamp(),
                        CredentialsReply::Unknown | CredentialsReply::Unavailable => None,
                    };
                    self.machine.handle(Input::Credentials(reply), self.node.now(), &mut more);
                }
                Action::CheckPassword { user, password } => {
                    let input = Box::pin(self.check_password(&user, password)).await;
                    self.machine.handle(input, self.node.now(), &mut more);
                }
                Action::ProofChecked { user, is_wrong } => {
                    let attempt = Attempt::new(&self.node, &user, self.peer, self.time_left());
                    let is_released = Box::pin(attempt.release(is_wrong)).await;
                    let input = if is_released { Input::ProofReleased } else { Input::Throttled };
                    self.machine.handle(input, self.node.now(), &mut more);
                }
                Action::AdmitAnonymous { user } => {
                    // The header may have named an account, which has not logged in.
                    self.claimant = LoginUser::Nobody;
                    let verdict = anonymous::admit(&self.node, &user, self.peer).await;
                    self.machine.handle(Input::PasswordChecked(verdict), self.node.now(), &mut more);
                }
                // These futures are boxed, so that they use no memory after the login.
                Action::CheckToken(attempt) => {
                    let (claimant, verdict) = Box::pin(self.token.check(&self.node, *attempt)).await;
                    self.claimant = claimant;
                    self.machine.handle(Input::TokenChecked(verdict), self.node.now(), &mut more);
                }
                Action::IssueToken { user, agent, mechanism } => {
                    let token = Box::pin(self.token.issue(&self.node, &user, &agent, mechanism)).await;
                    self.machine.handle(Input::TokenIssued(token), self.node.now(), &mut more);
                }
                Action::BindInline { user, resource, features } => {
                    let connection = self.describe();
                    let bound = Box::pin(sasl2::bind(
                        &self.node,
                        &user,
                        &resource,
                        &self.outbox,
                        connection,
                        features,
                    ))
                    .await;
                    let result = bound.map(|(session, binding)| {
                        self.node.metrics.session_set_up(self.began.elapsed().as_secs_f64());
                        self.session = Some(session);
                        binding
                    });
                    self.machine.handle(Input::BoundInline(result), self.node.now(), &mut more);
                }
                Action::Bind { user, resource, .. } => {
                    let connection = Some(self.describe());
                    let bound = login::bind(&self.node, &user, &resource, &self.outbox, connection).await;
                    let result = bound.map(|session| {
                        self.node.metrics.session_set_up(self.began.elapsed().as_secs_f64());
                        let jid = session.jid.clone();
                        self.session = Some(session);
                        jid
                    });
                    self.machine.handle(Input::Bound(result), self.node.now(), &mut more);
                }
                Action::LoginEnded { mechanism, failure } => {
                    let who = std::mem::take(&mut self.claimant);
                    login::ended(&self.node, self.peer, &who, mechanism, failure);
                }
                Action::StreamFailed(condition) => {
                    self.in_order = true;
                    login::failed(&self.node, self.peer, condition);
                }
                Action::Resume { user, previd, handled } => {
                    let (claim, connection) = ((previd.as_str(), handled), Some(self.describe()));
                    let resumed = resume::resume(&self.node, &user, claim, &self.outbox, connection).await;
                    let result = resumed.map(|(session, handled)| {
                        let jid = session.jid.clone();
                        self.session = Some(session);
                        Resumption { jid, handled }
                    });
                    self.machine.handle(Input::Resumed(result), self.node.now(), &mut more);
                }
                Action::PreLogin(element) => {
                    let domain = self.machine.domain().cloned();
                    // Boxed, because the future is large and few connections need it.
                    let answer = Box::pin(modules::before_login(
                        &self.node,
                        element,
                        domain,
                        self.peer,
                        &mut self.preauth,
                    ))
                    .await;
                    self.machine.handle(Input::PreLoginReply(answer), self.node.now(), &mut more);
                }
                Action::Element(element) => self.early.push_back(element),
                Action::StreamClosed => self.in_order = true,
                // The caller checks the state of the machine.
                Action::Close => {}
            }
            actions.extend(more);
        }
        Ok(())
    }

    /// Checks a password, as far as the limits for wrong passwords permit. Returns the answer for the state machine.
    async fn check_password(&mut self, user: &BareJid, password: Secret) -> Input<'static> {
        let attempt = Attempt::new(&self.node, user, self.peer, self.time_left());
        if !attempt.admit().await {
            return Input::Throttled;
        }
        let check = auth::check_password(&self.node, user, password).await;
        self.claimant = LoginUser::new(user.clone(), check.is_known);
        self.token.stamp = check.stamp;
        let is_released = attempt.release(check.verdict == PasswordVerdict::Wrong).await;
        if is_released { Input::PasswordChecked(check.verdict) } else { Input::Throttled }
    }

    /// The rest of the time for the login.
    fn time_left(&self) -> Duration {
        self.machine.deadline().map_or(NEVER, |deadline| deadline.since(self.node.now()))
    }

    fn describe(&self) -> ClientConnection {
        ClientConnection {
            address: self.peer,
            port: self.port,
            framing: self.machine.framing(),
            is_encrypted: self.machine.is_encrypted(),
            device: self.token.device,
        }
    }

    /// RFC 6120 §5.4.3: starts TLS on a socket that was plain until now.
    async fn start_tls(&mut self, more: &mut Vec<Action>) -> io::Result<()> {
        let Socket::Plain(mut tcp) = std::mem::replace(&mut self.socket, Socket::Handshaking) else {
            return Err(io::Error::other("TLS on TLS"));
        };
        let patience = self.machine.deadline().map_or(NEVER, |deadline| deadline.since(self.node.now()));
        timeout(patience, skip_whitespace(&mut tcp)).await??;
        let (stream, info) = login::accept_tls(&self.node, tcp, Listener::C2s, patience).await?;
        self.socket = Socket::Tls(stream);
        self.machine.handle(Input::TlsEstablished(info), self.node.now(), more);
        Ok(())
    }

    /// Passes elements to the session, and bytes of the session to the socket, until one side ends.
    async fn run_session(self, session: Arc<SessionHandle>) {
        let Connection { node, mut machine, socket, peer, outbox, early, mut in_order, mut kept, .. } = self;
        let (mut reader, write_half) = tokio::io::split(socket);
        let writer = {
            let (node, outbox) = (Arc::clone(&node), Rc::clone(&outbox));
            actix_rt::spawn(async move { run(&node, write_half, outbox).await })
        };
        let mut silence = Silence::new(&node.config().limits);
        let mut elements = early;
        for element in &elements {
            log_arrival(element, &session);
        }
        loop {
            if !elements.is_empty() {
                let work = Work { elements: std::mem::take(&mut elements), ..Work::default() };
                if !advance(&node, &session, work).await {
                    break;
                }
            }
            let mut actions = Vec::new();
            tokio::select! {
                // Received data is checked before the silence, because the process may have stood still.
                biased;
                () = outbox.ended() => break,
                read = read(&node, &mut reader, &mut machine, &mut kept, &mut actions) => {
                    silence.heard();
                    if read.unwrap_or(0) == 0 {
                        // All clients may lose their connections at the same moment.
                        BurstThrottle::here(&node.metrics.turns).next().await;
                        machine.handle(Input::PeerClosed, node.now(), &mut actions);
                    }
                }
                noticed = silence.noticed(&node) => {
                    // A suspended node reads nothing, so it does not know whether the client is silent.
                    if !node.lease.holds() {
                        silence.heard();
                    } else if !ask(&node, &session, &outbox, noticed).await {
                        break;
                    }
                }
            }
            let mut last_words = BytesMut::new();
            for action in actions {
                match action {
                    Action::Element(element) => {
                        log_arrival(&element, &session);
                        elements.push_back(element);
                    }
                    Action::StreamFailed(condition) => {
                        in_order = true;
                        login::failed(&node, peer, condition);
                    }
                    Action::StreamClosed => in_order = true,
                    Action::Send(bytes) => last_words.extend_from_slice(&bytes),
                    // The machine returns no other actions after the bind.
                    _ => {}
                }
            }
            if !machine.is_ended() && !last_words.is_empty() {
                // The machine's answer to a ping of the WebSocket.
                if outbox.push_ready(last_words.split().freeze()).is_err() {
                    outbox.hang_up();
                }
            }
            if machine.is_ended() {
                advance(&node, &session, Work { elements, ..Work::default() }).await;
                if in_order || !outbox.is_managed() {
                    outbox.close(last_words.freeze());
                } else {
                    outbox.detach(last_words.freeze());
                }
                break;
            }
        }
        // All clients may lose their connections at the same moment.
        BurstThrottle::here(&node.metrics.turns).next().await;
        if in_order || !session.detach().await {
            session.end(EndReason::ClientGone).await;
        }
        // The writer ends by itself: all its waits are limited.
        let _ = writer.await;
        linger(&mut reader).await;
    }
}

/// Reads once and passes the bytes to the state machine. Returns 0 at the end of the stream.
///
/// The lease is checked after the read: if the process stood still in between, it must not process what has piled up. While the
/// node is suspended, the bytes stay in `kept`, and nothing more is read. If the lease is lost, they are dropped.
///
/// Cancel safe: the next call continues with the bytes in `kept`.
async fn read(
    node: &NodeContext,
    socket: &mut (impl AsyncRead + Unpin),
    machine: &mut StreamMachine,
    kept: &mut Vec<u8>,
    actions: &mut Vec<Action>,
) -> io::Result<usize> {
    let mut count = kept.len();
    if count == 0 {
        count = read_with(socket, |bytes| {
            if node.lease.holds() {
                node.apply_current_limits(machine);
                machine.handle(Input::Bytes(bytes), crate::runtime::clock::now(), actions);
            } else {
                kept.extend_from_slice(bytes);
            }
        })
        .await?;
    }
    if !kept.is_empty() {
        if node.lease.serving().await {
            node.apply_current_limits(machine);
            machine.handle(Input::Bytes(kept), crate::runtime::clock::now(), actions);
        }
        *kept = Vec::new();
    }
    Ok(count)
}

/// Sends a ping to a silent client, or ends its stream if it has not answered. Returns `false` if the stream ends.
pub(crate) async fn ask(
    node: &NodeContext,
    session: &SessionHandle,
    outbox: &Outbox,
    noticed: SilenceAction,
) -> bool {
    match noticed {
        SilenceAction::Silent => {
            let ping = ping(&session.jid);
            if outbox.push(Entry::Stanza(None), ping.to_bytes()).is_ok() {
                node.metrics.stanza(ping.kind(), Direction::Out);
            }
            true
        }
        SilenceAction::Gone => {
            let error = StreamError::new(
                StreamCondition::ConnectionTimeout,
                "nothing was heard for limits.client_ping_s, nor an answer in limits.client_ping_timeout_s",
            );
            if outbox.is_managed() {
                // The client may resume the stream.
                node.metrics.stream_error(error.condition);
                outbox.detach(outbox.last_words(Some(&error)));
            } else {
                session.end(EndReason::Error(error)).await;
            }
            false
        }
    }
}

/// Logs the first stop of a stanza. There is no span yet, so the event contains its fields.
pub(crate) fn log_arrival(element: &Element, session: &SessionHandle) {
    let (kind, id, jid) = (element.name(), element.attr("id"), &session.jid);
    debug!(stop = "stream.connection", direction = "in", kind, id, %jid);
}

/// Lets the session process the work, and awaits the futures that it returns. Returns `false` if the session has ended.
pub(crate) async fn advance(node: &Arc<NodeContext>, session: &SessionHandle, mut work: Work) -> bool {
    loop {
        match session.advance(work).await {
            Ok(Progress::Done) => return true,
            Ok(Progress::Waiting(future, mut rest)) => {
                for effect in future.await.into_iter().rev() {
                    rest.effects.push_front(effect);
                }
                if node.sessions.get(session.index).is_none() {
                    // The mailbox of the session may be closed, and the effects would be lost with it.
                    routing::drive(node, effects_after_close(rest.effects, &session.jid)).await;
                    return false;
                }
                work = rest;
            }
            Ok(Progress::Ended) | Err(_) => return false,
        }
    }
}

/// What to do about a silent client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SilenceAction {
    /// Send a ping.
    Silent,
    /// End the stream: the client has not answered the ping.
    Gone,
}

/// Interval for reading the configuration again if pings are disabled.
const DISABLED_PING_INTERVAL: Duration = Duration::from_secs(600);

/// PURE: measures how long a client has been silent, and decides what to do.
struct Watch {
    heard: tokio::time::Instant,
    asked: Option<tokio::time::Instant>,
}

impl Watch {
    fn heard(&mut self, now: tokio::time::Instant) {
        self.heard = now;
        self.asked = None;
    }

    /// Returns when to check again, and what to do now. A ping is due after `patience` without data, or never if that is `None`.
    /// The client has the time `answer` to react.
    fn look(
        &mut self,
        now: tokio::time::Instant,
        patience: Option<Duration>,
        answer: Duration,
    ) -> (tokio::time::Instant, Option<SilenceAction>) {
        let Some(patience) = patience else {
            self.asked = None;
            return (now + DISABLED_PING_INTERVAL, None);
        };
        let due = self.asked.map_or(self.heard + patience, |asked| asked + answer);
        if now < due {
            (due, None)
        } else if self.asked.is_some() {
            (due, Some(SilenceAction::Gone))
        } else {
            self.asked = Some(now);
            (now + answer, Some(SilenceAction::Silent))
        }
    }
}

/// Watches one client for silence.
pub(crate) struct Silence {
    watch: Watch,
    timer: Pin<Box<Sleep>>,
}

impl Silence {
    /// Starts now, with `limits.client_ping_s` and `limits.client_ping_timeout_s`.
    pub(crate) fn new(limits: &Limits) -> Self {
        let watch = Watch { heard: tokio::time::Instant::now(), asked: None };
        Silence { watch, timer: Box::pin(sleep(limits.client_ping().unwrap_or(DISABLED_PING_INTERVAL))) }
    }

    /// Called when the client has sent anything. Even an error as the answer to a ping shows that it is there.
    pub(crate) fn heard(&mut self) {
        self.watch.heard(tokio::time::Instant::now());
    }

    /// Returns when there is something to do. Reads the configuration when the timer fires, so a reload applies from the next
    /// check on. Cancel safe.
    pub(crate) async fn noticed(&mut self, node: &NodeContext) -> SilenceAction {
        loop {
            self.timer.as_mut().await;
            let (patience, answer) = {
                let config = node.config();
                (config.limits.client_ping(), Duration::from_secs(config.limits.client_ping_timeout_s))
            };
            let (again, noticed) = self.watch.look(tokio::time::Instant::now(), patience, answer);
            self.timer.as_mut().reset(again);
            if let Some(noticed) = noticed {
                return noticed;
            }
        }
    }
}

/// A ping for the client (XEP-0199). Nothing waits for its answer, because any data of the client counts as one.
pub(crate) fn ping(to: &FullJid) -> Stanza {
    let iq = Element::builder("iq", ns::CLIENT)
        .set(name!("type"), IqType::Get.name())
        .set(name!("id"), "are-you-there")
        .append(Element::bare("ping", ns::PING))
        .build();
    let from = Jid::from_parts(None, to.domain(), None);
    Stanza::from_parts(Kind::Iq(IqType::Get), Some(from), Some(to.clone().into()), iq)
}

/// If the write buffer is larger than this, it is shrunk when it is empty.
const KEPT_BYTES: usize = 16 * 1024;

/// Timeout for sending the end of the stream and closing TLS.
const GOODBYE: Duration = Duration::from_secs(5);

/// Writes until the outbox is closed and empty, or the client reads nothing for `limits.outbox_stall_s`. Waits while the node is
/// suspended, because only the owner of the session may write.
pub async fn run(node: &NodeContext, mut socket: impl AsyncWrite + Unpin, outbox: Rc<Outbox>) {
    let mut buffer = Vec::new();
    let mut alarm = Alarm(None);
    while take(node, &outbox, &mut buffer, &mut alarm).await {
        if !node.lease.holds() && !node.lease.serving().await && outbox.is_open() {
            // Without a lease, only the end of the stream is written, which is about to come.
            buffer.clear();
            continue;
        }
        let stall = Duration::from_secs(node.config().limits.outbox_stall_s);
        let patience = if outbox.is_open() { stall } else { GOODBYE.min(stall) };
        if let Err(error) = write(&mut socket, &mut buffer, &outbox, patience).await {
            // This timeout is the server's, not the kernel's. After the latter, the host is unreachable, not slow.
            let out_of_patience = error.kind() == ErrorKind::TimedOut && error.raw_os_error().is_none();
            if out_of_patience && outbox.is_open() {
                node.metrics.slow_consumer();
            }
            outbox.hang_up();
            return;
        }
    }
    // The peer may be gone already.
    let _ = timeout(GOODBYE, socket.shutdown()).await;
}

/// Takes the next data to write. Returns `false` if there will be no more. Also asks the client for acknowledgements (XEP-0198
/// §4), and closes the connection if there is no answer.
async fn take(node: &NodeContext, outbox: &Outbox, buffer: &mut Vec<u8>, alarm: &mut Alarm) -> bool {
    loop {
        if outbox.take_now(buffer) {
            return true;
        }
        if !outbox.is_open() {
            return false;
        }
        let patience = Duration::from_secs(node.config().limits.ack_timeout_s);
        alarm.set(outbox.next_check(patience));
        tokio::select! {
            () = outbox.filled() => {}
            () = alarm.rings() => {
                if !outbox.is_overdue(patience) {
                } else if node.lease.holds() {
                    let text = "nothing was acknowledged in limits.ack_timeout_s";
                    let error = StreamError::new(StreamCondition::ConnectionTimeout, text);
                    node.metrics.stream_error(error.condition);
                    outbox.detach(outbox.last_words(Some(&error)));
                } else {
                    // A suspended node receives nothing.
                    outbox.restart_timeout();
                }
            }
        }
    }
}

/// A timer that is only ever moved to an earlier time. If it is no longer needed, it fires without effect.
struct Alarm(Option<Pin<Box<Sleep>>>);

impl Alarm {
    fn set(&mut self, at: Option<tokio::time::Instant>) {
        match (at, &mut self.0) {
            (None, _) => {}
            (Some(at), None) => self.0 = Some(Box::pin(sleep_until(at))),
            (Some(at), Some(timer)) if timer.is_elapsed() || at < timer.deadline() => {
                timer.as_mut().reset(at)
            }
            _ => {}
        }
    }

    async fn rings(&mut self) {
        match &mut self.0 {
            Some(timer) if !timer.is_elapsed() => timer.as_mut().await,
            _ => std::future::pending().await,
        }
    }
}

/// Writes the whole buffer. The timeout applies to each single write.
async fn write(
    socket: &mut (impl AsyncWrite + Unpin),
    buffer: &mut Vec<u8>,
    outbox: &Outbox,
    patience: Duration,
) -> std::io::Result<()> {
    let mut rest: &[u8] = buffer;
    while !rest.is_empty() {
        let count = timeout(patience, socket.write(rest)).await??;
        if count == 0 {
            return Err(ErrorKind::WriteZero.into());
        }
        outbox.written(count);
        rest = rest.get(count..).unwrap_or_default();
    }
    timeout(patience, socket.flush()).await??;
    buffer.clear();
    buffer.shrink_to(KEPT_BYTES);
    Ok(())
}

#[cfg(test)]
mod connection_tests {
    use tokio::io::duplex;

    use althing_cluster::lease::{Lease, LeaseTimes, boot_time};

    use super::*;

    /// Without a lease, the node keeps what a client has sent, and does not process it.
    #[actix_rt::test]
    async fn a_suspended_node_keeps_what_it_has_read() {
        const LONG: Duration = Duration::from_secs(600);
        let mut node = NodeContext::for_tests();
        let lease = Lease::new(LeaseTimes { suspend: LONG, close: LONG * 2, down: LONG * 3 });
        lease.begin_anew();
        node.lease = lease.clone();
        let mut machine = StreamMachine::new(node.stream_config(), Transport::Plain, [7; 32], node.now());
        let (mut near, mut far) = duplex(1_000);
        let header = b"<stream:stream xmlns='jabber:client' to='localhost' version='1.0' \
            xmlns:stream='http://etherx.jabber.org/streams'>";
        far.write_all(&header[..40]).await.unwrap();
        let (mut kept, mut actions) = (Vec::new(), Vec::new());
        {
            let mut reading = Box::pin(read(&node, &mut near, &mut machine, &mut kept, &mut actions));
            let early = timeout(Duration::from_millis(50), &mut reading).await;
            assert!(early.is_err(), "acted without a lease");
            // The caller handles another event meanwhile, such as a timer.
        }
        far.write_all(&header[40..]).await.unwrap();
        lease.grant(boot_time(), LONG);
        for part in [40, header.len() - 40] {
            let read = read(&node, &mut near, &mut machine, &mut kept, &mut actions).await;
            assert_eq!(read.unwrap(), part);
        }
        assert!(matches!(actions.first(), Some(Action::Send(_))), "the stream's header is not answered");
    }
}

#[cfg(test)]
mod silence_tests {
    use super::*;

    #[test]
    fn silence_is_asked_about_and_then_the_end() {
        let begun = tokio::time::Instant::now();
        let at = |seconds| begun + Duration::from_secs(seconds);
        let (patience, answer) = (Some(Duration::from_secs(180)), Duration::from_secs(60));
        let mut watch = Watch { heard: begun, asked: None };
        assert_eq!(watch.look(at(179), patience, answer), (at(180), None));
        assert_eq!(watch.look(at(181), patience, answer), (at(241), Some(SilenceAction::Silent)));
        assert_eq!(watch.look(at(240), patience, answer), (at(241), None));
        watch.heard(at(240));
        assert_eq!(watch.look(at(241), patience, answer), (at(420), None), "a word begins the wait anew");
        assert_eq!(watch.look(at(420), patience, answer), (at(480), Some(SilenceAction::Silent)));
        assert_eq!(watch.look(at(480), patience, answer).1, Some(SilenceAction::Gone));
    }

    /// Changed times apply to open streams: longer ones, disabled pings, and pings that are enabled again.
    #[actix_rt::test]
    async fn the_times_are_those_of_now() {
        let node = NodeContext::for_tests();
        node.configure(|config| config.limits.client_ping_s = 1);
        let mut silence = Silence::new(&node.config().limits);
        let began = tokio::time::Instant::now();
        node.configure(|config| config.limits.client_ping_s = 2);
        assert_eq!(silence.noticed(&node).await, SilenceAction::Silent);
        assert!(began.elapsed() >= Duration::from_secs(2), "by the old time");
        let at = |seconds| began + Duration::from_secs(seconds);
        let answer = Duration::from_secs(9);
        assert_eq!(silence.watch.look(at(100), None, answer), (at(700), None), "nobody is asked any more");
        assert_eq!(silence.watch.look(at(700), Some(answer), answer).1, Some(SilenceAction::Silent));
    }
}
