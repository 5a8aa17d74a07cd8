//! The state machine of a client stream: processes inputs and bytes, and ends the stream (RFC 6120 §4).

use std::sync::Arc;
use std::time::Duration;

use minidom::Element;

use super::action::{Action, Output};
use super::config::{RegistrationOffer, RegistrationOffers, StreamConfig};
use super::error::{StreamCondition, StreamError};
use super::framing::Framing;
use super::input::{Input, Transport};
use super::observer::{Observer, Part};
use super::sasl2::Sasl2;
use super::state::State;
use super::websocket::WebSocket;
use super::{features, header};
use crate::entropy::Entropy;
use crate::jid::{BareJid, DomainPart, FullJid};
use crate::ns;
use crate::sasl::{Mechanism, TlsInfo};
use crate::stanza::skipped;
use crate::time::Timestamp;
use crate::xml::build::ElementExt as _;
use crate::xml::error::XmlError;
use crate::xml::limits::Limits;
use crate::xml::reader::{StreamHeader, StreamReader, XmlEvent};

/// Maximum number of bytes that are buffered while the machine waits for an answer. More bytes end the stream with
/// `policy-violation`. The connection should therefore pause reading while [`wants_bytes`](StreamMachine::wants_bytes)
/// returns false, and never read more than this at once.
pub const MAX_WAITING_BYTES: usize = 64 * 1024;

/// Time for the peer to close its stream after the server has closed its own. RFC 6120 §4.4 requires the server to
/// wait, but defines no time.
const END_TIMEOUT: Duration = Duration::from_secs(5);

/// A stream with a longer header cannot continue in another machine.
pub(super) const MAX_OPENING_BYTES: usize = 4096;

/// Number of random octets in a stream id. It must be unpredictable (RFC 6120 §4.7.3).
const STREAM_ID_BYTES: usize = 16;

/// The protocol of a client connection, without the socket (RFC 6120 §4 to §7).
///
/// The machine requests work from the connection by [`Action`]s. If it needs an answer, it processes no further bytes
/// until the answer arrives. After [`Action::Close`], it ignores all inputs.
pub struct StreamMachine {
    pub(super) config: Arc<StreamConfig>,
    registration_offers: Option<Arc<RegistrationOffers>>,
    pub(super) state: State,
    pub(super) entropy: Entropy,
    /// The channel binding data of the TLS connection; `None` without TLS.
    pub(super) tls: Option<TlsInfo>,
    /// The domain of the client's header; `None` before the first header.
    pub(super) domain: Option<DomainPart>,
    pub(super) auth_failures: u32,
    /// The mechanism of the current SASL exchange.
    pub(super) mechanism: Option<Mechanism>,
    /// Set during a login by SASL2.
    pub(super) sasl2: Option<Box<Sasl2>>,
    /// The account in the `from` of the client's header, until the login.
    pub(super) from: Option<BareJid>,
    /// The hash functions whose mechanisms this stream does not offer.
    pub(super) withheld: Vec<crate::sasl::Hash>,
    /// The device passwords of the current SCRAM exchange.
    pub(super) device_keys: Vec<(crate::sasl::DeviceId, crate::sasl::Credentials)>,
    /// The one that has matched the last proof.
    pub(super) proven_device: Option<crate::sasl::DeviceId>,
    /// Number of IQs before the login and of failed binds. It is limited, because each costs time.
    pub(super) requests: u32,
    pub(super) reader: StreamReader,
    framing: Framing,
    /// Additional state for a WebSocket.
    pub(super) websocket: Option<Box<WebSocket>>,
    /// Bytes that have arrived while the machine waits for an answer.
    pub(super) waiting: Vec<u8>,
    /// The bytes of the client's last header, until a resource is bound. Incomplete if longer than [`MAX_OPENING_BYTES`].
    pub(super) opening: Vec<u8>,
    /// Whether the server's header was sent on the current stream. A restart begins a new stream.
    pub(super) header_sent: bool,
    /// Whether to skip whitespace before the next header. It belongs to the stream before the restart.
    padding: bool,
    pub(super) login_deadline: Timestamp,
    pub(super) lang: Option<String>,
    observer: Option<Arc<dyn Observer>>,
    /// The error that has ended the stream.
    failure: Option<Box<StreamError>>,
    /// The domain of a header that was refused.
    refused_domain: Option<DomainPart>,
}

impl StreamMachine {
    /// Creates the machine for a new connection. `seed` must be random, and is only used once.
    pub fn new(config: Arc<StreamConfig>, transport: Transport, seed: [u8; 32], now: Timestamp) -> Self {
        let (tls, framing) = match transport {
            Transport::Plain => (None, Framing::Tcp),
            Transport::DirectTls(info) => (Some(info), Framing::Tcp),
            Transport::WebSocket(tls) => (tls, Framing::WebSocket),
            Transport::Bosh { is_encrypted } => (is_encrypted.then(TlsInfo::default), Framing::Bosh),
        };

        StreamMachine {
            state: State::Header { user: None },
            entropy: Entropy::from_seed(seed),
            tls,
            domain: None,
            auth_failures: 0,
            mechanism: None,
            sasl2: None,
            from: None,
            withheld: Vec::new(),
            device_keys: Vec::new(),
            proven_device: None,
            requests: 0,
            reader: reader(framing, config.limits_before),
            framing,
            websocket: (framing == Framing::WebSocket).then(Box::default),
            waiting: Vec::new(),
            opening: Vec::new(),
            header_sent: false,
            padding: false,
            login_deadline: now.after(config.login_timeout),
            lang: None,
            failure: None,
            refused_domain: None,
            observer: None,
            registration_offers: None,
            config,
        }
    }

    /// Makes the machine offer registration on these domains as they say, regardless of its configuration.
    #[must_use]
    pub fn with_registration_offers(mut self, offers: Arc<RegistrationOffers>) -> Self {
        self.registration_offers = Some(offers);
        self
    }

    /// Shows the rest of the client's stream to `observer`.
    pub fn set_observer(&mut self, observer: Arc<dyn Observer>) {
        self.observer = Some(observer);
    }

    pub(super) fn observe(&self, part: Part<'_>) {
        if let Some(observer) = &self.observer {
            observer.observe(part);
        }
    }

    /// Shows an error at the reader's position to the observer.
    pub(super) fn observe_malformed(&self, condition: StreamCondition) {
        self.observe(Part::Malformed { condition, offset: self.reader.offset() });
    }

    /// What the domain of this stream offers.
    pub(super) fn registration_offer(&self) -> RegistrationOffer {
        let known = self.registration_offers.as_ref().zip(self.domain.as_ref());
        let own = known.and_then(|(offers, domain)| offers.get(domain.as_str()).copied());
        own.unwrap_or_else(|| RegistrationOffer::new(self.config.registration, self.config.invitations))
    }

    /// Processes an input at the time `now` and appends the resulting actions to `out`.
    pub fn handle(&mut self, input: Input<'_>, now: Timestamp, out: &mut Vec<Action>) {
        let out = &mut Output::new(out, self.framing());
        match input {
            Input::Bytes(bytes) => self.read(bytes, out),
            Input::TlsEstablished(info) => {
                if let State::TlsHandshake = self.state {
                    self.tls = Some(info);
                    self.restart(None);
                }
            }

            Input::Credentials(reply) => self.credentials(reply, out),
            Input::PasswordChecked(verdict) => self.password_checked(verdict, out),
            Input::ProofReleased => self.release_proof(out),
            Input::Throttled => self.refuse_throttled(out),
            Input::TokenChecked(verdict) => self.token_checked(verdict, out),
            Input::TokenIssued(token) => self.token_issued(token, out),
            Input::BoundInline(result) => self.bound_inline(result, out),
            Input::Bound(result) => self.bound(result, out),
            Input::Resumed(result) => self.resumed(result, out),
            Input::PreLoginReply(reply) => self.pre_login_reply(&reply, now, out),

            Input::Timer => self.timer(now, out),
            Input::PeerClosed => {
                if let Some(websocket) = &mut self.websocket {
                    websocket.closed = true;
                }
                self.close(out);
            }
            Input::Fail(error) => self.fail(error, out),
            Input::End => self.end(now, out),
        }

        self.read_waiting(out);
        if self.is_established() {
            self.opening = Vec::new();
        }
        out.flush();
    }

    /// Whether the machine uses exactly this configuration.
    pub fn has_config(&self, config: &Arc<StreamConfig>) -> bool {
        Arc::ptr_eq(&self.config, config)
    }

    /// Changes the configuration. For a bound client, the new limits apply from the next byte on. A client that is
    /// logging in continues with the old configuration, except for the limits after the login.
    pub fn set_config(&mut self, config: Arc<StreamConfig>) {
        if self.is_established() {
            self.reader.set_limits(config.limits_after);
            self.config = config;
        } else if self.config.limits_after != config.limits_after || self.config.idle != config.idle {
            // The features after the login announce these limits (XEP-0478), so they must be up to date.
            let limits_after = config.limits_after;
            let idle = config.idle;
            let begun = StreamConfig::clone(&self.config);
            self.config = Arc::new(StreamConfig { limits_after, idle, ..begun });
        }
    }

    /// The time at which the caller must send [`Input::Timer`]: the end of the time for the login, or for the peer to
    /// close its stream.
    pub fn deadline(&self) -> Option<Timestamp> {
        match self.state {
            State::Established { .. } | State::Ended => None,
            State::Ending { deadline, .. } => Some(deadline),
            _ => Some(self.login_deadline),
        }
    }

    /// Whether the machine can process bytes now. If not, the connection should pause reading from the socket, which
    /// slows down a client that sends too fast.
    pub fn wants_bytes(&self) -> bool {
        !matches!(self.state, State::TlsHandshake | State::Ended) && !self.state.waits()
    }

    /// Whether a resource is bound and the stream is open.
    pub fn is_established(&self) -> bool {
        matches!(self.state, State::Established { .. })
    }

    /// Whether the stream has ended: [`Action::Close`] was returned.
    pub fn is_ended(&self) -> bool {
        matches!(self.state, State::Ended)
    }

    /// The account, from the login until a resource is bound. After that, see [`jid`](Self::jid).
    pub fn user(&self) -> Option<&BareJid> {
        match &self.state {
            State::Header { user } => user.as_ref(),
            State::Bind { user }
            | State::Binding { user, .. }
            | State::Resuming { user, .. }
            | State::IssuingToken { user }
            | State::BindingInline { user } => Some(user),
            _ => None,
        }
    }

    /// The address with the bound resource.
    pub fn jid(&self) -> Option<&FullJid> {
        match &self.state {
            State::Established { jid } => Some(jid),
            State::Ending { jid, .. } => jid.as_ref(),
            _ => None,
        }
    }

    /// The domain of the client's header; `None` before the header was read.
    pub fn domain(&self) -> Option<&DomainPart> {
        self.domain.as_ref()
    }

    /// The error of [`Action::StreamFailed`], with its text.
    pub fn failure(&self) -> Option<&StreamError> {
        self.failure.as_deref()
    }

    /// The domain that the client has asked for in a header that was refused.
    pub fn refused_domain(&self) -> Option<&DomainPart> {
        self.refused_domain.as_ref()
    }

    /// The language of the client's header. It is the default for the client's stanzas (RFC 6120 §4.7.4).
    pub fn lang(&self) -> Option<&str> {
        self.lang.as_deref()
    }

    /// The transport-specific form of the stream.
    pub fn framing(&self) -> Framing {
        self.framing
    }

    /// Whether the connection is encrypted.
    pub fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    fn read_waiting(&mut self, out: &mut Output<'_>) {
        if !self.waiting.is_empty() && !self.state.waits() {
            let waiting = std::mem::take(&mut self.waiting);
            self.read(&waiting, out);
        }
    }

    fn read(&mut self, mut input: &[u8], out: &mut Output<'_>) {
        if self.websocket.is_some() {
            return self.read_frames(input, out);
        }

        loop {
            match self.state {
                State::Ended => return,
                // All bytes now belong to the TLS handshake. Remaining bytes were sent before it, without encryption, perhaps by
                // an attacker who wants to insert them into the encrypted stream. An error cannot be sent any more.
                State::TlsHandshake if !input.trim_ascii().is_empty() => return self.close(out),
                State::TlsHandshake => return,
                _ if self.state.waits() => return self.buffer_input(input, out),
                _ => {}
            }
            if self.padding {
                let blank = input.iter().take_while(|byte| byte.is_ascii_whitespace()).count();
                input = input.get(blank..).unwrap_or_default();
                self.padding = input.is_empty();
            }

            let offered = input;
            self.reader.set_skipping(self.jid().is_some());
            let event = next_event(&mut self.reader, &mut input);
            if matches!(self.state, State::Header { .. }) && self.opening.len() <= MAX_OPENING_BYTES {
                self.opening.extend_from_slice(&offered[..offered.len() - input.len()]);
            }

            match event {
                Ok(None) => return,
                Ok(Some(XmlEvent::Element(element))) if self.framing == Framing::Bosh => {
                    self.framed_element(element, input, out);
                }
                Ok(Some(event)) => self.event(event, input, out),
                Err(error) => {
                    self.observe_malformed(error.condition());
                    return self.fail(StreamError::new(error.condition(), error.to_string()), out);
                }
            }
        }
    }

    /// Keeps bytes that arrive before the answer to the last request.
    pub(super) fn buffer_input(&mut self, input: &[u8], out: &mut Output<'_>) {
        if self.waiting.len() + input.len() > MAX_WAITING_BYTES {
            let text = "too much data was sent before the response to the last request";
            return self.fail(StreamError::new(StreamCondition::PolicyViolation, text), out);
        }
        self.waiting.extend_from_slice(input);
    }

    /// `rest` contains the bytes after the event, from the same input.
    pub(super) fn event(&mut self, event: XmlEvent, rest: &[u8], out: &mut Output<'_>) {
        self.observe(Part::from(&event));
        match event {
            XmlEvent::StreamStart(header) => self.open(&header, out),
            XmlEvent::StreamEnd => self.peer_ended(out),
            // A stream error from the peer ends its stream (§4.9.1.1). It needs no answer.
            XmlEvent::Element(element) if element.is("error", ns::STREAM) => self.peer_ended(out),
            XmlEvent::Element(element) => self.element(element, rest, out),
        }
    }

    fn element(&mut self, element: Element, rest: &[u8], out: &mut Output<'_>) {
        match &self.state {
            State::Established { .. } => self.bound_element(element, out),
            State::Ending { jid: Some(_), .. } => out.push(Action::Element(element)),
            State::Ending { jid: None, .. } | State::Ended => {}
            State::Bind { .. } if element.is_ns(ns::STREAM_MANAGEMENT) => self.manage(&element, out),
            State::Bind { .. } => self.bind(&element, out),
            _ => self.negotiate(element, rest, out),
        }
    }

    fn open(&mut self, header: &StreamHeader, out: &mut Output<'_>) {
        if matches!(self.state, State::Ending { .. }) {
            return;
        }
        let to = header::addressee(header);
        let opening = match header::check(header, &self.config.domains) {
            Ok(opening) => opening,
            Err(error) => {
                let requested = header.to.as_deref().and_then(|to| BareJid::new(to).ok());
                self.refused_domain = requested.map(|requested| requested.domain().to_owned());

                // §4.9.1.2: the error follows a complete header, to which §4.7.2 applies too.
                self.send_header(to.as_ref(), out);
                return self.fail(error, out);
            }
        };
        let State::Header { user } = std::mem::replace(&mut self.state, State::Login) else {
            return self.fail(StreamCondition::BadFormat.into(), out);
        };
        let moved = user.as_ref().is_some_and(|user| user.domain().as_str() != opening.domain.as_str());
        self.domain = Some(opening.domain);
        self.lang = opening.lang;
        self.send_header(to.as_ref(), out);
        if moved {
            let text = "the login was for another domain";
            return self.fail(StreamError::new(StreamCondition::NotAuthorized, text), out);
        }
        match user {
            Some(user) => {
                out.send_serialized(&features::after_login(&self.config));
                self.state = State::Bind { user };
            }
            None => self.offer_login(to, out),
        }
    }

    fn send_header(&mut self, to: Option<&BareJid>, out: &mut Output<'_>) {
        let id = self.entropy.token(STREAM_ID_BYTES);
        let from = self.domain.as_ref().or(self.config.domains.first());
        match out.framing() {
            Framing::Tcp => header::write(Framing::Tcp, &id, from, to, out.bytes()),
            framing @ Framing::WebSocket => {
                let mut open = Vec::new();
                header::write(framing, &id, from, to, &mut open);
                framing.write(&open, out.bytes());
            }
            // XEP-0206 §3: the client gets no header.
            Framing::Bosh => {}
        }
        self.header_sent = true;
    }

    /// Starts a new stream on the same connection (§4.3.3).
    pub(super) fn restart(&mut self, user: Option<BareJid>) {
        let limits = if user.is_some() { self.config.limits_after } else { self.config.limits_before };
        self.reader = reader(self.framing(), limits);
        self.header_sent = false;
        self.opening.clear();
        // No whitespace is skipped after the TLS handshake, because the first bytes already belong to the encrypted stream.
        self.padding = user.is_some();
        self.state = State::Header { user };
    }

    fn timer(&mut self, now: Timestamp, out: &mut Output<'_>) {
        if self.deadline().is_none_or(|deadline| now < deadline) {
            return;
        }
        match self.state {
            State::Ending { .. } => self.close(out),
            _ => {
                let text = "no resource was bound in time";
                self.fail(StreamError::new(StreamCondition::ConnectionTimeout, text), out);
            }
        }
    }

    /// Closes the stream with an error (§4.9.1). The server sends its header if it has not done so, the error and the
    /// end tag, and then closes the connection.
    pub(super) fn fail(&mut self, error: StreamError, out: &mut Output<'_>) {
        match self.state {
            State::Ended => return,
            // Nothing can be sent after the end tag or during the TLS handshake.
            State::Ending { .. } | State::TlsHandshake => return self.close(out),
            _ => {}
        }
        if !self.header_sent {
            self.send_header(None, out);
        }
        out.send(&error.to_element());
        self.send_end(out);
        out.push(Action::StreamFailed(error.condition));
        self.failure = Some(Box::new(error));
        self.close(out);
    }

    /// Closes the stream normally (§4.4).
    fn end(&mut self, now: Timestamp, out: &mut Output<'_>) {
        let jid = match std::mem::replace(&mut self.state, State::Ended) {
            ending @ (State::Ended | State::Ending { .. }) => {
                self.state = ending;
                return;
            }
            // There is no open stream.
            State::TlsHandshake => return out.push(Action::Close),
            _ if !self.header_sent => return out.push(Action::Close),
            State::Established { jid } => Some(jid),
            _ => None,
        };
        self.send_end(out);
        self.state = State::Ending { jid, deadline: now.after(END_TIMEOUT) };
    }

    fn peer_ended(&mut self, out: &mut Output<'_>) {
        out.push(Action::StreamClosed);
        if !matches!(self.state, State::Ending { .. }) {
            self.send_end(out);
        }
        self.close(out);
    }

    pub(super) fn send_end(&mut self, out: &mut Output<'_>) {
        out.framing().write_end(out.bytes());
    }

    pub(super) fn close(&mut self, out: &mut Output<'_>) {
        if !matches!(self.state, State::Ended) {
            self.state = State::Ended;
            self.waiting = Vec::new();
            if let Some(websocket) = &mut self.websocket {
                websocket.close(out);
            }
            out.push(Action::Close);
        }
    }
}

/// As [`StreamReader::next`], with a stub in place of a skipped stanza.
pub(super) fn next_event(reader: &mut StreamReader, input: &mut &[u8]) -> Result<Option<XmlEvent>, XmlError> {
    Ok(match (reader.next(input)?, reader.take_exceeded()) {
        (Some(XmlEvent::Element(element)), Some(limit)) => {
            Some(XmlEvent::Element(skipped::stub(element, limit)?))
        }
        (event, _) => event,
    })
}

/// Creates the reader for a new stream.
fn reader(framing: Framing, limits: Limits) -> StreamReader {
    match framing {
        Framing::Tcp => StreamReader::new(limits),
        Framing::WebSocket => StreamReader::client_message(limits),
        Framing::Bosh => StreamReader::after_header(limits),
    }
}

// Does not show the seed and the keys, because they must not be logged.
impl std::fmt::Debug for StreamMachine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StreamMachine")
            .field("user", &self.user())
            .field("jid", &self.jid())
            .field("encrypted", &self.is_encrypted())
            .field("ended", &self.is_ended())
            .finish_non_exhaustive()
    }
}
