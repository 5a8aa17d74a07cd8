//! One client connection from accept to close. This file has the login; `established` reads after it, and `writer` writes.

pub mod attach;
mod early_responses;
mod established;
mod keepalives;
mod portions;
mod silence;
pub mod writer;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::LocalBoxFuture;
use minidom::Element;
use tokio::io::{AsyncRead, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, sleep_until, timeout};
use tracing::debug;

use althing_base::metrics::Listener;
use althing_base::runtime::connections::ByAddress;
use althing_base::runtime::throttle::BurstThrottle;
use althing_engine::auth;
use althing_engine::auth::anonymous;
use althing_engine::auth::slowdown::Attempt;
use althing_engine::core::cached_tables::predates_restore;
use althing_engine::core::context::NodeContext;
use althing_engine::core::rights::Rights;
use althing_engine::core::why::Reason;
use althing_engine::session::account_rates::AccountRates;
use althing_engine::session::bind::bind;
use althing_engine::session::disconnects::Device;
use althing_engine::session::handle::{ClientConnection, EndReason, SessionHandle};
use althing_engine::session::outbox::{Attachment, Outbox};
use althing_engine::session::pressure::Pressure;
use althing_engine::session::transfer::{handover, resume};
use althing_engine::session::workload::{LOGIN_WORK, Pace};
use althing_modules as modules;
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::sasl::{Mechanism, SaslCondition, Secret, TlsInfo};
use althing_proto::stream::error::{StreamCondition, StreamError};
use althing_proto::stream::management::Count;
use althing_proto::stream::{
    Action, CredentialsReply, Framing, Input, PasswordVerdict, ResumeError, Resumption, SessionFeatures,
    StreamMachine, Transport,
};
use althing_proto::time::Timestamp;
use althing_storage::GetAccount;

use super::bosh::pipe::Pipe;
use super::login::LoginUser;
use super::sasl2::{self, ConnectionToken};
use super::socket::{Socket, close, prepare, read_with, skip_whitespace};
use super::watch::tap::Tap;
use super::web::request::Client;
use super::web::{Accepted, WebSocket};
use super::{bans, login, refusals, tls, web};
use attach::Destination;
use established::{Established, advance};
use portions::Portion;

/// Timeout if the state machine has set no timer. It is longer than any login.
const NEVER: Duration = Duration::from_hours(24);

/// How long the refusal of a throttled login waits for the store, which only its record needs.
const THROTTLED_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// A client whose connection is closed after it has waited this long for its session has given up. Before that, it may be one that
/// sends its stanzas right behind the bind and waits for nothing.
const ABANDONED_AFTER: Duration = Duration::from_secs(1);

/// Serves one accepted connection of a client to its end. Behind a load balancer, `source` is not the peer of the socket.
pub async fn serve(node: Arc<NodeContext>, tcp: TcpStream, source: SocketAddr, listener: Listener) {
    let peer = source.ip();
    debug!(%peer, listener = listener.name(), "connection accepted");
    serve_after(Box::pin(Connection::open(node, tcp, source, listener)), peer).await;
}

/// Serves the stream of a BOSH session to its end.
pub(super) async fn serve_bosh(node: Arc<NodeContext>, pipe: Pipe, client: Client) {
    let peer = client.address;
    debug!(%peer, "bosh session created");
    let start = Start { peer, port: None, began: Instant::now(), opened: node.now(), by_address: None };
    let transport = Transport::Bosh { is_encrypted: client.secured };
    serve_after(
        Box::pin(Connection::open_stream(node, Socket::Bosh(pipe), transport, start, Vec::new())),
        peer,
    )
    .await;
}

/// The result of a login: `None` if the stream has ended during it.
type Opened = io::Result<Option<LoggedIn>>;

/// A connection that has a session.
enum LoggedIn {
    /// It has started the session's actor.
    Started(Box<Established>),
    /// It is served beside an existing actor, and is open until this future completes.
    Attached(LocalBoxFuture<'static, ()>),
}

/// Awaits the login, and then serves the session. The future of a login is large, so it is boxed and freed first.
async fn serve_after(login: Pin<Box<impl Future<Output = Opened>>>, peer: IpAddr) {
    match login.await {
        Ok(Some(LoggedIn::Started(established))) => established.run().await,
        Ok(Some(LoggedIn::Attached(forwarding))) => forwarding.await,
        Ok(None) => {}
        Err(error) => debug!(%peer, %error, "connection lost"),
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
    tap: Arc<Tap>,
    socket: Socket,
    peer: IpAddr,
    /// The port of `peer`, if it is known.
    port: Option<u16>,
    /// The user whose login is in progress.
    claimant: LoginUser,
    /// The account that has authenticated.
    account: Option<BareJid>,
    /// The mechanism of its last login.
    mechanism: Option<Mechanism>,
    /// Whether the cause of a refusal is recorded, so that the stream error that follows needs no record.
    is_refusal_recorded: bool,
    token: ConnectionToken,
    /// The rights of the login.
    rights: Rights,
    /// The invitation that the client has presented for a registration.
    preauth: Option<Box<modules::invitations::Preauth>>,
    began: Instant,
    outbox: Rc<Outbox>,
    attachment: Attachment,
    /// Set instead of `session` if a resumption has attached the connection to an existing actor.
    destination: Option<Destination>,
    /// Set once a resource is bound.
    session: Option<Arc<SessionHandle>>,
    /// Whether the stream ended with its end tag or with an error. Otherwise it is unfinished (XEP-0198 §7).
    has_ended_cleanly: bool,
    /// Elements that the client sent right after its bind.
    early: VecDeque<Element>,
    /// The size of the read that contained them.
    early_bytes: usize,
    /// Bytes that were read while the node was suspended. The state machine has not processed them yet.
    kept: Vec<u8>,
    /// Counts the connection for the client's address, if the address of the socket is that of a proxy.
    by_address: Option<ByAddress>,
}

impl Connection {
    fn new(
        node: Arc<NodeContext>,
        mut machine: StreamMachine,
        socket: Socket,
        attachment: Attachment,
        Start { peer, port, began, by_address, .. }: Start,
    ) -> Self {
        let tap = Tap::new(&node, peer, machine.framing());
        machine.set_observer(tap.clone());
        if let Socket::Bosh(pipe) = &socket {
            pipe.set_tap(&tap);
        }

        Connection {
            node,
            machine,
            tap,
            socket,
            peer,
            port,
            claimant: LoginUser::default(),
            mechanism: None,
            account: None,
            is_refusal_recorded: false,
            token: ConnectionToken::default(),
            rights: Rights::default(),
            preauth: None,
            began,
            outbox: Rc::clone(attachment.outbox()),
            attachment,
            destination: None,
            session: None,
            has_ended_cleanly: false,
            early: VecDeque::new(),
            early_bytes: 0,
            kept: Vec::new(),
            by_address,
        }
    }

    /// Serves a socket until a resource is bound.
    async fn open(node: Arc<NodeContext>, tcp: TcpStream, source: SocketAddr, listener: Listener) -> Opened {
        let mut began = Instant::now();
        let mut opened = node.now();
        let config = Arc::clone(&node.config());
        let limits = &config.limits;
        prepare(&tcp, Duration::from_secs(limits.tcp_keepalive_s))?;

        let time_limit = Duration::from_secs(limits.login_timeout_s);
        let mut port = Some(source.port());
        let (mut socket, tls) = match listener {
            Listener::C2s
            | Listener::Web
            | Listener::Api
            | Listener::Component
            | Listener::Server
            | Listener::Acme
            | Listener::Proxy65 => (Socket::Plain(tcp), None),
            Listener::C2sTls
            | Listener::WebTls
            | Listener::ApiTls
            | Listener::ComponentTls
            | Listener::ServerTls => {
                let accepted = login::accept_tls(&node, tcp, listener, None, time_limit);
                let accepted = BurstThrottle::here(&node.metrics.turns).each(accepted).await;
                let (stream, info) =
                    accepted.inspect_err(|error| tls::record_failure(&node, source.ip(), None, error))?;
                (Socket::Tls(stream), Some(info))
            }
        };

        let mut peer = source.ip();
        let mut first = Vec::new();
        let mut by_address = None;
        let transport = match (listener, tls) {
            (Listener::Web | Listener::WebTls | Listener::Api | Listener::ApiTls, tls) => {
                let accepted = Accepted {
                    peer,
                    proxied: matches!(listener, Listener::Web | Listener::Api) && config.web.trusts(peer),
                    is_api: matches!(listener, Listener::Api | Listener::ApiTls),
                    is_tls: tls.is_some(),
                    is_http2: socket.is_http2(),
                    elapsed: began.elapsed(),
                };
                // Boxed, so that it uses no memory afterwards.
                let Some(websocket) = Box::pin(web::serve(&node, socket, accepted)).await? else {
                    return Ok(None);
                };
                let WebSocket { upgraded, .. } = websocket;
                socket = websocket.socket;
                first = websocket.early;
                by_address = upgraded.by_address;
                if !upgraded.is_first {
                    // The client of an earlier request may have used up the time for the login.
                    began = Instant::now();
                    opened = node.now();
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

        Connection::open_stream(
            node,
            socket,
            transport,
            Start { peer, port, began, opened, by_address },
            first,
        )
        .await
    }

    /// As [`open`](Self::open), on a socket that is ready for the stream. `first` has the bytes that are already read.
    async fn open_stream(
        node: Arc<NodeContext>,
        socket: Socket,
        transport: Transport,
        start: Start,
        first: Vec<u8>,
    ) -> Opened {
        let seed = node.random::<32>().ok_or_else(|| io::Error::other("no randomness"))?;
        let machine = StreamMachine::new(node.stream_config(), transport, seed, start.opened)
            .with_registration_offers(node.config().registration_offers());
        let pressure = Arc::new(Pressure::new(node.bounds.mailbox_bytes.clone()));
        let outbox = Rc::new(Outbox::new(
            node.bounds.outbox_bytes.clone(),
            pressure,
            machine.framing(),
            node.metrics.presence_waiting(),
        ));

        let mut connection = Connection::new(node, machine, socket, Attachment::new(&outbox), start);
        connection.tap.note("connection opened");
        let turns = BurstThrottle::here(&connection.node.metrics.turns);
        let result = turns.each(connection.log_in(&first)).await;

        if let Some(destination) = connection.destination.take() {
            // Even after a failed write, so that the session processes the stanzas right behind the resumption.
            return Ok(Some(LoggedIn::Attached(destination.forward(connection))));
        }
        match connection.session.take() {
            Some(session) if result.is_ok() && connection.machine.is_established() => {
                if let Socket::Bosh(pipe) = &connection.socket {
                    pipe.set_bound();
                }
                // The ban may have begun during the login.
                if bans::is_banned(&connection.node, connection.peer) {
                    Box::pin(session.end(bans::end_reason())).await;
                }
                Ok(Some(LoggedIn::Started(Established::new(connection, session))))
            }
            Some(session) => {
                // Elements right after the bind are processed, even if the same read contained the end of the stream.
                Box::pin(connection.pass_early(&session)).await;
                if connection.has_ended_cleanly || !session.detach().await {
                    session.end(EndReason::ClientGone).await;
                }
                result.map(|()| None)
            }
            None => {
                result?;
                close(&mut connection.socket).await.map(|()| None)
            }
        }
    }

    /// Lets the session process the early elements of a stream that has ended, as fast as the account may go on.
    async fn pass_early(&mut self, session: &SessionHandle) {
        let node = &self.node;
        let rate = node.state::<AccountRates>().register(session.jid.to_bare(), Instant::now().into());
        loop {
            let portion = Portion::take(node, &rate, &mut self.early, std::mem::take(&mut self.early_bytes));
            if let Some(until) = portion.pause_until {
                node.metrics.turns.count_account_pause();
                tokio::select! {
                    () = sleep_until(until) => {}
                    () = self.outbox.ended() => {}
                }
            }
            if !advance(node, session, portion.work).await || self.early.is_empty() {
                return;
            }
        }
    }

    /// Charges an account for its login, and pauses if it is heavy. This follows the authentication, or strangers could slow down
    /// any account.
    async fn pace_login(&self, user: BareJid) {
        let node = &self.node;
        let now = tokio::time::Instant::now();
        let rate = node.state::<AccountRates>().register(user, now);
        rate.suspend_borrowing();
        rate.charge_work(LOGIN_WORK, node.state(), now);
        if let Pace::Heavy { pause_until: Some(until) } = rate.begin_work(node.state(), now) {
            node.metrics.turns.count_account_pause();
            let mut stopping = node.stopping.subscribe();
            tokio::select! {
                () = sleep_until(until.min(now + self.time_left() / 2)) => {}
                _ = stopping.wait_for(|stopping| *stopping) => {}
            }
        }
    }

    /// Runs the state machine until a resource is bound or the stream has ended. `first` has the bytes that are already read.
    async fn log_in(&mut self, first: &[u8]) -> io::Result<()> {
        let mut stopping = self.node.stopping.subscribe();
        let mut last_read = first.len();
        if !first.is_empty() {
            let mut actions = Vec::new();
            self.machine.handle(Input::Bytes(first), self.node.now(), &mut actions);
            self.perform(actions.into()).await?;
        }

        while !self.machine.is_established() && !self.machine.is_ended() {
            let mut actions = Vec::new();
            let now = self.node.now();
            let time_limit = self.machine.deadline().map_or(NEVER, |deadline| deadline.since(now));
            tokio::select! {
                read = read(&self.node, &mut self.socket, &mut self.machine, &mut self.kept, &mut actions) => {
                    last_read = read?;
                    if last_read == 0 {
                        self.machine.handle(Input::PeerClosed, self.node.now(), &mut actions);
                    }
                }
                () = sleep(time_limit) => self.machine.handle(Input::Timer, self.node.now(), &mut actions),
                () = self.node.lease.lost() => {
                    // At once, so that the client tries another node.
                    let text = "this node has lost contact with its cluster: try another node";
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

        if !self.early.is_empty() {
            self.early_bytes = last_read;
        }
        Ok(())
    }

    /// Records for `althing why` that the connection has got the session `jid`.
    fn record_login(&self, reason: Reason, jid: &FullJid) {
        let transport = match self.machine.framing() {
            Framing::Tcp => "TCP",
            Framing::WebSocket => "WebSocket",
            Framing::Bosh => "BOSH",
        };
        let detail = [self.mechanism.map_or("SASL", Mechanism::name), " over ", transport].concat();
        Device { jid, address: Some(self.peer) }.record(&self.node, reason, Some(&detail));
    }

    /// Performs the actions of the state machine during the login.
    async fn perform(&mut self, mut actions: VecDeque<Action>) -> io::Result<()> {
        while let Some(action) = actions.pop_front() {
            // A closed connection makes the client retry, whereas a failed login makes it give up.
            if predates_restore(&self.node, self.began) {
                return Err(io::Error::other("a restore has interrupted the login"));
            }

            let mut more = Vec::new();
            match action {
                Action::Send(bytes) => {
                    self.tap.record_output(&bytes);
                    let time_limit = Duration::from_secs(self.node.config().limits.login_timeout_s);
                    timeout(time_limit, async {
                        self.socket.write_all(&bytes).await?;
                        self.socket.flush().await
                    })
                    .await??;
                }
                Action::StartTls => {
                    self.start_tls(&mut more).await?;
                }

                Action::FetchCredentials { user } => {
                    let (mut reply, grant) = auth::fetch_credentials(&self.node, &user).await;
                    let device_keys = auth::fetch_device_passwords(&self.node, &user, &mut reply).await;
                    self.machine.accept_device_passwords(device_keys);
                    let is_known = matches!(reply, CredentialsReply::Found { .. });
                    self.claimant = LoginUser::new(user, is_known);
                    self.token = ConnectionToken::new(grant.and_then(|grant| grant.stamp), grant);
                    self.machine.handle(Input::Credentials(reply), self.node.now(), &mut more);
                }
                Action::CheckPassword { user, password } => {
                    let input = Box::pin(self.check_password(&user, password)).await;
                    self.machine.handle(input, self.node.now(), &mut more);
                }
                Action::ProofChecked { user, is_wrong } => {
                    let attempt = Attempt::new(&self.node, &user, self.peer, self.time_left());
                    let is_released = Box::pin(attempt.release(is_wrong)).await;
                    if let Some(device) = self.machine.proven_device() {
                        self.token.use_device_password(device);
                    }
                    let input = match is_released {
                        true if self.machine.is_proof_accepted() => {
                            self.unless_suspended(Input::ProofReleased).await
                        }
                        true => Input::ProofReleased,
                        false => Input::Throttled,
                    };
                    self.machine.handle(input, self.node.now(), &mut more);
                }
                Action::AdmitAnonymous { user } => {
                    // The header may have named an account, which has not logged in.
                    self.claimant = LoginUser::Nobody;
                    self.token = ConnectionToken::default();
                    let verdict = anonymous::admit(&self.node, &user, self.peer).await;
                    self.machine.handle(Input::PasswordChecked(verdict), self.node.now(), &mut more);
                }
                // These futures are boxed, so that they use no memory after the login.
                Action::CheckToken(attempt) => {
                    let (claimant, verdict) = Box::pin(self.token.check(&self.node, *attempt)).await;
                    self.claimant = claimant;
                    let input = match verdict {
                        Ok(_) => self.unless_suspended(Input::TokenChecked(verdict)).await,
                        Err(_) => Input::TokenChecked(verdict),
                    };
                    self.machine.handle(input, self.node.now(), &mut more);
                }
                Action::IssueToken { user, agent, mechanism } => {
                    let token = Box::pin(self.token.issue(&self.node, &user, &agent, mechanism)).await;
                    self.machine.handle(Input::TokenIssued(token), self.node.now(), &mut more);
                }

                Action::BindInline { user, resource, features } => {
                    let connection = self.describe();
                    let bound = self
                        .watch_client(sasl2::bind(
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
                        self.record_login(Reason::LoggedIn, &session.jid);
                        self.session = Some(session);
                        binding
                    });
                    self.is_refusal_recorded |= result.is_err();
                    self.machine.handle(Input::BoundInline(result), self.node.now(), &mut more);
                }
                Action::Bind { user, resource, .. } => {
                    let connection = Some(self.describe());
                    let features = SessionFeatures::default();
                    let bound = self
                        .watch_client(bind(&self.node, &user, &resource, &self.outbox, connection, features))
                        .await;
                    let result = bound.map(|(session, _)| {
                        self.node.metrics.session_set_up(self.began.elapsed().as_secs_f64());
                        let jid = session.jid.clone();
                        self.record_login(Reason::LoggedIn, &jid);
                        self.session = Some(session);
                        jid
                    });
                    self.machine.handle(Input::Bound(result), self.node.now(), &mut more);
                }

                Action::LoginEnded { mechanism, failure } => {
                    if failure.is_none() {
                        self.tap.set_authenticated();
                        self.mechanism = mechanism;
                    }
                    let who = std::mem::take(&mut self.claimant);
                    login::ended(&self.node, self.peer, &who, mechanism, failure);
                    if let Some(condition) = failure {
                        refusals::login_failed(
                            &self.node,
                            self.peer,
                            &self.machine,
                            &who,
                            mechanism,
                            condition,
                        );
                        self.is_refusal_recorded |= condition == SaslCondition::TemporaryAuthFailure;
                    }
                    if let (LoginUser::Account(user), None) = (who, failure) {
                        self.account = Some(user.clone());
                        Box::pin(self.pace_login(user)).await;
                    }
                }
                Action::StreamFailed(condition) => {
                    self.has_ended_cleanly = true;
                    login::failed(&self.node, self.peer, condition);
                    self.record_stream_error();
                }
                Action::Resume { user, previd, handled } => {
                    let result = Box::pin(self.resume(&user, (previd.as_str(), handled))).await;
                    if let (Err(error), Some(jid)) = (&result, handover::session_of(previd.as_str(), &user)) {
                        refusals::resumption_failed(
                            &self.node,
                            Device { jid: &jid, address: Some(self.peer) },
                            error,
                        );
                    }
                    if let Ok(resumption) = &result {
                        self.record_login(Reason::Resumed, &resumption.jid);
                    }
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
                Action::StreamClosed => self.has_ended_cleanly = true,
                // The caller checks the state of the machine.
                Action::Close => {}
            }

            if let LoginUser::Account(user) = &self.claimant {
                self.tap.set_claimant(user);
            }
            actions.extend(more);
        }
        Ok(())
    }

    /// Records the error with which the state machine has ended the stream.
    fn record_stream_error(&self) {
        if let Some(session) = &self.session {
            refusals::stream_failed(&self.node, self.peer, &self.machine, &session.jid);
        } else if !self.is_refusal_recorded {
            let account = self.account.as_ref().or(self.claimant.account());
            refusals::opening_failed(&self.node, self.peer, &self.machine, account);
        }
    }

    /// Resumes a stream (XEP-0198 §5): attaches the connection to its session, or else moves the session here.
    async fn resume(&mut self, user: &BareJid, claim: (&str, Count)) -> Result<Resumption, ResumeError> {
        let checked = self.token.resumption_checked.take();
        let attached = self.watch_client(self.attach(user, claim, checked)).await;
        if let Some((destination, resumption)) = attached {
            self.destination = Some(destination);
            self.kept = self.machine.take_unread();
            return Ok(resumption);
        }
        let moving = resume::resume(&self.node, user, claim, &self.outbox, Some(self.describe()));
        let (session, handled) = self.watch_client(moving).await?;
        let jid = session.jid.clone();
        self.session = Some(session);
        Ok(Resumption { jid, handled })
    }

    /// Runs a bind or a resumption, and lets it know if the client gives up. It cannot be cancelled, because it may have changed
    /// the route. The check needs no timer, since the future is polled when it gets its permit.
    fn watch_client<F: Future>(&self, starting: F) -> impl Future<Output = F::Output> {
        let mut starting = Box::pin(starting);
        let since = Instant::now();
        poll_fn(move |cx| {
            if since.elapsed() >= ABANDONED_AFTER && self.socket.is_closed_by_peer() {
                self.outbox.pressure().set_abandoned();
            }
            starting.as_mut().poll(cx)
        })
    }

    /// Checks a password, as far as the limits for wrong passwords permit. Returns the answer for the state machine.
    async fn check_password(&mut self, user: &BareJid, password: Secret) -> Input<'static> {
        let attempt = Attempt::new(&self.node, user, self.peer, self.time_left());
        if !attempt.admit().await {
            // A locked-out user's record needs the account, but must not contain an unknown name.
            let lookup = self.node.storage.ask(GetAccount { user: user.clone() });
            let account = timeout(THROTTLED_LOOKUP_TIMEOUT, lookup).await;
            self.claimant = LoginUser::new(user.clone(), matches!(account, Ok(Ok(Some(_)))));
            return Input::Throttled;
        }
        let check = auth::check_login(&self.node, user, password).await;
        self.claimant = LoginUser::new(user.clone(), check.is_known);
        self.token = ConnectionToken::new(check.stamp, check.grant);
        if check.verdict == PasswordVerdict::Right {
            self.rights = check.rights;
        }
        let is_released = attempt.release(check.verdict == PasswordVerdict::Wrong).await;
        match check.verdict {
            _ if !is_released => Input::Throttled,
            PasswordVerdict::Right => self.unless_suspended(Input::PasswordChecked(check.verdict)).await,
            verdict => Input::PasswordChecked(verdict),
        }
    }

    /// Replaces the input that completes a login with a stream error, if single sign-on has suspended the account.
    async fn unless_suspended(&mut self, success: Input<'static>) -> Input<'static> {
        let LoginUser::Account(user) = &self.claimant else { return success };
        let Some(error) = auth::sign_on::login_refusal(&self.node, user).await else { return success };
        tracing::info!(jid = %user, peer = %self.peer, reason = "suspended by single sign-on", "login deferred");

        let event = |reason| refusals::login_event(reason, Some(user), self.peer);
        self.node.record(match error.condition {
            StreamCondition::InternalServerError => {
                event(Reason::LoginUnavailable).detail("the database did not respond")
            }
            _ => event(Reason::LoginSuspended),
        });
        self.is_refusal_recorded = true;
        Input::Fail(error)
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
            grant: self.token.grant,
            rights: self.rights,
        }
    }

    /// RFC 6120 §5.4.3: starts TLS on a socket that was plain until now.
    async fn start_tls(&mut self, more: &mut Vec<Action>) -> io::Result<()> {
        let Socket::Plain(mut tcp) = std::mem::replace(&mut self.socket, Socket::Handshaking) else {
            return Err(io::Error::other("TLS on TLS"));
        };
        let time_limit = self.machine.deadline().map_or(NEVER, |deadline| deadline.since(self.node.now()));
        timeout(time_limit, skip_whitespace(&mut tcp)).await??;
        let domain = self.machine.domain().map(|domain| &**domain);
        let accepted = login::accept_tls(&self.node, tcp, Listener::C2s, domain, time_limit).await;
        let (stream, info) =
            accepted.inspect_err(|error| tls::record_failure(&self.node, self.peer, domain, error))?;
        self.socket = Socket::Tls(stream);
        self.machine.handle(Input::TlsEstablished(info), self.node.now(), more);
        Ok(())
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
                machine.handle(Input::Bytes(bytes), althing_base::runtime::clock::now(), actions);
            } else {
                kept.extend_from_slice(bytes);
            }
        })
        .await?;
    }

    if !kept.is_empty() {
        if node.lease.serving().await {
            node.apply_current_limits(machine);
            machine.handle(Input::Bytes(kept), althing_base::runtime::clock::now(), actions);
        }
        *kept = Vec::new();
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use althing_cluster::lease::{Lease, LeaseTimes, boot_time};

    use super::*;

    /// This future is in memory for each connection, however idle.
    #[test]
    fn the_future_of_a_connection_is_small() {
        fn size<A, B, C, D, F>(_: impl Fn(A, B, C, D) -> F) -> usize {
            size_of::<F>()
        }
        assert!(size(serve) <= 1_024, "{} bytes: box the step that has grown", size(serve));
    }

    /// Without a lease, the node keeps what a client has sent, and does not process it.
    #[actix_rt::test]
    async fn a_suspended_node_keeps_what_it_has_read() {
        const LONG: Duration = Duration::from_mins(10);
        let mut node = crate::testing::context();
        let lease = Lease::new(LeaseTimes { suspend: LONG, close: LONG * 2, down: LONG * 3 });
        lease.begin_anew();
        node.lease = lease.clone();
        let mut machine = StreamMachine::new(node.stream_config(), Transport::Plain, [7; 32], node.now());
        let (mut near, mut far) = duplex(1_000);
        let header = b"<stream:stream xmlns='jabber:client' to='localhost' version='1.0' \
            xmlns:stream='http://etherx.jabber.org/streams'>";
        far.write_all(&header[..40]).await.unwrap();
        let mut kept = Vec::new();
        let mut actions = Vec::new();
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
