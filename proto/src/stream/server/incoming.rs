//! PURE: a stream that another server opens to this one (RFC 6120 §4 to §6, XEP-0178, XEP-0220).
//!
//! TLS comes first. The peer then proves each pair of domains by its certificate or by dialback, and sends stanzas for these
//! pairs. They are passed on in `jabber:client`. No stanza travels the other way.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use minidom::Element;

use super::dialback::{self, NS_DIALBACK, NS_DIALBACK_FEATURE};
use super::{Authentication, NS_SERVER, Pair};
use crate::entropy::Entropy;
use crate::jid::{BareJid, DomainPart, DomainRef, Jid};
use crate::ns;
use crate::sasl::{SaslCondition, SaslFailure};
use crate::stanza::{ParseError, Stanza, StanzaCondition, StanzaError, error_for, skipped};
use crate::stream::error::{StreamCondition, StreamError};
use crate::stream::management::{self, Count, Request};
use crate::xml::error::LimitExceeded;
use crate::xml::limits::Limits;
use crate::xml::reader::{StreamHeader, StreamReader, XmlEvent};
use crate::xml::writer::{write_attribute, write_element};

/// Maximum number of dialback keys of one stream that are being verified. Each verification opens a connection.
pub(crate) const MAX_PENDING_VERIFICATIONS: usize = 4;

/// Maximum number of pairs of domains on one stream.
pub(crate) const MAX_PAIRS: usize = 256;

/// Maximum number of failed attempts to authenticate on one stream.
const MAX_FAILURES: usize = 16;

/// Number of random octets in a stream id. Dialback keys depend on the id, so it must be unpredictable (XEP-0220 §2.1.1).
const STREAM_ID_BYTES: usize = 16;

/// Maximum length of a dialback key in bytes. Keys of XEP-0185 have 64.
const MAX_KEY_BYTES: usize = 1_024;

/// The facts that the machine asks for. They can change while a stream is open.
pub trait Policy {
    /// Whether other servers can send to this domain of ours.
    fn serves(&self, local: &DomainRef) -> bool;
    /// Whether a peer may send for this domain. This is never so for a domain of this server.
    fn permits(&self, remote: &DomainRef) -> bool;
    /// Whether the peer has presented a valid certificate for this domain.
    fn is_certified(&self, remote: &DomainRef) -> bool;
    /// Whether the peer may prove this domain by dialback. `None` if its header names no domain.
    fn accepts_dialback(&self, remote: Option<&DomainRef>) -> bool;
    /// The secret of this server's own dialback keys, if it is known.
    fn dialback_secret(&self) -> Option<[u8; 32]>;
}

/// The limits for the XML of a stream.
#[derive(Debug, Clone, Copy)]
pub struct IncomingLimits {
    /// Until the first pair is authenticated.
    pub before: Limits,
    /// From then on.
    pub after: Limits,
}

/// An input for [`IncomingMachine::handle`]. An input that does not match the state is ignored.
#[derive(Debug)]
pub enum IncomingInput<'a> {
    /// Decrypted bytes from the peer.
    Bytes(&'a [u8]),
    /// The TLS handshake is complete: after [`IncomingAction::StartTls`], or before the first byte (XEP-0368).
    Encrypted,
    /// The answer to [`IncomingAction::Verify`]: whether the key is valid, or why that is unknown. `not-authorized` means that
    /// the certificate of the authoritative server was refused.
    Verified(Pair, Result<bool, StanzaCondition>),
    /// This many of the stream's stanzas are handled. Each [`IncomingAction::Received`] counts as one.
    Handled(Count),
    /// The answers of the [`Policy`] may have changed.
    Reconfigured,
    /// This server closes the stream in order (RFC 6120 §4.4).
    Shutdown,
    /// This server closes the stream with an error.
    Fail(StreamError),
    /// The connection is closed or lost.
    PeerClosed,
}

/// A stanza of the peer.
#[derive(Debug)]
pub enum Received {
    /// Both its addresses belong to an authenticated pair.
    Stanza(Stanza),
    /// It violates a rule. This error is to be routed to its sender.
    Refused(Stanza),
    /// It violates a rule and cannot be answered.
    Dropped(&'static str),
}

/// An action for the connection. Actions must be performed in order.
#[derive(Debug)]
pub enum IncomingAction {
    /// Send these bytes.
    Send(Bytes),
    /// Make the TLS handshake, and answer with [`IncomingInput::Encrypted`]. The domain is the `to` of the header.
    StartTls(Option<DomainPart>),
    /// Ask the authoritative server about the key (XEP-0220 §2.1.2), and answer with [`IncomingInput::Verified`].
    Verify {
        /// The pair that the peer claims.
        pair: Pair,
        /// The id of this stream.
        stream_id: String,
        /// The peer's key.
        key: String,
    },
    /// The peer has proven a pair. It is told so by the next action.
    Authenticated(Pair, Authentication),
    /// An attempt to authenticate has failed, for this reason. This is only for metrics and logs.
    NotAuthenticated(&'static str),
    /// A stanza has arrived.
    Received(Received),
    /// The condition of the stream error with which the stream ends. This is only for metrics and logs.
    StreamFailed(StreamCondition),
    /// Nothing more is read. Wait briefly until the stanzas are handled, send [`IncomingMachine::closing_bytes`], and close the
    /// connection. This is the last action of each stream.
    Close,
}

type Actions = Vec<IncomingAction>;

#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    /// The peer must send a header.
    Header,
    Open,
    /// The machine waits for [`IncomingInput::Encrypted`].
    Handshake,
    /// This server has sent its end tag, and still accepts the stanzas that are on their way.
    HalfClosed,
    /// The stream has ended, possibly with an error that is still to be sent.
    Ended(Option<StreamError>),
}

/// A `<db:result/>` whose key is being verified.
#[derive(Debug)]
struct Claim {
    pair: Pair,
    /// The domains as the peer has written them. It compares them with those in the answer.
    from: String,
    to: String,
}

/// The counters of XEP-0198, in stanzas since the start of the connection.
#[derive(Debug, Default)]
struct Counters {
    received: Count,
    handled: Count,
    /// The value of `received` at `<enable/>`.
    enabled_at: Option<Count>,
    /// The value of `received` at the last `<r/>`, until that many are acknowledged.
    requested: Option<Count>,
}

/// The protocol of a connection from another server, without the socket.
#[derive(Debug)]
pub struct IncomingMachine {
    limits: IncomingLimits,
    state: State,
    reader: StreamReader,
    entropy: Entropy,
    /// The stream id in this server's last header.
    id: String,
    /// Whether this server has sent its header and no end tag.
    is_writable: bool,
    is_encrypted: bool,
    /// The `to` and the `from` of the peer's last header.
    local: Option<DomainPart>,
    remote: Option<DomainPart>,
    /// The pair for which SASL EXTERNAL was offered.
    external: Option<Pair>,
    /// Whether the peer has got the empty challenge, because its `<auth/>` had no initial response (RFC 6120 §6.4.2).
    is_challenged: bool,
    pairs: Vec<(Pair, Authentication)>,
    claims: Vec<Claim>,
    failures: usize,
    counters: Counters,
}

impl IncomingMachine {
    /// Creates the machine for a new connection. `seed` must be random, and is only used once.
    pub fn new(limits: IncomingLimits, seed: [u8; 32]) -> Self {
        IncomingMachine {
            limits,
            state: State::Header,
            reader: StreamReader::new(limits.before).with_content(NS_SERVER),
            entropy: Entropy::from_seed(seed),
            id: String::new(),
            is_writable: false,
            is_encrypted: false,
            local: None,
            remote: None,
            external: None,
            is_challenged: false,
            pairs: Vec::new(),
            claims: Vec::new(),
            failures: 0,
            counters: Counters::default(),
        }
    }

    /// Processes an input and appends the resulting actions to `out`.
    pub fn handle(&mut self, input: IncomingInput<'_>, policy: &dyn Policy, out: &mut Vec<IncomingAction>) {
        if self.is_ended() {
            return;
        }

        match input {
            IncomingInput::Bytes(bytes) => self.read(bytes, policy, out),
            IncomingInput::Encrypted if self.is_encrypted => {}
            IncomingInput::Encrypted => {
                self.is_encrypted = true;
                self.restart();
            }
            IncomingInput::Verified(pair, result) => self.finish_claim(&pair, result, policy, out),
            IncomingInput::Handled(handled) => {
                let has_advanced = std::mem::replace(&mut self.counters.handled, handled) != handled;
                if has_advanced && self.counters.requested.is_some() {
                    self.acknowledge(out);
                }
            }
            IncomingInput::Reconfigured => {
                if !self.pairs.iter().all(|(pair, how)| is_allowed(pair, *how, policy)) {
                    let text = "this server no longer accepts streams from that domain";
                    self.fail(StreamError::new(StreamCondition::PolicyViolation, text), out);
                }
            }

            // Without XEP-0198 the peer cannot tell which stanzas have arrived, so all are accepted until its end tag. With it,
            // later stanzas could not be acknowledged, and would arrive twice.
            IncomingInput::Shutdown
                if self.state == State::Open
                    && self.is_authenticated()
                    && self.counters.enabled_at.is_none() =>
            {
                self.send(b"</stream:stream>".to_vec(), out);
                self.state = State::HalfClosed;
                self.is_writable = false;
            }
            IncomingInput::Shutdown => self.end(None, out),
            IncomingInput::Fail(error) => self.fail(error, out),
            IncomingInput::PeerClosed => {
                self.is_writable = false;
                self.end(None, out);
            }
        }
    }

    /// Whether the peer has proven at least one pair.
    pub fn is_authenticated(&self) -> bool {
        !self.pairs.is_empty()
    }

    /// Whether the peer waits for an acknowledgement, so that [`IncomingInput::Handled`] is needed after each change.
    pub fn awaits_handled(&self) -> bool {
        self.counters.requested.is_some()
    }

    /// Whether the stream has ended: [`IncomingAction::Close`] was returned.
    pub fn is_ended(&self) -> bool {
        matches!(self.state, State::Ended(_))
    }

    /// The domain that the peer has named in its header. It is not proven.
    pub fn named_remote(&self) -> Option<&DomainPart> {
        self.remote.as_ref()
    }

    /// The end of the stream: the last acknowledgement (XEP-0198 §4), the stream error if there is one, and the end tag.
    #[must_use]
    pub fn closing_bytes(&mut self, handled: Count) -> Bytes {
        let mut words = Vec::new();
        if let (State::Ended(error), true) = (&self.state, std::mem::take(&mut self.is_writable)) {
            self.counters.handled = handled;
            words.extend(self.counters.acknowledgement().unwrap_or_default());
            if let Some(error) = error {
                write_element(&error.to_element(), NS_SERVER, &mut words);
            }
            words.extend_from_slice(b"</stream:stream>");
        }
        Bytes::from(words)
    }

    fn read(&mut self, mut input: &[u8], policy: &dyn Policy, out: &mut Actions) {
        // Plaintext after `<starttls/>` is discarded, so that it cannot count as encrypted (RFC 6120 §5.4.3.3).
        while !matches!(self.state, State::Handshake | State::Ended(_)) {
            self.reader.set_skipping(self.is_authenticated());
            let result = match self.reader.next(&mut input) {
                Ok(None) => return,
                Ok(Some(XmlEvent::StreamStart(header))) => self.open(&header, policy, out),
                Ok(Some(XmlEvent::StreamEnd)) => return self.end(None, out),
                // A stream error from the peer ends its stream (RFC 6120 §4.9.1.1). It needs no answer.
                Ok(Some(XmlEvent::Element(element))) if element.is("error", ns::STREAM) => {
                    return self.end(None, out);
                }
                Ok(Some(XmlEvent::Element(element))) => match self.reader.take_exceeded() {
                    None => self.element(element, policy, out),
                    Some(limit) => self.refuse_excess(element, limit, policy, out),
                },
                Err(error) => Err(StreamError::new(error.condition(), error.to_string())),
            };
            if let Err(error) = result {
                self.fail(error, out);
            }
        }
    }

    /// Processes the peer's header. Attributes that are missing or odd are ignored, since dialback names the domains again.
    fn open(
        &mut self,
        header: &StreamHeader,
        policy: &dyn Policy,
        out: &mut Actions,
    ) -> Result<(), StreamError> {
        let to = header.to.as_deref().filter(|to| !to.is_empty());
        self.local = to.and_then(parse_domain).filter(|local| policy.serves(local));
        self.remote = header.from.as_deref().and_then(parse_domain);

        let content = header.content_namespace.as_deref();
        if header.namespace != ns::STREAM || content.is_some_and(|content| content != NS_SERVER) {
            let text = "this port is for federation: the content namespace must be jabber:server";
            return Err(StreamError::new(StreamCondition::InvalidNamespace, text));
        }
        if header.name != "stream" {
            return Err(StreamError::new(StreamCondition::BadFormat, "the root is not <stream/>"));
        }
        if !self.is_encrypted && header.version.is_none() {
            let text = "version 1.0 is needed, because TLS is required";
            return Err(StreamError::new(StreamCondition::UnsupportedVersion, text));
        }
        if to.is_some() && self.local.is_none() {
            return Err(StreamCondition::HostUnknown.into());
        }
        if self.remote.as_ref().is_some_and(|remote| !policy.permits(remote)) {
            let text = "this server does not accept streams from that domain";
            return Err(StreamError::new(StreamCondition::PolicyViolation, text));
        }

        self.external = match (&self.local, &self.remote) {
            (Some(local), Some(remote))
                if self.is_encrypted && !self.is_authenticated() && policy.is_certified(remote) =>
            {
                Some(Pair::new(local.clone(), remote.clone()))
            }
            _ => None,
        };

        self.send_header(out);
        self.send_element(&self.features(policy), out);
        self.state = State::Open;
        Ok(())
    }

    fn send_header(&mut self, out: &mut Actions) {
        self.id = self.entropy.token(STREAM_ID_BYTES);
        let mut header = b"<?xml version='1.0'?><stream:stream".to_vec();
        write_attribute("xmlns", NS_SERVER, &mut header);
        write_attribute("xmlns:stream", ns::STREAM, &mut header);
        write_attribute("xmlns:db", NS_DIALBACK, &mut header);
        write_attribute("id", &self.id, &mut header);
        for (name, domain) in [("from", &self.local), ("to", &self.remote)] {
            if let Some(domain) = domain {
                write_attribute(name, domain.as_str(), &mut header);
            }
        }
        header.extend_from_slice(b" version='1.0' xml:lang='en'>");
        self.is_writable = true;
        self.send(header, out);
    }

    /// The stream features. They depend on whether the stream is encrypted, not on how TLS began.
    fn features(&self, policy: &dyn Policy) -> Element {
        let with_child = |name, namespace, child| Element::builder(name, namespace).append(child).build();
        let limits = |limits: Limits| {
            let bytes =
                Element::builder("max-bytes", ns::STREAM_LIMITS).append(limits.stanza_bytes.to_string());
            with_child("limits", ns::STREAM_LIMITS, bytes.build())
        };

        let mut features = Element::bare("features", ns::STREAM);
        if !self.is_encrypted {
            features.append_child(with_child("starttls", ns::TLS, Element::bare("required", ns::TLS)));
            features.append_child(limits(self.limits.before));
            return features;
        }

        // XEP-0178 §3: only a mechanism that will succeed is offered, because some peers give up after a failure.
        if self.external.is_some() {
            let external = Element::builder("mechanism", ns::SASL).append("EXTERNAL").build();
            features.append_child(with_child("mechanisms", ns::SASL, external));
        }
        if !self.is_authenticated() && policy.accepts_dialback(self.remote.as_deref()) {
            let errors = Element::bare("errors", NS_DIALBACK_FEATURE);
            features.append_child(with_child("dialback", NS_DIALBACK_FEATURE, errors));
        }

        // Dialback does not restart the stream, so these two describe the authenticated stream already.
        features.append_child(Element::bare("sm", ns::STREAM_MANAGEMENT));
        features.append_child(limits(self.limits.after));
        features
    }

    fn element(
        &mut self,
        element: Element,
        policy: &dyn Policy,
        out: &mut Actions,
    ) -> Result<(), StreamError> {
        if !self.is_encrypted {
            if !element.is("starttls", ns::TLS) {
                return Err(StreamError::new(StreamCondition::PolicyViolation, "TLS is required"));
            }
            self.send_element(&Element::bare("proceed", ns::TLS), out);
            self.state = State::Handshake;
            self.is_writable = false;
            out.push(IncomingAction::StartTls(self.local.clone()));
        } else if element.has_ns(ns::CLIENT) {
            let received = self.check_stanza(element, policy)?;
            self.counters.received = self.counters.received.next();
            out.push(IncomingAction::Received(received));
        } else if let Some(request) = Request::read(&element) {
            self.manage(request.ok().as_ref(), out)?;
        } else if self.state == State::HalfClosed {
            // Negotiation needs answers, which can no longer be sent.
        } else if element.has_ns(ns::SASL) {
            self.authenticate(&element, policy, out);
        } else if element.has_ns(NS_DIALBACK) && element.attr("type").is_some() {
            // XEP-0220 §2.1.3: an answer counts only on the stream of its request, and this stream carries no requests.
        } else if element.is("result", NS_DIALBACK) {
            self.begin_claim(&element, policy, out)?;
        } else if element.is("verify", NS_DIALBACK) {
            self.answer_verification(&element, policy, out)?;
        } else {
            return Err(unsupported(&element));
        }
        Ok(())
    }

    /// Refuses a stanza that exceeds a limit. The peer passes on what its users write, so a stream error would let one of them cut
    /// off all others.
    fn refuse_excess(
        &mut self,
        element: Element,
        limit: LimitExceeded,
        policy: &dyn Policy,
        out: &mut Actions,
    ) -> Result<(), StreamError> {
        let stub = skipped::stub(element, limit).map_err(|error| StreamError::from(&error))?;
        // A room can take an error for its stanzas as a reason to remove the recipient (XEP-0045 §18.1.2).
        let is_answered = stub.name() != "presence" && stub.attr("type") != Some("groupchat");
        let received = match skipped::refusal(&stub) {
            Some(error) if is_answered => error_for(&stub, &error).map(|answer| self.address_refusal(answer)),
            Some(_) => None,
            None => self.check_stanza(stub, policy).ok(),
        };
        let received = received.unwrap_or(Received::Dropped("it exceeds a limit"));
        self.counters.received = self.counters.received.next();
        out.push(IncomingAction::Received(received));
        Ok(())
    }

    /// SASL EXTERNAL (XEP-0178 §3). After a failure the stream stays open for dialback.
    fn authenticate(&mut self, element: &Element, policy: &dyn Policy, out: &mut Actions) {
        let was_challenged = std::mem::take(&mut self.is_challenged);
        let text = element.text();
        let is_external = element.name() == "auth" && element.attr("mechanism") == Some("EXTERNAL");
        let offered =
            self.external.clone().filter(|pair| is_allowed(pair, Authentication::Certificate, policy));
        let (condition, reason) = match offered {
            _ if element.name() == "abort" => (SaslCondition::Aborted, "the exchange was aborted"),
            Some(_) if is_external && text.trim().is_empty() => {
                self.is_challenged = true;
                return self.send_element(&Element::bare("challenge", ns::SASL), out);
            }
            Some(pair) if is_external || was_challenged && element.name() == "response" => {
                if names_domain(text.trim(), pair.remote()) {
                    self.add_pair(pair, Authentication::Certificate, out);
                    self.send_element(&Element::bare("success", ns::SASL), out);
                    return self.restart();
                }
                (SaslCondition::InvalidAuthzid, "the identity is not the 'from' of the stream header")
            }
            _ => (SaslCondition::InvalidMechanism, "only EXTERNAL is accepted, with a valid certificate"),
        };
        self.send_element(&SaslFailure::new(condition, reason).to_element(), out);
        self.count_failure(reason, out);
    }

    /// Processes `<db:result/>`, with which the peer claims a pair (XEP-0220 §2.1.1).
    fn begin_claim(
        &mut self,
        element: &Element,
        policy: &dyn Policy,
        out: &mut Actions,
    ) -> Result<(), StreamError> {
        let claim = Claim::read(element)?;
        let key = element.text().trim().to_owned();
        let pair = claim.pair.clone();

        let (condition, reason) = if !policy.serves(pair.local()) {
            (StanzaCondition::ItemNotFound, "the domain is not served here")
        } else if !policy.permits(pair.remote()) {
            (StanzaCondition::NotAllowed, "this server does not accept streams from that domain")
        } else if self.has_pair(pair.local(), pair.remote()) {
            self.send(claim.answer("result", None, Ok(true)), out);
            return Ok(());
        } else if self.claims.iter().any(|pending| pending.pair == pair) {
            return Ok(());
        } else if self.pairs.len() + self.claims.len() >= MAX_PAIRS {
            (StanzaCondition::ResourceConstraint, "the stream has too many domain pairs")
        } else if policy.is_certified(pair.remote()) {
            // XEP-0344 §2.4: the certificate proves more than the key could.
            self.add_pair(pair, Authentication::Certificate, out);
            self.send(claim.answer("result", None, Ok(true)), out);
            return Ok(());
        } else if !policy.accepts_dialback(Some(pair.remote())) {
            (StanzaCondition::NotAuthorized, "a valid certificate is required")
        } else if key.is_empty() || key.len() > MAX_KEY_BYTES {
            (StanzaCondition::BadRequest, "the dialback key is missing or too long")
        } else if self.claims.len() >= MAX_PENDING_VERIFICATIONS {
            (StanzaCondition::ResourceConstraint, "too many dialback keys are being verified")
        } else {
            self.claims.push(claim);
            out.push(IncomingAction::Verify { pair, stream_id: self.id.clone(), key });
            return Ok(());
        };

        self.send(claim.answer("result", None, Err(StanzaError::new(condition, reason))), out);
        self.count_failure(reason, out);
        Ok(())
    }

    fn finish_claim(
        &mut self,
        pair: &Pair,
        result: Result<bool, StanzaCondition>,
        policy: &dyn Policy,
        out: &mut Actions,
    ) {
        let Some(at) = self.claims.iter().position(|claim| claim.pair == *pair) else { return };
        let claim = self.claims.swap_remove(at);
        let (condition, reason) = match result {
            Ok(true) if is_allowed(pair, Authentication::Dialback, policy) => {
                self.add_pair(pair.clone(), Authentication::Dialback, out);
                return self.send(claim.answer("result", None, Ok(true)), out);
            }
            Ok(true) => (Some(StanzaCondition::NotAllowed), "this server no longer accepts that domain"),
            Ok(false) => (None, "the authoritative server did not issue the dialback key"),
            Err(condition @ StanzaCondition::NotAuthorized) => {
                (Some(condition), "the authoritative server has no valid certificate for the domain")
            }
            Err(condition) => (Some(condition), "the authoritative server could not be reached"),
        };
        let verdict = condition.map_or(Ok(false), |condition| Err(StanzaError::new(condition, reason)));
        self.send(claim.answer("result", None, verdict), out);
        self.count_failure(reason, out);
    }

    /// Answers `<db:verify/>` as the authoritative server (XEP-0220 §2.2.2).
    fn answer_verification(
        &mut self,
        element: &Element,
        policy: &dyn Policy,
        out: &mut Actions,
    ) -> Result<(), StreamError> {
        let claim = Claim::read(element)?;
        let id = element.attr("id").unwrap_or_default();
        let verdict = match policy.dialback_secret() {
            _ if !policy.serves(claim.pair.local()) => Err(StanzaCondition::ItemNotFound.into()),
            None => Err(StanzaCondition::InternalServerError.into()),
            Some(secret) => Ok(dialback::is_own_key(&secret, &claim.pair, id, element.text().trim())),
        };
        self.send(claim.answer("verify", Some(id), verdict), out);
        Ok(())
    }

    fn add_pair(&mut self, pair: Pair, how: Authentication, out: &mut Actions) {
        self.external = None;
        self.reader.set_limits(self.limits.after);
        self.pairs.push((pair.clone(), how));
        out.push(IncomingAction::Authenticated(pair, how));
    }

    fn has_pair(&self, local: &DomainRef, remote: &DomainRef) -> bool {
        self.pairs.iter().any(|(pair, _)| pair.local() == local && pair.remote() == remote)
    }

    fn count_failure(&mut self, reason: &'static str, out: &mut Actions) {
        out.push(IncomingAction::NotAuthenticated(reason));
        self.failures += 1;
        if self.failures >= MAX_FAILURES {
            let text = "too many failed authentication attempts";
            self.fail(StreamError::new(StreamCondition::PolicyViolation, text), out);
        }
    }

    /// Checks the addresses of a stanza (RFC 6120 §8.1.1.2, §8.1.2.2). The stream serves many users, so it survives an address
    /// that the peer's rules permit and ours do not.
    fn check_stanza(&self, element: Element, policy: &dyn Policy) -> Result<Received, StreamError> {
        if !self.is_authenticated() {
            return Err(StreamCondition::NotAuthorized.into());
        }
        let stanza = match Stanza::parse(element) {
            Ok(stanza) => stanza,
            Err(ParseError::Answer(answer, _)) => return Ok(self.address_refusal(*answer)),
            Err(ParseError::MalformedFrom { .. }) => return Ok(Received::Dropped("the 'from' is not a JID")),
            Err(ParseError::Ignore(reason)) => return Ok(Received::Dropped(reason)),
            Err(ParseError::Stream(error)) => return Err(error),
            Err(ParseError::NotAStanza(element)) => return Err(unsupported(&element)),
        };
        let (Some(from), Some(to)) = (stanza.from(), stanza.to()) else {
            let text = "a stanza between servers needs 'from' and 'to'";
            return Err(StreamError::new(StreamCondition::ImproperAddressing, text));
        };
        if self.has_pair(to.domain(), from.domain()) {
            Ok(Received::Stanza(stanza))
        } else if policy.serves(to.domain()) {
            let text = "the domains of 'from' and 'to' are not authenticated on this stream";
            Err(StreamError::new(StreamCondition::InvalidFrom, text))
        } else {
            Err(StreamCondition::HostUnknown.into())
        }
    }

    /// Makes sure that the error for a malformed stanza travels between the domains of an authenticated pair.
    fn address_refusal(&self, answer: Stanza) -> Received {
        let Some(remote) = answer.to().map(Jid::domain) else { return Received::Dropped("no 'from'") };
        if answer.from().is_some_and(|from| self.has_pair(from.domain(), remote)) {
            return Received::Refused(answer);
        }
        match self.pairs.iter().find(|(pair, _)| pair.remote() == remote) {
            Some((pair, _)) => Received::Refused(answer.with_from(BareJid::from_parts(None, pair.local()))),
            None => Received::Dropped("the 'from' is not authenticated"),
        }
    }

    /// Stream management without resumption (XEP-0198). `None` stands for a malformed element.
    fn manage(&mut self, request: Option<&Request>, out: &mut Actions) -> Result<(), StreamError> {
        let Counters { received, handled, enabled_at, .. } = self.counters;
        match (request, enabled_at) {
            (Some(Request::Enable { .. }), None) if self.is_authenticated() => {
                self.counters.enabled_at = Some(received);
                self.send(management::enabled(None), out);
            }
            (Some(Request::Enable { .. }), _) => {
                self.send(management::failed_bytes(StanzaCondition::UnexpectedRequest), out);
            }
            (Some(Request::Resume { .. }), _) => {
                self.send(management::failed_bytes(StanzaCondition::FeatureNotImplemented), out);
            }

            (Some(Request::Ask), Some(_)) => {
                self.counters.requested = Some(received);
                if handled == received {
                    self.acknowledge(out);
                }
            }
            // This server sends no stanzas here, so there is nothing to acknowledge.
            (Some(Request::Answer { .. }), _) => {}
            (Some(Request::Ask), None) => {
                let text = "<r/> comes before <enable/>";
                return Err(StreamError::new(StreamCondition::UnsupportedStanzaType, text));
            }
            (None, _) => self.send(management::failed_bytes(StanzaCondition::BadRequest), out),
        }
        Ok(())
    }

    fn acknowledge(&mut self, out: &mut Actions) {
        let handled = self.counters.handled;
        self.counters.requested.take_if(|requested| handled.since(*requested).is_some());
        if let Some(answer) = self.counters.acknowledgement() {
            self.send(answer, out);
        }
    }

    /// Awaits a new header (RFC 6120 §4.3.3). Keys that were sent for the old stream id are void.
    fn restart(&mut self) {
        self.reader = StreamReader::new(self.reader.limits()).with_content(NS_SERVER);
        self.state = State::Header;
        self.is_writable = false;
        self.claims.clear();
    }

    fn send(&self, bytes: Vec<u8>, out: &mut Actions) {
        if self.is_writable {
            out.push(IncomingAction::Send(Bytes::from(bytes)));
        }
    }

    fn send_element(&self, element: &Element, out: &mut Actions) {
        let mut bytes = Vec::new();
        write_element(element, NS_SERVER, &mut bytes);
        self.send(bytes, out);
    }

    fn fail(&mut self, error: StreamError, out: &mut Actions) {
        if self.state == State::Header {
            // RFC 6120 §4.9.1.2: an error is sent inside a stream.
            self.send_header(out);
        }
        out.push(IncomingAction::StreamFailed(error.condition));
        self.end(Some(error), out);
    }

    fn end(&mut self, error: Option<StreamError>, out: &mut Actions) {
        self.state = State::Ended(error);
        out.push(IncomingAction::Close);
    }
}

impl Counters {
    /// `<a/>` with the number of handled stanzas since `<enable/>`. `None` before that element.
    fn acknowledgement(&self) -> Option<Vec<u8>> {
        let enabled_at = self.enabled_at?;
        // Stanzas from before `<enable/>` can still be unhandled. The counters wrap, so only the unhandled ones are compared.
        let unhandled = self.received.since(self.handled).unwrap_or(0);
        let counted = self.received.0.wrapping_sub(enabled_at.0);
        Some(management::answer(Count(counted.saturating_sub(unhandled))))
    }
}

impl Claim {
    /// Reads the domains of a dialback request.
    fn read(element: &Element) -> Result<Claim, StreamError> {
        let from = element.attr("from").unwrap_or_default();
        let to = element.attr("to").unwrap_or_default();
        let (Some(local), Some(remote)) = (parse_domain(to), parse_domain(from)) else {
            let text = "a dialback request needs two domains as 'from' and 'to'";
            return Err(StreamError::new(StreamCondition::ImproperAddressing, text));
        };
        Ok(Claim { pair: Pair::new(local, remote), from: from.to_owned(), to: to.to_owned() })
    }

    /// The answer to the request. It has the prefix `db`, because old servers know no other form (XEP-0220 §2.1).
    fn answer(&self, name: &str, id: Option<&str>, verdict: Result<bool, StanzaError>) -> Vec<u8> {
        let mut out = format!("<db:{name}").into_bytes();
        write_attribute("from", &self.to, &mut out);
        write_attribute("to", &self.from, &mut out);
        if let Some(id) = id {
            write_attribute("id", id, &mut out);
        }
        match verdict {
            Ok(true) => out.extend_from_slice(b" type='valid'/>"),
            Ok(false) => out.extend_from_slice(b" type='invalid'/>"),
            Err(error) => {
                out.extend_from_slice(b" type='error'>");
                // Without a declaration, the element is in the namespace of the stream.
                write_element(&error.to_element(), ns::CLIENT, &mut out);
                out.extend_from_slice(format!("</db:{name}>").as_bytes());
            }
        }
        out
    }
}

fn is_allowed(pair: &Pair, how: Authentication, policy: &dyn Policy) -> bool {
    policy.serves(pair.local())
        && policy.permits(pair.remote())
        && (how == Authentication::Certificate || policy.accepts_dialback(Some(pair.remote())))
}

fn parse_domain(text: &str) -> Option<DomainPart> {
    BareJid::new(text).ok().filter(|jid| jid.node().is_none()).map(|jid| jid.domain().to_owned())
}

/// Whether the authorization identity of SASL EXTERNAL, in base64, is empty or `domain`.
fn names_domain(encoded: &str, domain: &DomainRef) -> bool {
    let named = || parse_domain(String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?.trim());
    matches!(encoded, "" | "=") || named().is_some_and(|named| named.as_str() == domain.as_str())
}

fn unsupported(element: &Element) -> StreamError {
    let text = format!("<{}/> is no stanza and was not negotiated", element.name());
    StreamError::new(StreamCondition::UnsupportedStanzaType, text)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const HEADER: &str = "<stream:stream xmlns='jabber:server' xmlns:db='jabber:server:dialback' \
        xmlns:stream='http://etherx.jabber.org/streams' from='b.example' to='a.example' version='1.0' xml:lang='en_US'>";
    const STARTTLS: &str = "<starttls xmlns='urn:ietf:params:xml:ns:xmpp-tls'/>";
    const AUTH: &str =
        "<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='EXTERNAL'>Yi5leGFtcGxl</auth>";
    const CLAIM: &str = "<db:result from='B.example' to='a.example'>key</db:result>";
    const MESSAGE: &str = "<message from='x@b.example' to='y@a.example'><body>hi</body></message>";
    const ENABLE: &str = "<enable xmlns='urn:xmpp:sm:3'/>";
    const ASK: &str = "<r xmlns='urn:xmpp:sm:3'/>";
    const SECRET: [u8; 32] = [7; 32];
    const PHRASES: [&str; 12] = [
        HEADER,
        STARTTLS,
        AUTH,
        CLAIM,
        MESSAGE,
        ENABLE,
        ASK,
        "<db:result from='b.example' to='a.example' type='valid'/>",
        "<db:verify from='b.example' to='a.example' id='1'>key</db:verify>",
        "<message from='x@c.example' to='y@a.example'/>",
        "<iq from='x@b.example' to='y@c.example'/>",
        "</stream:stream>",
    ];

    struct Facts {
        is_certified: bool,
    }

    impl Policy for Facts {
        fn serves(&self, local: &DomainRef) -> bool {
            local.as_str() == "a.example"
        }
        fn permits(&self, remote: &DomainRef) -> bool {
            !self.serves(remote)
        }
        fn is_certified(&self, remote: &DomainRef) -> bool {
            self.is_certified && remote.as_str() == "b.example"
        }
        fn accepts_dialback(&self, _: Option<&DomainRef>) -> bool {
            true
        }
        fn dialback_secret(&self) -> Option<[u8; 32]> {
            Some(SECRET)
        }
    }

    struct Shell(IncomingMachine, Facts);

    impl Shell {
        fn new(is_encrypted: bool, is_certified: bool) -> Shell {
            let limits = IncomingLimits { before: Limits::BEFORE_LOGIN, after: Limits::AFTER_LOGIN };
            let mut shell = Shell(IncomingMachine::new(limits, [1; 32]), Facts { is_certified });
            if is_encrypted {
                shell.actions(IncomingInput::Encrypted);
            }
            shell
        }

        fn actions(&mut self, input: IncomingInput<'_>) -> Actions {
            let mut out = Vec::new();
            self.0.handle(input, &self.1, &mut out);
            out
        }

        fn input(&mut self, input: IncomingInput<'_>) -> String {
            self.actions(input).iter().map(describe).collect()
        }

        fn read(&mut self, texts: &[&str]) -> String {
            self.input(IncomingInput::Bytes(texts.concat().as_bytes()))
        }
    }

    fn describe(action: &IncomingAction) -> String {
        match action {
            IncomingAction::Send(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            IncomingAction::Received(Received::Stanza(_)) => "[stanza]".to_owned(),
            IncomingAction::Verify { .. } => "[verify]".to_owned(),
            other => format!("[{other:?}]"),
        }
    }

    fn pair() -> Pair {
        Pair::of(&Jid::new("a.example").unwrap(), &Jid::new("b.example").unwrap())
    }

    #[test]
    fn plaintext_behind_starttls_is_discarded() {
        let mut shell = Shell::new(false, true);
        assert!(
            shell
                .read(&[HEADER, STARTTLS, HEADER, AUTH])
                .ends_with("[StartTls(Some(DomainPart(\"a.example\")))]")
        );
        shell.input(IncomingInput::Encrypted);
        assert!(shell.read(&[HEADER, MESSAGE]).ends_with("[StreamFailed(NotAuthorized)][Close]"));
    }

    #[test]
    fn dialback_follows_a_failure_and_needs_no_addresses_in_the_header() {
        let mut shell = Shell::new(true, true);
        assert!(shell.read(&[HEADER, &AUTH.replace("Yi5l", "Yy5l")]).contains("<invalid-authzid/>"));
        assert!(shell.read(&[CLAIM, MESSAGE]).ends_with("to='B.example' type='valid'/>[stanza]"));

        let mut shell = Shell::new(true, false);
        let header = HEADER.replace("from='b.example' to='a.example'", "to=''");
        assert!(shell.read(&[&header, CLAIM, CLAIM]).ends_with("</stream:features>[verify]"));
        assert!(shell.input(IncomingInput::Verified(pair(), Ok(true))).ends_with("type='valid'/>"));
        assert_eq!(shell.read(&[MESSAGE]), "[stanza]");
    }

    #[test]
    fn strangers_get_few_verifications_and_small_elements() {
        let mut shell = Shell::new(true, false);
        shell.read(&[HEADER]);
        let claims: String = (0..30).map(|n| CLAIM.replace('B', &n.to_string())).collect();
        let output = shell.read(&[&claims]);
        assert_eq!(output.matches("[verify]").count(), MAX_PENDING_VERIFICATIONS);
        assert_eq!(output.matches("<resource-constraint").count(), MAX_FAILURES);
        assert!(shell.0.is_ended());
        let large = CLAIM.replace("key", &"k".repeat(20_000));
        assert!(Shell::new(true, false).read(&[HEADER, &large]).contains("PolicyViolation"));
    }

    #[test]
    fn only_own_keys_are_confirmed() {
        let mut shell = Shell::new(true, false);
        shell.read(&[HEADER]);
        let key = dialback::key(&SECRET, &pair(), "1");
        let mut ask = |id| {
            shell.read(&[&format!("<db:verify from='b.example' to='a.example' id='{id}'>{key}</db:verify>")])
        };
        assert_eq!(ask(1), "<db:verify from='a.example' to='b.example' id='1' type='valid'/>");
        assert!(ask(2).ends_with("type='invalid'/>"));
    }

    #[test]
    fn handled_stanzas_are_counted_from_enable_on() {
        let mut shell = Shell::new(true, true);
        assert!(shell.read(&[HEADER, ENABLE]).contains("<failed"));
        let output = shell.read(&[AUTH, HEADER, MESSAGE, MESSAGE, ENABLE, MESSAGE, MESSAGE, ASK, MESSAGE]);
        assert!(output.ends_with("<enabled xmlns='urn:xmpp:sm:3'/>[stanza][stanza][stanza]"), "{output}");
        let answers = [1, 3, 4, 5].map(|handled| shell.input(IncomingInput::Handled(Count(handled))));
        let answer = |handled| format!("<a xmlns='urn:xmpp:sm:3' h='{handled}'/>");
        assert_eq!(answers, [answer(0), answer(1), answer(2), String::new()]);
        assert_eq!(shell.input(IncomingInput::Shutdown), "[Close]");
        assert_eq!(shell.0.closing_bytes(Count(5)), answer(3) + "</stream:stream>");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        /// The phrases follow the beginning of a valid negotiation, so that they arrive in each state.
        #[test]
        fn any_order_of_elements_has_the_same_safe_result_in_any_pieces(
            valid in 0..5_usize,
            phrases in prop::collection::vec(prop::sample::select(&PHRASES[..]), 0..8),
            piece in 1..40_usize,
            is_encrypted: bool,
            is_certified: bool,
        ) {
            let text = [HEADER, AUTH, HEADER, ENABLE][..valid].concat() + &phrases.concat();
            let whole = Shell::new(is_encrypted, is_certified).actions(IncomingInput::Bytes(text.as_bytes()));
            let mut shell = Shell::new(is_encrypted, is_certified);
            let pieces: String = text.as_bytes().chunks(piece).map(|bytes| shell.input(IncomingInput::Bytes(bytes))).collect();
            prop_assert_eq!(whole.iter().map(describe).collect::<String>(), pieces);
            for (index, action) in whole.iter().enumerate() {
                match action {
                    IncomingAction::Received(Received::Stanza(stanza)) => {
                        prop_assert!(is_encrypted && is_certified);
                        prop_assert_eq!(Pair::of(stanza.to().unwrap(), stanza.from().unwrap()), pair());
                    }
                    IncomingAction::Received(Received::Refused(error)) => {
                        prop_assert_eq!(Pair::of(error.from().unwrap(), error.to().unwrap()), pair());
                    }
                    IncomingAction::Close => prop_assert_eq!(index + 1, whole.len()),
                    _ => {}
                }
            }
        }
    }
}
