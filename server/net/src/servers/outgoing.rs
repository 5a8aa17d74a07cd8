//! Opens a stream to another server: tries its targets until one of them has authenticated the stream, or verified a key.
//!
//! `writer.rs` serves the stream from then on.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{FuturesUnordered, unfold};
use parking_lot::Mutex;
use ring::hmac;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_rustls::client::TlsStream;

use althing_engine::core::context::NodeContext;
use althing_engine::routing::servers::link::{ConnectFailure, Connecting, FailureKind};
use althing_proto::stream::server::confirmations::Method;
use althing_proto::stream::server::outgoing::{
    Agreement, Ending, OutgoingAction, OutgoingInput, OutgoingMachine, Purpose,
};
use althing_proto::stream::server::{Authentication, Pair};

use super::dial::{Dialed, Targets};
use super::refused_certificates::{Occasion, RefusedCertificates};
use super::trust::{self, PeerChain};
use super::writer;
use crate::socket;

/// Size of the read buffer in bytes. The other server sends only small elements on this stream.
pub(super) const READ_BYTES: usize = 4096;

/// Timeout for sending the end of a stream that carried no stanzas.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A target has this fraction of `federation.connect_timeout_s` for itself. Then the next one is tried beside it.
const TARGET_SHARE: u32 = 4;

/// Opens an authenticated stream for `pair`, within `federation.connect_timeout_s`.
pub fn connect(node: Arc<NodeContext>, pair: Pair) -> Connecting {
    Box::pin(async move {
        let (opened, agreement) = Opening::new(&node, &pair).authenticate().await?;
        Ok(writer::start(node, pair, opened, agreement))
    })
}

/// The authoritative server's response about a dialback key.
pub(super) struct KeyVerdict {
    /// Whether it has made the key.
    pub(super) is_valid: bool,
    /// Whether it has presented a valid certificate. Otherwise the configuration has excused it.
    pub(super) is_certified: bool,
}

/// Asks the authoritative server of `pair.remote()`, on a connection of its own, whether it has made `key` for the stream
/// `stream_id` (XEP-0220 §2.1.2).
///
/// # Errors
/// That server gave no answer within `federation.connect_timeout_s`, or its certificate is refused.
pub(super) async fn verify_key(
    node: &Arc<NodeContext>,
    pair: &Pair,
    stream_id: &str,
    key: &str,
) -> Result<KeyVerdict, ConnectFailure> {
    let purpose = Purpose::Verify { stream_id: stream_id.to_owned(), key: key.to_owned() };
    let (opened, outcome) = Box::pin(Opening::new(node, pair).run(&purpose)).await?;
    let verdict = KeyVerdict {
        is_valid: matches!(outcome, Outcome::Verified(true)),
        is_certified: opened.is_certified,
    };
    opened.close().await;
    Ok(verdict)
}

/// The secret for dialback keys, which is the same on all nodes. `None` until the node has read it from the store.
pub fn dialback_secret(node: &NodeContext) -> Option<[u8; 32]> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, node.stream_secret.get()?);
    hmac::sign(&key, b"althing dialback").as_ref().try_into().ok()
}

/// A step of an attempt to open a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeStep {
    /// `DNS`, `connection`, `TLS`, `certificate`, `authentication` or `stream`.
    pub name: &'static str,
    /// The finding, or the reason of the failure.
    pub result: Result<String, String>,
}

/// Opens a stream for `pair` as [`connect`] does, closes it, and returns the steps. The last step is `stream`, and has the result.
/// Earlier steps can fail although the stream is opened, for example for the first of two targets.
pub async fn probe(node: &Arc<NodeContext>, pair: &Pair) -> Vec<ProbeStep> {
    let opening = Opening::new(node, pair);
    let result = match opening.authenticate().await {
        Ok((opened, agreement)) => {
            opened.close().await;
            let method = match agreement.confirmation {
                Method::Acknowledgements => "stream management (XEP-0198)",
                Method::Pings => "pings",
            };
            Ok(format!("stanzas of up to {} bytes, confirmed by {method}", agreement.max_stanza_bytes))
        }
        Err(failure) => Err(failure.text),
    };
    opening.note("stream", result);
    opening.steps.into_inner()
}

/// An encrypted connection whose negotiation is complete.
pub(super) struct Opened {
    pub(super) socket: Box<TlsStream<TcpStream>>,
    pub(super) address: SocketAddr,
    /// Whether the other server's certificate is valid.
    pub(super) is_certified: bool,
    pub(super) machine: OutgoingMachine,
    /// Actions of the machine that are not performed yet.
    pub(super) actions: VecDeque<OutgoingAction>,
}

impl Opened {
    async fn close(mut self) {
        let mut actions = Vec::from(self.actions);
        self.machine.handle(OutgoingInput::End(None), &mut actions);
        let close = async {
            for action in actions {
                if let OutgoingAction::Send(bytes) = action {
                    self.socket.write_all(&bytes).await?;
                }
            }
            self.socket.shutdown().await
        };
        // The result of the stream is known, and the other server may be gone already.
        let _ = timeout(CLOSE_TIMEOUT, close).await;
        tokio::spawn(async move { socket::linger(&mut self.socket).await });
    }
}

/// The result of a part of the negotiation.
enum Outcome {
    StartTls,
    Established(Agreement),
    Verified(bool),
}

/// The attempts to open one stream.
struct Opening<'a> {
    node: &'a Arc<NodeContext>,
    pair: &'a Pair,
    steps: Mutex<Vec<ProbeStep>>,
    /// The pending step of the attempt that has last made progress.
    awaited: Mutex<String>,
    /// The address and the defect of the last certificate that was refused.
    refused_certificate: Mutex<Option<String>>,
}

impl<'a> Opening<'a> {
    fn new(node: &'a Arc<NodeContext>, pair: &'a Pair) -> Self {
        Opening {
            node,
            pair,
            steps: Mutex::default(),
            awaited: Mutex::new("the DNS response".to_owned()),
            refused_certificate: Mutex::default(),
        }
    }

    fn note(&self, name: &'static str, result: Result<String, String>) {
        self.steps.lock().push(ProbeStep { name, result });
    }

    /// Notes a step that has failed.
    fn fail(&self, name: &'static str, kind: FailureKind, text: String) -> ConnectFailure {
        self.note(name, Err(text.clone()));
        ConnectFailure { kind, text }
    }

    async fn authenticate(&self) -> Result<(Opened, Agreement), ConnectFailure> {
        let purpose = Purpose::Send { secret: dialback_secret(self.node), use_external: true };
        match Box::pin(self.run(&purpose)).await? {
            (opened, Outcome::Established(agreement)) => {
                let method = match agreement.authentication {
                    Authentication::Certificate => "by its certificate (SASL EXTERNAL)",
                    Authentication::Dialback => "by dialback",
                };
                self.note("authentication", Ok(format!("{} is accepted {method}", self.pair.local())));
                Ok((opened, agreement))
            }
            _ => Err(ConnectFailure {
                kind: FailureKind::Refused,
                text: "the stream is not authenticated".into(),
            }),
        }
    }

    /// Negotiates within `federation.connect_timeout_s`.
    async fn run(&self, purpose: &Purpose) -> Result<(Opened, Outcome), ConnectFailure> {
        // The outbox can have messages from before the domain was excluded.
        if self.node.config().is_excluded_from_federation(self.pair.local().as_str()) {
            let text = format!("{} does not communicate with remote servers", self.pair.local());
            return Err(ConnectFailure { kind: FailureKind::Forbidden, text });
        }
        let seconds = self.node.config().federation.connect_timeout_s;
        let limit = Duration::from_secs(seconds);
        let refusals = self.node.state::<RefusedCertificates>();
        let mut failures = Vec::new();
        match timeout(limit, self.try_targets(purpose, limit / TARGET_SHARE, &mut failures)).await {
            Ok(Some(success)) => {
                refusals.resolve(self.pair.remote());
                return Ok(success);
            }
            Ok(None) => {}
            Err(_) => {
                let text = format!("timeout after {seconds} s while waiting for {}", self.awaited.lock());
                failures.push(ConnectFailure { kind: FailureKind::Timeout, text });
            }
        }

        if let Some(reason) = self.refused_certificate.lock().take() {
            let occasion = match purpose {
                Purpose::Send { .. } => Occasion::Sending,
                Purpose::Verify { .. } => Occasion::Dialback,
            };
            refusals.record(self.pair, occasion, reason);
        }

        // Only a refused certificate is this server's own decision. Otherwise the target that got furthest explains the most.
        let rank = |failure: &ConnectFailure| match failure.kind {
            FailureKind::Certificate => 0,
            FailureKind::Refused => 1,
            FailureKind::Tls => 2,
            FailureKind::Timeout => 3,
            FailureKind::Unreachable => 4,
            FailureKind::NoService | FailureKind::Forbidden => 5,
        };
        Err(failures.into_iter().min_by_key(rank).unwrap_or_else(|| ConnectFailure {
            kind: FailureKind::NoService,
            text: format!("{} has no address for servers", self.pair.remote()),
        }))
    }

    /// Tries all targets, whatever the failure of the earlier ones (RFC 6120 §3.2.1, XEP-0368 §3).
    async fn try_targets(
        &self,
        purpose: &Purpose,
        head_start: Duration,
        failures: &mut Vec<ConnectFailure>,
    ) -> Option<(Opened, Outcome)> {
        let targets = match Targets::find(self.node, self.pair.remote()).await {
            Ok(targets) => targets,
            Err(failure) => {
                failures.push(self.fail("DNS", failure.kind, failure.text));
                return None;
            }
        };
        self.note("DNS", Ok(format!("{} has targets", self.pair.remote())));
        *self.awaited.lock() = "a TCP connection".to_owned();

        // As a stream, a connection in progress survives the other branch of the `select!`.
        let mut connections = pin!(unfold(targets, |mut targets| async move {
            let next = targets.connect_next().await?;
            Some((next, targets))
        }));
        let mut attempts = FuturesUnordered::new();
        let mut next_at = Some(Instant::now());

        loop {
            let next = async {
                sleep_until(next_at?).await;
                Some(connections.next().await)
            };
            tokio::select! {
                Some(result) = attempts.next() => match result {
                    Ok(success) => return Some(success),
                    Err(failure) => {
                        failures.push(failure);
                        next_at = next_at.map(|_| Instant::now());
                    }
                },
                Some(next) = next => match next {
                    Some(Ok(dialed)) => {
                        attempts.push(self.try_target(dialed, purpose));
                        next_at = Some(Instant::now() + head_start);
                    }
                    Some(Err(failure)) => failures.push(self.fail("connection", failure.kind, failure.text)),
                    None => next_at = None,
                },
                else => return None,
            }
        }
    }

    async fn try_target(
        &self,
        dialed: Dialed,
        purpose: &Purpose,
    ) -> Result<(Opened, Outcome), ConnectFailure> {
        let Dialed { tcp, address, is_direct_tls } = dialed;
        let method = if is_direct_tls { "direct TLS" } else { "STARTTLS" };
        self.note("connection", Ok(format!("{address}, for {method}")));
        let mut attempt = Attempt::new(self, address, purpose.clone());
        let result = attempt.negotiate(tcp, is_direct_tls).await;
        // Some servers end the stream after they have refused SASL, although they accept dialback.
        let (socket, outcome) = match (result, purpose) {
            (Err(failure), Purpose::Send { secret, .. }) if attempt.has_ended_after_sasl => {
                let tcp = TcpStream::connect(address).await.map_err(|_| failure.clone())?;
                attempt = Attempt::new(self, address, Purpose::Send { secret: *secret, use_external: false });
                attempt.negotiate(tcp, is_direct_tls).await.map_err(|_| failure)?
            }
            (result, _) => result?,
        };
        let Attempt { is_certified, machine, actions, .. } = attempt;
        Ok((Opened { socket, address, is_certified, machine, actions }, outcome))
    }
}

/// The negotiation on one connection.
struct Attempt<'a> {
    opening: &'a Opening<'a>,
    address: SocketAddr,
    machine: OutgoingMachine,
    actions: VecDeque<OutgoingAction>,
    is_verification: bool,
    is_certified: bool,
    /// The reason for which the other server has refused SASL EXTERNAL.
    sasl_refusal: Option<String>,
    /// Whether the other server has ended the stream after this refusal, without an answer to dialback.
    has_ended_after_sasl: bool,
}

impl<'a> Attempt<'a> {
    fn new(opening: &'a Opening<'a>, address: SocketAddr, purpose: Purpose) -> Self {
        Attempt {
            opening,
            address,
            is_verification: matches!(purpose, Purpose::Verify { .. }),
            is_certified: false,
            machine: OutgoingMachine::new(opening.pair.clone(), purpose),
            actions: VecDeque::new(),
            sasl_refusal: None,
            has_ended_after_sasl: false,
        }
    }

    async fn negotiate(
        &mut self,
        mut tcp: TcpStream,
        is_direct_tls: bool,
    ) -> Result<(Box<TlsStream<TcpStream>>, Outcome), ConnectFailure> {
        let opening = self.opening;
        let address = self.address;
        let node = opening.node;
        let keepalive = Duration::from_secs(node.config().limits.tcp_keepalive_s);
        socket::prepare(&tcp, keepalive).map_err(|error| self.explain_io(&error))?;
        if !is_direct_tls {
            self.handle(OutgoingInput::Connected);
            // Without TLS, the only outcome is `StartTls`.
            self.exchange(&mut tcp).await?;
        }
        self.note_awaited();
        let handshake = Box::pin(trust::connect(node, tcp, opening.pair, is_direct_tls)).await;
        let (socket, chain) = handshake.map_err(|error| {
            opening.fail("TLS", FailureKind::Tls, format!("{address}: the TLS handshake failed: {error}"))
        })?;
        let mut socket = Box::new(socket);
        let version = socket.get_ref().1.protocol_version().and_then(|version| version.as_str());
        opening.note("TLS", Ok(version.unwrap_or("established").replace('_', ".")));
        self.check_certificate(&chain)?;

        self.handle(OutgoingInput::TlsEstablished);
        let outcome = self.exchange(&mut socket).await?;
        Ok((socket, outcome))
    }

    /// Refuses an invalid certificate, unless the configuration excuses the domain (RFC 6120 §13.7.2).
    fn check_certificate(&mut self, chain: &PeerChain) -> Result<(), ConnectFailure> {
        let opening = self.opening;
        let remote = opening.pair.remote();
        let Err(defect) = chain.verify(opening.node, remote) else {
            self.is_certified = true;
            opening.note("certificate", Ok(format!("valid for {remote}")));
            return Ok(());
        };

        let config = opening.node.config();
        let federation = &config.federation;
        if !federation.requires_certificate(remote.as_str()) {
            let key = if federation.dialback == Some(true) { "dialback" } else { "insecure_domains" };
            opening.note(
                "certificate",
                Ok(format!("not valid ({defect}), but accepted because of federation.{key}")),
            );
            return Ok(());
        }

        let reason = format!("{}: {defect}", self.address);
        let text = format!("{reason}. {}", federation.exception_advice(remote.as_str()));
        *opening.refused_certificate.lock() = Some(reason);
        Err(opening.fail("certificate", FailureKind::Certificate, text))
    }

    fn handle(&mut self, input: OutgoingInput<'_>) {
        let mut actions = Vec::new();
        self.machine.handle(input, &mut actions);
        self.actions.extend(actions);
    }

    fn note_awaited(&self) {
        *self.opening.awaited.lock() = format!("{} from {}", self.machine.awaited(), self.address);
    }

    /// Writes and reads until the machine has an outcome.
    async fn exchange(
        &mut self,
        socket: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ) -> Result<Outcome, ConnectFailure> {
        let mut buffer = vec![0; READ_BYTES];
        loop {
            while let Some(action) = self.actions.pop_front() {
                match action {
                    OutgoingAction::Send(bytes) => {
                        // After a failed write, the next read has the reason: an error of the other server, or the end.
                        if socket.write_all(&bytes).await.is_ok() {
                            let _ = socket.flush().await;
                        }
                    }
                    OutgoingAction::StartTls => return Ok(Outcome::StartTls),
                    OutgoingAction::Established(agreement) => return Ok(Outcome::Established(agreement)),
                    OutgoingAction::Verified(is_valid) => return Ok(Outcome::Verified(is_valid)),
                    OutgoingAction::ExternalRefused(reason) => {
                        let text =
                            format!("this server's certificate was refused ({reason}); trying dialback");
                        self.opening.note("authentication", Err(text));
                        self.sasl_refusal = Some(reason);
                    }
                    OutgoingAction::Close(ending) => return Err(self.explain(&ending)),
                    OutgoingAction::Acknowledged(_) | OutgoingAction::Discarded => {}
                }
            }

            self.note_awaited();
            match socket.read(&mut buffer).await {
                Ok(0) => self.handle(OutgoingInput::PeerClosed),
                Ok(count) => self.handle(OutgoingInput::Bytes(buffer.get(..count).unwrap_or_default())),
                // With TLS 1.3, the refusal of a client's certificate arrives after the handshake.
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    return Err(self.explain_io(&error));
                }
                Err(_) => self.handle(OutgoingInput::PeerClosed),
            }
        }
    }

    fn explain_io(&self, error: &io::Error) -> ConnectFailure {
        let (name, kind) = match error.kind() {
            io::ErrorKind::InvalidData => ("TLS", FailureKind::Tls),
            _ => ("connection", FailureKind::Unreachable),
        };
        self.opening.fail(name, kind, format!("{}: {name} has failed: {error}", self.address))
    }

    fn explain(&mut self, ending: &Ending) -> ConnectFailure {
        let local = self.opening.pair.local();
        let is_dialback_refused = matches!(ending, Ending::DialbackRefused(_));
        self.has_ended_after_sasl = self.sasl_refusal.is_some()
            && matches!(ending, Ending::Closed | Ending::Lost | Ending::PeerError(_));

        let mut text = format!("{}: {ending}", self.address);
        if let Some(reason) = &self.sasl_refusal {
            text += &format!(
                ". It has also refused the certificate of {local} ({reason}): check its names, issuer and usage, or ask that \
                 server's operator to accept dialback"
            );
        }
        if is_dialback_refused && !self.is_verification {
            text +=
                &format!(". Dialback needs DNS records for {local} that point to an open federation port");
        }

        let (name, kind) = match ending {
            Ending::NoTls => ("TLS", FailureKind::Tls),
            _ if is_dialback_refused || self.sasl_refusal.is_some() => {
                ("authentication", FailureKind::Refused)
            }
            Ending::NoSecret => ("authentication", FailureKind::Unreachable),
            Ending::Lost => ("connection", FailureKind::Unreachable),
            _ => ("connection", FailureKind::Refused),
        };
        self.opening.fail(name, kind, text)
    }
}
