//! PURE: the stream that this server opens to another one: STARTTLS (RFC 6120 §5), SASL EXTERNAL (XEP-0178 §3), dialback
//! (XEP-0220), and stream management without resumption (XEP-0198).
//!
//! The connection writes the stanzas itself, checks the certificate, and keeps the time.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use minidom::Element;

use super::confirmations::Method;
use super::dialback::{self, NS_DIALBACK};
use super::{Authentication, NS_SERVER, Pair};
use crate::jid::{DomainPart, DomainRef};
use crate::ns;
use crate::stream::component::closing_bytes;
use crate::stream::error::{StreamCondition, StreamError};
use crate::stream::management::{self, Count};
use crate::xml::limits::Limits;
use crate::xml::reader::{StreamHeader, StreamReader, XmlEvent};
use crate::xml::writer::{write_attribute, write_text};

/// The size of the largest stanza for a server that announces no limit. It is the default of the common servers.
pub(crate) const DEFAULT_MAX_STANZA_BYTES: usize = 512 * 1024;

/// Each server must accept stanzas of this size (RFC 6120 §13.12).
const MIN_STANZA_BYTES: usize = 10_000;

/// Dialback is not followed by new features. A limit below this size is then taken as the limit before authentication.
const MIN_STANZA_BYTES_WITH_DIALBACK: usize = 64 * 1024;

/// Limits for the elements of the other server. It sends no stanzas on this stream.
const LIMITS: Limits = Limits { stanza_bytes: 64 * 1024, ..Limits::BEFORE_LOGIN };

/// Maximum number of characters that are kept of a text of the other server.
const MAX_TEXT_CHARS: usize = 200;

/// Why the stream is opened.
#[derive(Clone)]
pub enum Purpose {
    /// To send stanzas.
    Send {
        /// The secret for dialback keys. Without it, only the certificate can prove the domain.
        secret: Option<[u8; 32]>,
        /// Whether SASL EXTERNAL is used if it is offered.
        use_external: bool,
    },
    /// To ask whether the other server has made a key (XEP-0220 §2.1.2).
    Verify {
        /// The id of the incoming stream on which the key was presented.
        stream_id: String,
        /// The key.
        key: String,
    },
}

/// An input for [`OutgoingMachine::handle`]. An input that does not match the state is ignored.
#[derive(Debug)]
pub enum OutgoingInput<'a> {
    /// The connection is open, and TLS is to be negotiated by STARTTLS.
    Connected,
    /// The TLS handshake is complete: after [`OutgoingAction::StartTls`], or as the first input (XEP-0368).
    TlsEstablished,
    /// Decrypted bytes from the other server.
    Bytes(&'a [u8]),
    /// The connection is closed or lost.
    PeerClosed,
    /// This server closes the stream, with or without an error.
    End(Option<StreamError>),
}

/// An action for the connection. Actions must be performed in order.
#[derive(Debug, PartialEq, Eq)]
pub enum OutgoingAction {
    /// Send these bytes.
    Send(Bytes),
    /// Make the TLS handshake, and answer with [`OutgoingInput::TlsEstablished`].
    StartTls,
    /// The other server has refused SASL EXTERNAL for this reason. Dialback follows.
    ExternalRefused(String),
    /// The stream is authenticated. Stanzas may be sent from now on.
    Established(Agreement),
    /// The answer for [`Purpose::Verify`]: whether the key is valid.
    Verified(bool),
    /// The other server has handled this number of stanzas (XEP-0198 §4).
    Acknowledged(Count),
    /// A stanza has arrived, and is discarded: the stream carries stanzas in one direction only (RFC 6120 §4.5).
    Discarded,
    /// Flush the output, then close the connection. This is the last action of each stream.
    Close(Ending),
}

/// The result of the negotiation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Agreement {
    /// How this server has proven its domain.
    pub authentication: Authentication,
    /// How the other server confirms stanzas.
    pub confirmation: Method,
    /// The size of the largest stanza that the other server accepts (XEP-0478).
    pub max_stanza_bytes: usize,
    /// The time of silence after which the other server may close the stream (XEP-0478).
    pub idle: Option<Duration>,
}

/// Why a stream has ended. Texts of the other server are shortened, and contain no control characters.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Ending {
    /// The other server has sent its end tag without an error.
    #[error("the remote server closed the stream")]
    Closed,
    /// The connection has ended without an end tag.
    #[error("the remote server closed the connection")]
    Lost,
    /// This server has closed the stream with an error, or the other server has not sent valid XMPP.
    #[error("this server closed the stream with the error {0}")]
    OwnError(StreamError),
    /// The other server has sent this stream error.
    #[error("the remote server closed the stream with the error {0}")]
    PeerError(String),
    /// STARTTLS is not offered, or was refused.
    #[error(
        "the remote server did not start TLS, which is required; its operator has to install a certificate"
    )]
    NoTls,
    /// Dialback is needed, but the secret for its keys is missing.
    #[error("dialback is needed, but this node has not read the secret for it from the store yet")]
    NoSecret,
    /// Dialback is needed, but the header of the other server has no id.
    #[error("dialback is needed, but the remote server's stream header has no id")]
    NoStreamId,
    /// The other server has answered a dialback request with this refusal.
    #[error("the remote server refused dialback ({0})")]
    DialbackRefused(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Nothing was sent yet, or the TLS handshake runs.
    Connecting,
    Header,
    Features,
    /// `<starttls/>` was sent.
    Proceed,
    /// `<auth/>` was sent.
    Sasl,
    /// `<db:result/>` or `<db:verify/>` was sent.
    Dialback,
    /// `<enable/>` was sent.
    Enabling,
    Established,
    /// The end tag was sent, and that of the other server is expected (RFC 6120 §4.4).
    Closing,
    Ended,
}

/// The offers in the last stream features.
#[derive(Debug, Default)]
struct Offer {
    has_management: bool,
    max_bytes: Option<usize>,
    idle: Option<Duration>,
}

/// The protocol of a connection to another server, without the socket.
pub struct OutgoingMachine {
    pair: Pair,
    purpose: Purpose,
    state: State,
    reader: StreamReader,
    is_encrypted: bool,
    /// Whether a byte other than whitespace has arrived since the last header was sent.
    has_begun: bool,
    /// The id in the last header of the other server.
    stream_id: Option<String>,
    offer: Offer,
    authentication: Option<Authentication>,
    /// The number of stanzas that have arrived. `None` without stream management.
    received: Option<Count>,
}

impl OutgoingMachine {
    /// Creates the machine for a new connection.
    pub fn new(pair: Pair, purpose: Purpose) -> Self {
        OutgoingMachine {
            pair,
            purpose,
            state: State::Connecting,
            reader: StreamReader::new(LIMITS),
            is_encrypted: false,
            has_begun: false,
            stream_id: None,
            offer: Offer::default(),
            authentication: None,
            received: None,
        }
    }

    /// Processes an input and appends the resulting actions to `out`.
    pub fn handle(&mut self, input: OutgoingInput<'_>, out: &mut Vec<OutgoingAction>) {
        match (input, self.state) {
            (_, State::Ended) => {}
            (OutgoingInput::Connected, State::Connecting) => self.open(out),
            (OutgoingInput::TlsEstablished, State::Connecting) => {
                self.is_encrypted = true;
                self.open(out);
            }
            (OutgoingInput::Bytes(bytes), _) => self.read(bytes, out),
            (OutgoingInput::PeerClosed, _) => self.close(Ending::Lost, out),
            (OutgoingInput::End(Some(error)), _) => self.end(Ending::OwnError(error), out),
            (OutgoingInput::End(None), State::Connecting) => self.close(Ending::Lost, out),
            (OutgoingInput::End(None), State::Closing) => {}
            (OutgoingInput::End(None), _) => {
                out.push(OutgoingAction::Send(closing_bytes(None)));
                self.state = State::Closing;
            }
            (OutgoingInput::Connected | OutgoingInput::TlsEstablished, _) => {}
        }
    }

    /// The step that the machine waits for, as text for an operator.
    pub fn awaited(&self) -> &'static str {
        match self.state {
            State::Connecting => "the TLS handshake",
            State::Header => "the stream header",
            State::Features => "the stream features",
            State::Proceed => "the response to STARTTLS",
            State::Sasl => "the response to SASL EXTERNAL",
            State::Dialback => "the response to dialback",
            State::Enabling => "the response to the stream management request",
            State::Established | State::Closing | State::Ended => "the end of the stream",
        }
    }

    /// Sends a header, and expects a new stream (RFC 6120 §4.3.3).
    fn open(&mut self, out: &mut Vec<OutgoingAction>) {
        let mut header = b"<?xml version='1.0'?><stream:stream".to_vec();
        write_attribute("xmlns", NS_SERVER, &mut header);
        write_attribute("xmlns:stream", ns::STREAM, &mut header);
        // Some servers offer dialback only after this declaration, and accept no other prefix (XEP-0220 §2.1.1).
        write_attribute("xmlns:db", NS_DIALBACK, &mut header);
        write_attribute("from", self.pair.local().as_str(), &mut header);
        write_attribute("to", self.pair.remote().as_str(), &mut header);
        header.extend_from_slice(b" version='1.0'>");
        self.reader = StreamReader::new(LIMITS).with_content(NS_SERVER);
        self.has_begun = false;
        self.send(header, State::Header, out);
    }

    fn send(&mut self, bytes: impl Into<Bytes>, next: State, out: &mut Vec<OutgoingAction>) {
        out.push(OutgoingAction::Send(bytes.into()));
        self.state = next;
    }

    fn read(&mut self, mut input: &[u8], out: &mut Vec<OutgoingAction>) {
        // Bytes after `<proceed/>` are not protected by TLS, and are discarded (RFC 6120 §5.4.3.3).
        while !matches!(self.state, State::Connecting | State::Ended) {
            if !self.has_begun {
                // Whitespace at the end of the previous stream would make the XML declaration invalid.
                input = input.trim_ascii_start();
                self.has_begun = !input.is_empty();
            }
            match self.reader.next(&mut input) {
                Ok(None) => return,
                Ok(Some(XmlEvent::StreamStart(header))) => self.read_header(header, out),
                Ok(Some(XmlEvent::StreamEnd)) => self.end(Ending::Closed, out),
                Ok(Some(XmlEvent::Element(element))) => self.read_element(&element, out),
                Err(error) => self.fail(error.condition(), &printable(&error.to_string()), out),
            }
        }
    }

    /// Only what is needed is checked. The addresses prove nothing, and servers differ in them.
    fn read_header(&mut self, header: StreamHeader, out: &mut Vec<OutgoingAction>) {
        if self.state != State::Header {
            return;
        }
        if header.namespace != ns::STREAM || header.name != "stream" {
            return self.fail(StreamCondition::InvalidNamespace, "the response is not an XMPP stream", out);
        }
        if header.content_namespace.as_deref() == Some(ns::CLIENT) {
            return self.fail(
                StreamCondition::InvalidNamespace,
                "this port is for clients, not for servers",
                out,
            );
        }
        // A header without a version has no features (RFC 6120 §4.7.5). Before TLS or without an id, it is usually followed by an
        // error, which says more than what is missing.
        let has_no_features = header.version.is_none() && header.id.is_some() && self.is_encrypted;
        self.stream_id = header.id;
        self.state = State::Features;
        if has_no_features {
            self.read_features(&Element::bare("features", ns::STREAM), out);
        }
    }

    fn read_element(&mut self, element: &Element, out: &mut Vec<OutgoingAction>) {
        match (self.state, element.ns().as_str(), element.name()) {
            (_, ns::STREAM, "error") => self.end(Ending::PeerError(describe(element)), out),
            (State::Features, ns::STREAM, "features") => self.read_features(element, out),

            (State::Proceed, ns::TLS, "proceed") => {
                out.push(OutgoingAction::StartTls);
                self.state = State::Connecting;
            }
            (State::Proceed, ns::TLS, "failure") => self.end(Ending::NoTls, out),

            (State::Sasl, ns::SASL, "success") => {
                self.authentication = Some(Authentication::Certificate);
                self.open(out);
            }
            (State::Sasl, ns::SASL, "failure") => {
                out.push(OutgoingAction::ExternalRefused(describe(element)));
                self.begin_dialback(out);
            }
            // RFC 6120 §6.4.3: the other server asks for the identity again, or for an empty response.
            (State::Sasl, ns::SASL, "challenge") => {
                self.send(format!("<response xmlns='{}'>=</response>", ns::SASL), State::Sasl, out);
            }
            (State::Dialback, NS_DIALBACK, _) => self.read_dialback(element, out),

            (State::Enabling, ns::STREAM_MANAGEMENT, "enabled") => {
                self.received = Some(Count(0));
                self.establish(out);
            }
            (State::Enabling, ns::STREAM_MANAGEMENT, "failed") => self.establish(out),
            (State::Established, ns::STREAM_MANAGEMENT, "r") => {
                out.extend(self.received.map(|count| OutgoingAction::Send(management::answer(count).into())));
            }
            (State::Established | State::Closing, ns::STREAM_MANAGEMENT, "a") if self.received.is_some() => {
                match element.attr("h").and_then(|count| count.parse().ok()) {
                    Some(count) => out.push(OutgoingAction::Acknowledged(Count(count))),
                    None => self.fail(StreamCondition::BadFormat, "<a/> has no valid count", out),
                }
            }

            (_, ns::CLIENT, "message" | "presence" | "iq") => {
                self.received = self.received.map(Count::next);
                out.push(OutgoingAction::Discarded);
            }
            // Other elements answer no request of this server, and change nothing.
            _ => {}
        }
    }

    fn read_features(&mut self, features: &Element, out: &mut Vec<OutgoingAction>) {
        if !self.is_encrypted {
            return match features.has_child("starttls", ns::TLS) {
                true => self.send(format!("<starttls xmlns='{}'/>", ns::TLS), State::Proceed, out),
                false => self.end(Ending::NoTls, out),
            };
        }

        let limit = |name: &str| {
            let limit =
                features.get_child("limits", ns::STREAM_LIMITS)?.get_child(name, ns::STREAM_LIMITS)?;
            limit.text().trim().parse::<u32>().ok().filter(|number| *number > 0)
        };
        self.offer = Offer {
            has_management: features.has_child("sm", ns::STREAM_MANAGEMENT),
            max_bytes: limit("max-bytes").and_then(|bytes| usize::try_from(bytes).ok()),
            idle: limit("idle-seconds").map(|seconds| Duration::from_secs(seconds.into())),
        };

        let has_external = features
            .get_child("mechanisms", ns::SASL)
            .is_some_and(|list| list.children().any(|mechanism| mechanism.text().trim() == "EXTERNAL"));
        if self.authentication.is_some() {
            self.enable_management(out);
        } else if has_external && matches!(self.purpose, Purpose::Send { use_external: true, .. }) {
            // XEP-0178 §3 permits an empty identity, but older servers need the domain.
            let identity = STANDARD.encode(self.pair.local().as_str());
            let auth = format!("<auth xmlns='{}' mechanism='EXTERNAL'>{identity}</auth>", ns::SASL);
            self.send(auth, State::Sasl, out);
        } else {
            // Servers also accept dialback without announcing it.
            self.begin_dialback(out);
        }
    }

    /// Sends the own key (XEP-0220 §2.1.1), or the key that is to be verified (§2.1.2).
    fn begin_dialback(&mut self, out: &mut Vec<OutgoingAction>) {
        let (name, id, key) = match (&self.purpose, &self.stream_id) {
            (Purpose::Verify { stream_id, key }, _) => ("verify", Some(stream_id), key.clone()),
            (Purpose::Send { secret: Some(secret), .. }, Some(id)) => {
                ("result", None, dialback::key(secret, &self.pair, id))
            }
            (Purpose::Send { secret: None, .. }, _) => return self.end(Ending::NoSecret, out),
            (Purpose::Send { .. }, None) => return self.end(Ending::NoStreamId, out),
        };
        let mut request = format!("<db:{name}").into_bytes();
        write_attribute("from", self.pair.local().as_str(), &mut request);
        write_attribute("to", self.pair.remote().as_str(), &mut request);
        if let Some(id) = id {
            write_attribute("id", id, &mut request);
        }
        request.push(b'>');
        write_text(&key, &mut request);
        request.extend_from_slice(format!("</db:{name}>").as_bytes());
        self.send(request, State::Dialback, out);
    }

    /// Accepts only the answer to the request of this stream (XEP-0220 §2.1.3, §2.1.4).
    fn read_dialback(&mut self, answer: &Element, out: &mut Vec<OutgoingAction>) {
        let is_requested = match &self.purpose {
            Purpose::Send { .. } => answer.name() == "result",
            Purpose::Verify { stream_id, .. } => {
                answer.name() == "verify" && answer.attr("id") == Some(stream_id.as_str())
            }
        };
        if !is_requested
            || !is_domain(answer.attr("from"), self.pair.remote())
            || !is_domain(answer.attr("to"), self.pair.local())
        {
            return;
        }

        match (answer.attr("type"), &self.purpose) {
            // Without a type, the element is a request.
            (None, _) => {}
            (Some(verdict @ ("valid" | "invalid")), Purpose::Verify { .. }) => {
                out.push(OutgoingAction::Verified(verdict == "valid"));
                self.send(closing_bytes(None), State::Closing, out);
            }
            (Some("valid"), Purpose::Send { .. }) => {
                self.authentication = Some(Authentication::Dialback);
                self.offer.max_bytes =
                    self.offer.max_bytes.filter(|bytes| *bytes >= MIN_STANZA_BYTES_WITH_DIALBACK);
                self.enable_management(out);
            }
            (Some(verdict), _) => {
                let error = answer.children().find(|child| child.name() == "error");
                self.end(Ending::DialbackRefused(error.map_or_else(|| printable(verdict), describe)), out);
            }
        }
    }

    fn enable_management(&mut self, out: &mut Vec<OutgoingAction>) {
        if self.offer.has_management {
            self.send(format!("<enable xmlns='{}'/>", ns::STREAM_MANAGEMENT), State::Enabling, out);
        } else {
            self.establish(out);
        }
    }

    fn establish(&mut self, out: &mut Vec<OutgoingAction>) {
        let Some(authentication) = self.authentication else { return };
        self.state = State::Established;
        out.push(OutgoingAction::Established(Agreement {
            authentication,
            confirmation: if self.received.is_some() { Method::Acknowledgements } else { Method::Pings },
            max_stanza_bytes: self.offer.max_bytes.unwrap_or(DEFAULT_MAX_STANZA_BYTES).max(MIN_STANZA_BYTES),
            idle: self.offer.idle,
        }));
    }

    fn fail(&mut self, condition: StreamCondition, text: &str, out: &mut Vec<OutgoingAction>) {
        self.end(Ending::OwnError(StreamError::new(condition, text)), out);
    }

    /// Sends the end of the stream, if it is open, and closes the connection.
    fn end(&mut self, ending: Ending, out: &mut Vec<OutgoingAction>) {
        if !matches!(self.state, State::Connecting | State::Closing) {
            let error = match &ending {
                Ending::OwnError(error) => Some(error),
                _ => None,
            };
            out.push(OutgoingAction::Send(closing_bytes(error)));
        }
        self.close(ending, out);
    }

    fn close(&mut self, ending: Ending, out: &mut Vec<OutgoingAction>) {
        self.state = State::Ended;
        out.push(OutgoingAction::Close(ending));
    }
}

impl std::fmt::Debug for OutgoingMachine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OutgoingMachine")
            .field("pair", &self.pair)
            .field("state", &self.state)
            .finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Purpose {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Purpose::Send { .. } => "Send",
            Purpose::Verify { .. } => "Verify",
        })
    }
}

/// Whether an attribute names `domain`, in any of its forms (RFC 7622 §3.2).
fn is_domain(attribute: Option<&str>, domain: &DomainRef) -> bool {
    attribute
        .and_then(|text| DomainPart::new(text).ok())
        .is_some_and(|named| named.as_str() == domain.as_str())
}

/// The condition and the text of a stream, SASL or stanza error.
fn describe(error: &Element) -> String {
    let condition = error.children().find(|child| child.name() != "text");
    // `<see-other-host/>` has its information in the condition.
    let text = error.children().find(|child| child.name() == "text").or(condition).map(Element::text);
    let name = condition.map_or("undefined-condition", Element::name);
    match text.as_deref().map(str::trim) {
        None | Some("") => printable(name),
        Some(text) => printable(&format!("{name}: {text}")),
    }
}

/// A text of the other server in a form that is safe for logs and terminals.
fn printable(text: &str) -> String {
    text.chars().take(MAX_TEXT_CHARS).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::jid::Jid;

    const HEADER: &str = "<?xml version='1.0'?><stream:stream xmlns='jabber:server' xmlns:db='jabber:server:dialback' \
         xmlns:stream='http://etherx.jabber.org/streams' id='s1' xml:lang='en_US' version='1.0'>";
    const STARTTLS: &str =
        "<stream:features><starttls xmlns='urn:ietf:params:xml:ns:xmpp-tls'/></stream:features>";
    const PROCEED: &str = "<proceed xmlns='urn:ietf:params:xml:ns:xmpp-tls'/>";
    const EXTERNAL: &str = "<stream:features><mechanisms xmlns='urn:ietf:params:xml:ns:xmpp-sasl'>\
         <mechanism>EXTERNAL</mechanism></mechanisms></stream:features>";
    const SUCCESS: &str = "<success xmlns='urn:ietf:params:xml:ns:xmpp-sasl'/>";
    const FAILURE: &str =
        "<failure xmlns='urn:ietf:params:xml:ns:xmpp-sasl'><not-authorized/><text>expired</text></failure>";
    const NOTHING: &str = "<stream:features/>";
    const MANAGEMENT: &str = "<stream:features><sm xmlns='urn:xmpp:sm:3'/><limits xmlns='urn:xmpp:stream-limits:0'>\
         <max-bytes>20000</max-bytes><idle-seconds>40</idle-seconds></limits></stream:features>";
    const ENABLED: &str = "<enabled xmlns='urn:xmpp:sm:3'/>";
    const VALID: &str = "<db:result from='B.example' to='a.example' type='valid'/>";
    const SECRET: [u8; 32] = [7; 32];
    const SEND: Purpose = Purpose::Send { secret: Some(SECRET), use_external: true };

    fn pair() -> Pair {
        Pair::of(&Jid::new("a.example").unwrap(), &Jid::new("b.example").unwrap())
    }

    /// A machine, with all actions that it has returned.
    struct Shell(OutgoingMachine, Vec<OutgoingAction>);

    impl Shell {
        fn new(purpose: Purpose, first: OutgoingInput<'_>) -> Self {
            Shell(OutgoingMachine::new(pair(), purpose), Vec::new()).input(first)
        }

        fn encrypted() -> Self {
            Shell::new(SEND, OutgoingInput::TlsEstablished)
        }

        fn input(mut self, input: OutgoingInput<'_>) -> Self {
            self.0.handle(input, &mut self.1);
            self
        }

        fn read(self, parts: &[&str]) -> Self {
            self.input(OutgoingInput::Bytes(parts.concat().as_bytes()))
        }

        fn sent(&self) -> String {
            let sent = self.1.iter().filter_map(|action| match action {
                OutgoingAction::Send(bytes) => Some(&bytes[..]),
                _ => None,
            });
            String::from_utf8(sent.flatten().copied().collect()).unwrap()
        }

        fn agreement(&self) -> Option<Agreement> {
            self.1.iter().find_map(|action| match action {
                OutgoingAction::Established(agreement) => Some(*agreement),
                _ => None,
            })
        }

        fn ending(&self) -> &Ending {
            let Some(OutgoingAction::Close(ending)) = self.1.last() else { panic!("{:?}", self.1) };
            ending
        }
    }

    #[test]
    fn a_certificate_authenticates_the_stream_after_starttls() {
        // Plaintext after `<proceed/>` must not count as a part of the encrypted stream.
        let shell =
            Shell::new(SEND, OutgoingInput::Connected).read(&[HEADER, STARTTLS, PROCEED, HEADER, EXTERNAL]);
        assert_eq!(shell.1.last(), Some(&OutgoingAction::StartTls));
        assert!(shell.sent().contains("xmlns:db='jabber:server:dialback' from='a.example' to='b.example'"));
        let shell = shell.input(OutgoingInput::TlsEstablished).read(&[HEADER, EXTERNAL]);
        assert!(shell.sent().ends_with("mechanism='EXTERNAL'>YS5leGFtcGxl</auth>"));
        let shell = shell.read(&[SUCCESS, "\n"]).read(&[HEADER, MANAGEMENT, ENABLED]);
        let agreement = Agreement {
            authentication: Authentication::Certificate,
            confirmation: Method::Acknowledgements,
            max_stanza_bytes: 20_000,
            idle: Some(Duration::from_secs(40)),
        };
        assert_eq!(shell.agreement(), Some(agreement));
        let shell = shell.read(&["<message/><r xmlns='urn:xmpp:sm:3'/><a xmlns='urn:xmpp:sm:3' h='3'/>"]);
        assert!(shell.1.contains(&OutgoingAction::Discarded) && shell.sent().ends_with(" h='1'/>"));
        assert_eq!(shell.1.last(), Some(&OutgoingAction::Acknowledged(Count(3))));
    }

    #[test]
    fn nothing_is_authenticated_without_tls() {
        let shell = Shell::new(SEND, OutgoingInput::Connected).read(&[HEADER, EXTERNAL, SUCCESS, VALID]);
        assert_eq!(shell.ending(), &Ending::NoTls);
        assert!(!shell.sent().contains("<auth") && !shell.sent().contains("<db:"));
    }

    #[test]
    fn dialback_follows_a_refusal_or_a_missing_offer() {
        let request = format!(
            "<db:result from='a.example' to='b.example'>{}</db:result>",
            dialback::key(&SECRET, &pair(), "s1")
        );
        let old = HEADER.replace(" version='1.0'>", ">");
        for start in [&[HEADER, EXTERNAL, FAILURE][..], &[HEADER, NOTHING], &[old.as_str()]] {
            let shell = Shell::encrypted().read(start);
            assert!(shell.sent().ends_with(&request), "{}", shell.sent());
            let agreement = shell.read(&[VALID]).agreement().unwrap();
            assert_eq!(
                (agreement.authentication, agreement.confirmation),
                (Authentication::Dialback, Method::Pings)
            );
        }
        let shell = Shell::encrypted().read(&[HEADER, MANAGEMENT, VALID, "<failed xmlns='urn:xmpp:sm:3'/>"]);
        let agreement = shell.agreement().unwrap();
        assert_eq!(
            (agreement.confirmation, agreement.max_stanza_bytes),
            (Method::Pings, DEFAULT_MAX_STANZA_BYTES)
        );
    }

    #[test]
    fn only_the_answer_to_the_own_request_counts() {
        assert_eq!(Shell::encrypted().read(&[HEADER, VALID, SUCCESS, ENABLED]).agreement(), None);
        for change in [("B.", "c."), ("'a.", "'c."), ("result", "verify"), (" type='valid'", "")] {
            let shell = Shell::encrypted().read(&[HEADER, NOTHING, &VALID.replace(change.0, change.1)]);
            assert_eq!(shell.agreement(), None, "{change:?}");
        }
        let verdict = |answer: &str| {
            let purpose = Purpose::Verify { stream_id: "i'1".into(), key: "<k".into() };
            let shell = Shell::new(purpose, OutgoingInput::TlsEstablished).read(&[HEADER, EXTERNAL]);
            assert!(shell.sent().ends_with(">&lt;k</db:verify>"), "{}", shell.sent());
            shell.read(&[answer]).1.iter().find_map(|action| match action {
                OutgoingAction::Verified(is_valid) => Some(*is_valid),
                _ => None,
            })
        };
        let answer = "<db:verify from='b.example' to='a.example' id=\"i'1\" type='valid'/>";
        assert_eq!(verdict(answer), Some(true));
        assert_eq!(verdict(&answer.replace("valid", "invalid")), Some(false));
        assert_eq!(verdict(&answer.replace("'1", "'2")), None);
        assert_eq!(verdict(VALID), None);
    }

    #[test]
    fn refusals_keep_their_reason() {
        let ending = |parts: &[&str]| Shell::encrypted().read(parts).ending().to_string();
        let error = format!(
            "<stream:error><host-unknown xmlns='{0}'/><text xmlns='{0}'>not\nhere{1}</text></stream:error>",
            ns::STREAM_ERRORS,
            "!".repeat(9000)
        );
        let text = ending(&[HEADER, &error]);
        assert!(text.contains("host-unknown: not here!") && text.len() < 300, "{text}");
        assert_eq!(ending(&[&HEADER.replace(" id='s1' xml:lang='en_US' version='1.0'", ""), &error]), text);
        let refusal = "<db:result from='b.example' to='a.example' type='error'><error type='cancel'>\
             <remote-server-timeout xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error></db:result>";
        assert!(ending(&[HEADER, NOTHING, refusal]).ends_with("(remote-server-timeout)"));
        assert!(ending(&[&HEADER.replace("'jabber:server'", "'jabber:client'")]).contains("for clients"));
        assert!(ending(&[&HEADER.replace(" id='s1'", ""), NOTHING]).contains("no id"));
        assert!(ending(&["HTTP/1.1 400 Bad Request"]).contains("not-well-formed"));
    }

    const PHRASES: [&str; 14] = [
        HEADER,
        STARTTLS,
        PROCEED,
        EXTERNAL,
        SUCCESS,
        FAILURE,
        NOTHING,
        MANAGEMENT,
        ENABLED,
        VALID,
        "<r xmlns='urn:xmpp:sm:3'/>",
        "<a xmlns='urn:xmpp:sm:3' h='1'/>",
        "<message/>",
        "</stream:stream>",
    ];

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        /// The phrases follow the beginning of a valid negotiation, so that they arrive in each state.
        #[test]
        fn any_order_of_elements_has_the_same_safe_result_in_any_pieces(
            valid in 0..7_usize,
            phrases in prop::collection::vec(prop::sample::select(&PHRASES[..]), 0..8),
            piece in 1..40_usize,
            is_encrypted: bool,
        ) {
            let text = [HEADER, EXTERNAL, SUCCESS, HEADER, MANAGEMENT, ENABLED][..valid].concat() + &phrases.concat();
            let start = || match is_encrypted {
                true => Shell::encrypted(),
                false => Shell::new(SEND, OutgoingInput::Connected),
            };
            let whole = start().read(&[&text]);
            let pieces = text.as_bytes().chunks(piece).fold(start(), |shell, bytes| shell.input(OutgoingInput::Bytes(bytes)));
            prop_assert_eq!(&whole.1, &pieces.1);
            if whole.agreement().is_some() {
                prop_assert!(is_encrypted && (text.contains(SUCCESS) || text.contains(VALID)));
            }
            let close = whole.1.iter().position(|action| matches!(action, OutgoingAction::Close(_)));
            prop_assert!(close.is_none_or(|index| index + 1 == whole.1.len()));
        }
    }
}
