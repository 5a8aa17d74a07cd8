//! PURE: the stream of an external component that connects to the server (XEP-0114, the method "accept").
//!
//! The stream consists of the headers, a handshake and stanzas. The component's content namespace is `jabber:component:accept`.
//! Its elements are passed on in `jabber:client`, and stanzas for clients can be sent to it unchanged.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use minidom::Element;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use subtle::ConstantTimeEq;

use super::error::{StreamCondition, StreamError};
use super::machine::MAX_WAITING_BYTES;
use crate::entropy::Entropy;
use crate::jid::{BareJid, DomainPart};
use crate::ns;
use crate::sasl::Secret;
use crate::time::Timestamp;
use crate::xml::limits::Limits;
use crate::xml::reader::{StreamHeader, StreamReader, XmlEvent};
use crate::xml::writer::{write_attribute, write_element};

/// Number of random octets in a stream id. The handshake contains the id, so it cannot be used again on another stream.
const STREAM_ID_BYTES: usize = 16;

/// The end tag of the server's stream (RFC 6120 §4.4).
const STREAM_END: &[u8] = b"</stream:stream>";

/// The settings for component streams.
#[derive(Debug, Clone)]
pub struct ComponentConfig {
    /// The domains of the components with their secrets.
    pub domains: Vec<(DomainPart, Secret)>,
    /// Limits for XML before the handshake.
    pub limits_before: Limits,
    /// Limits for XML after the handshake.
    pub limits_after: Limits,
    /// Maximum time from the start of the connection to the handshake.
    pub handshake_timeout: Duration,
}

/// An input for [`ComponentMachine::handle`]. An input that does not match the state is ignored.
#[derive(Debug)]
pub enum ComponentInput<'a> {
    /// Decrypted bytes from the component.
    Bytes(&'a [u8]),
    /// The answer to [`ComponentAction::Attach`].
    Attached(Result<(), StreamError>),
    /// The time may have reached [`ComponentMachine::deadline`].
    Timer,
    /// The connection is closed or lost.
    PeerClosed,
    /// The server closes the stream with an error.
    Fail(StreamError),
}

/// An action for the connection. Actions must be performed in order.
#[derive(Debug, PartialEq)]
pub enum ComponentAction {
    /// Send these bytes.
    Send(Bytes),
    /// The handshake is valid. Attach the component to this domain and answer with [`ComponentInput::Attached`].
    Attach(DomainPart),
    /// A first-level element of an attached component, in the namespace `jabber:client`.
    Element(Element),
    /// The condition of the stream error with which the stream ends. This is only for metrics and logs.
    StreamFailed(StreamCondition),
    /// Flush the output, then close the connection. This is the last action of each stream.
    Close,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// The component must send its header.
    Header,
    /// The server has sent its header, and the component must send the handshake.
    Handshake,
    /// The machine waits for [`ComponentInput::Attached`].
    Attaching,
    Established,
    Ended,
}

/// The protocol of a component's connection, without the socket.
pub struct ComponentMachine {
    config: Arc<ComponentConfig>,
    state: State,
    reader: StreamReader,
    /// The stream id in the server's header.
    id: String,
    /// The index of the domain in the configuration, after the header was read.
    domain: Option<usize>,
    header_sent: bool,
    /// Bytes that have arrived while the machine waits for an answer.
    waiting: Vec<u8>,
    deadline: Timestamp,
}

impl ComponentMachine {
    /// Creates the machine for a new connection. `seed` must be random, and is only used once.
    pub fn new(config: Arc<ComponentConfig>, seed: [u8; 32], now: Timestamp) -> Self {
        ComponentMachine {
            state: State::Header,
            reader: StreamReader::new(config.limits_before).with_content(ns::COMPONENT_ACCEPT),
            id: Entropy::from_seed(seed).token(STREAM_ID_BYTES),
            domain: None,
            header_sent: false,
            waiting: Vec::new(),
            deadline: now.after(config.handshake_timeout),
            config,
        }
    }

    /// Changes the limits of an attached component.
    pub fn set_limits(&mut self, limits: Limits) {
        self.reader.set_limits(limits);
    }

    /// Processes an input at the time `now` and appends the resulting actions to `out`.
    pub fn handle(&mut self, input: ComponentInput<'_>, now: Timestamp, out: &mut Vec<ComponentAction>) {
        match input {
            ComponentInput::Bytes(bytes) => self.read(bytes, out),
            ComponentInput::Attached(result) if self.state == State::Attaching => match result {
                Ok(()) => {
                    out.push(ComponentAction::Send(Bytes::from_static(b"<handshake/>")));
                    self.reader.set_limits(self.config.limits_after);
                    self.state = State::Established;
                    let waiting = std::mem::take(&mut self.waiting);
                    self.read(&waiting, out);
                }
                Err(error) => self.fail(&error, out),
            },
            ComponentInput::Attached(_) => {}
            ComponentInput::Timer => {
                if self.deadline().is_some_and(|deadline| now >= deadline) {
                    let text = "the handshake timed out";
                    self.fail(&StreamError::new(StreamCondition::ConnectionTimeout, text), out);
                }
            }
            ComponentInput::PeerClosed => self.close(out),
            ComponentInput::Fail(error) => self.fail(&error, out),
        }
    }

    /// The time at which the caller must send [`ComponentInput::Timer`]: the end of the time for the handshake.
    pub fn deadline(&self) -> Option<Timestamp> {
        (!matches!(self.state, State::Established | State::Ended)).then_some(self.deadline)
    }

    /// The domain that the component has requested. `None` before its header was read, or if the domain is not configured.
    pub fn domain(&self) -> Option<&DomainPart> {
        self.config.domains.get(self.domain?).map(|(domain, _)| domain)
    }

    /// Whether the handshake is complete and the stream is open.
    pub fn is_established(&self) -> bool {
        self.state == State::Established
    }

    /// Whether the stream has ended: [`ComponentAction::Close`] was returned.
    pub fn is_ended(&self) -> bool {
        self.state == State::Ended
    }

    fn read(&mut self, mut input: &[u8], out: &mut Vec<ComponentAction>) {
        loop {
            match self.state {
                State::Ended => return,
                State::Attaching if self.waiting.len() + input.len() > MAX_WAITING_BYTES => {
                    let text = "too much data was sent before the handshake response";
                    return self.fail(&StreamError::new(StreamCondition::PolicyViolation, text), out);
                }
                State::Attaching => return self.waiting.extend_from_slice(input),
                State::Header | State::Handshake | State::Established => {}
            }

            match self.reader.next(&mut input) {
                Ok(None) => return,
                Ok(Some(XmlEvent::StreamStart(header))) => self.open(&header, out),
                Ok(Some(XmlEvent::StreamEnd)) => return self.end(out),
                // A stream error from the peer ends its stream (RFC 6120 §4.9.1.1). It needs no answer.
                Ok(Some(XmlEvent::Element(element))) if element.is("error", ns::STREAM) => {
                    return self.end(out);
                }
                Ok(Some(XmlEvent::Element(element))) => self.element(element, out),
                Err(error) => {
                    return self.fail(&StreamError::new(error.condition(), error.to_string()), out);
                }
            }
        }
    }

    /// Processes the component's header. Its `to` is the domain that the component requests (§3). It has no version.
    fn open(&mut self, header: &StreamHeader, out: &mut Vec<ComponentAction>) {
        let content = header.content_namespace.as_deref();
        if header.namespace != ns::STREAM || content != Some(ns::COMPONENT_ACCEPT) {
            let text = "this listener is for streams of jabber:component:accept";
            return self.fail(&StreamError::new(StreamCondition::InvalidNamespace, text), out);
        }
        if header.name != "stream" {
            return self.fail(&StreamCondition::BadFormat.into(), out);
        }
        let to = header.to.as_deref().and_then(|to| BareJid::new(to).ok()).filter(|to| to.node().is_none());
        self.domain = to.and_then(|to| {
            self.config.domains.iter().position(|(domain, _)| domain.as_str() == to.domain().as_str())
        });
        if self.domain.is_none() {
            let text = "no component is configured for that domain";
            return self.fail(&StreamError::new(StreamCondition::HostUnknown, text), out);
        }
        let header = self.header();
        out.push(ComponentAction::Send(header));
        self.state = State::Handshake;
    }

    /// The server's header. It has no version, as in §3, because there are no stream features.
    fn header(&mut self) -> Bytes {
        let mut header = b"<?xml version='1.0'?><stream:stream".to_vec();
        write_attribute("xmlns", ns::COMPONENT_ACCEPT, &mut header);
        write_attribute("xmlns:stream", ns::STREAM, &mut header);
        write_attribute("id", &self.id, &mut header);
        if let Some(domain) = self.domain() {
            write_attribute("from", domain.as_str(), &mut header);
        }
        header.push(b'>');
        self.header_sent = true;
        Bytes::from(header)
    }

    fn element(&mut self, element: Element, out: &mut Vec<ComponentAction>) {
        if self.state == State::Established {
            return out.push(ComponentAction::Element(element));
        }
        let Some((domain, secret)) = self.domain.and_then(|domain| self.config.domains.get(domain)) else {
            return;
        };
        let right = element.is("handshake", ns::CLIENT) && is_handshake(&element.text(), &self.id, secret);
        if right {
            out.push(ComponentAction::Attach(domain.clone()));
            self.state = State::Attaching;
        } else {
            // Stanzas before the handshake get the same error (RFC 6120 §4.9.3.12).
            self.fail(&StreamCondition::NotAuthorized.into(), out);
        }
    }

    fn fail(&mut self, error: &StreamError, out: &mut Vec<ComponentAction>) {
        if self.state == State::Ended {
            return;
        }
        if !self.header_sent {
            // §3: the server sends header, error and end tag, even if the component's header is invalid.
            let header = self.header();
            out.push(ComponentAction::Send(header));
        }
        out.push(ComponentAction::Send(closing_bytes(Some(error))));
        out.push(ComponentAction::StreamFailed(error.condition));
        self.close(out);
    }

    fn end(&mut self, out: &mut Vec<ComponentAction>) {
        if self.header_sent {
            out.push(ComponentAction::Send(closing_bytes(None)));
        }
        self.close(out);
    }

    fn close(&mut self, out: &mut Vec<ComponentAction>) {
        if self.state != State::Ended {
            self.state = State::Ended;
            self.waiting = Vec::new();
            out.push(ComponentAction::Close);
        }
    }
}

/// Whether `text` is the hexadecimal SHA-1 hash of the stream id and the secret (§3). The comparison takes the same
/// time for all texts of the right length.
fn is_handshake(text: &str, id: &str, secret: &Secret) -> bool {
    let text = text.trim().to_ascii_lowercase();
    handshake(id, secret).as_bytes().ct_eq(text.as_bytes()).into()
}

/// The handshake for this stream id and secret (§3): the SHA-1 hash of both, in lower-case hexadecimal.
pub fn handshake(id: &str, secret: &Secret) -> String {
    HEXLOWER.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, [id, secret.expose()].concat().as_bytes()).as_ref())
}

/// The stream error, if there is one, and the end tag.
pub fn closing_bytes(error: Option<&StreamError>) -> Bytes {
    let mut out = Vec::new();
    if let Some(error) = error {
        write_element(&error.to_element(), ns::COMPONENT_ACCEPT, &mut out);
    }
    out.extend_from_slice(STREAM_END);
    Bytes::from(out)
}

impl std::fmt::Debug for ComponentMachine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ComponentMachine")
            .field("domain", &self.domain())
            .field("state", &self.state)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Timestamp = Timestamp::from_millis(1_000_000);
    const HEADER: &str = "<?xml version='1.0'?><stream:stream xmlns='jabber:component:accept' \
         xmlns:stream='http://etherx.jabber.org/streams' to='plays.shakespeare.lit'>";

    /// A machine, with all actions that it has returned.
    struct Shell(ComponentMachine, Vec<ComponentAction>);

    impl Shell {
        fn new() -> Self {
            let domain = |name| DomainPart::new(name).unwrap().into_owned();
            let config = ComponentConfig {
                domains: vec![
                    (domain("irc.shakespeare.lit"), Secret::new("another secret")),
                    (domain("plays.shakespeare.lit"), Secret::new("a plain secret")),
                ],
                limits_before: Limits::BEFORE_LOGIN,
                limits_after: Limits::AFTER_LOGIN,
                handshake_timeout: Duration::from_secs(10),
            };
            Shell(ComponentMachine::new(Arc::new(config), [42; 32], START), Vec::new())
        }

        fn handle(&mut self, input: ComponentInput<'_>) {
            self.0.handle(input, START, &mut self.1);
        }

        fn bytes(mut self, bytes: &str) -> Self {
            self.handle(ComponentInput::Bytes(bytes.as_bytes()));
            self
        }

        fn sent(&self) -> String {
            let sent = self.1.iter().filter_map(|action| match action {
                ComponentAction::Send(bytes) => Some(&bytes[..]),
                _ => None,
            });
            String::from_utf8(sent.flatten().copied().collect()).unwrap()
        }

        fn greeted() -> (Self, String) {
            let shell = Shell::new().bytes(HEADER);
            let sent = shell.sent();
            let (_, rest) = sent.split_once("id='").unwrap();
            let id = rest.split('\'').next().unwrap().to_owned();
            assert!(sent.contains(" from='plays.shakespeare.lit'>") && !sent.contains("version='1.0'>"));
            (shell, id)
        }

        fn attached() -> Self {
            let (shell, id) = Shell::greeted();
            let hash = handshake(&id, &Secret::new("a plain secret"));
            let mut shell = shell.bytes(&format!("<handshake>{hash}</handshake>"));
            shell.handle(ComponentInput::Attached(Ok(())));
            shell
        }

        fn failed(&self, condition: StreamCondition) {
            assert!(self.1.contains(&ComponentAction::StreamFailed(condition)), "{:?}", self.1);
            assert!(self.sent().ends_with("</stream:error></stream:stream>"), "{}", self.sent());
            assert_eq!(self.sent().matches("<stream:stream").count(), 1, "{}", self.sent());
            assert_eq!(self.1.last(), Some(&ComponentAction::Close));
            assert!(self.0.is_ended());
        }
    }

    /// XEP-0114 §3: header, handshake, acknowledgement and stanzas.
    #[test]
    fn a_component_connects_and_its_stanzas_are_told_as_a_clients() {
        let shell = Shell::attached();
        assert!(shell.0.is_established());
        let attach = ComponentAction::Attach(DomainPart::new("plays.shakespeare.lit").unwrap().into_owned());
        assert!(shell.1.contains(&attach));
        assert!(shell.sent().ends_with("<handshake/>"));
        let shell = shell.bytes(
            "<message from='a@plays.shakespeare.lit' to='b@c'><body>hi</body>\
             <x xmlns='urn:x'><body xmlns='jabber:component:accept'/></x></message>",
        );
        let Some(ComponentAction::Element(message)) = shell.1.last() else { panic!("{:?}", shell.1) };
        assert!(message.is("message", ns::CLIENT));
        assert_eq!(message.get_child("body", ns::CLIENT).unwrap().text(), "hi");
        assert!(message.get_child("x", "urn:x").unwrap().has_child("body", ns::CLIENT));
        let shell = shell.bytes("</stream:stream>");
        assert!(shell.sent().ends_with("</stream:stream>") && shell.0.is_ended());
    }

    /// The example of §3. Its secret is "test".
    #[test]
    fn the_handshake_is_the_sha_1_of_id_and_secret() {
        let hash = handshake("3BF96D32", &Secret::new("test"));
        assert_eq!(hash, "aaee83c26aeeafcbabeabfcbcd50df997e0a2a1e");
    }

    #[test]
    fn a_handshake_in_capitals_will_do_and_a_wrong_one_will_not() {
        let (shell, id) = Shell::greeted();
        let right = handshake(&id, &Secret::new("a plain secret")).to_uppercase();
        let shell = shell.bytes(&format!("<handshake>{right}</handshake>"));
        assert!(matches!(shell.1.last(), Some(ComponentAction::Attach(_))));
        for wrong in [
            format!("<handshake>{}</handshake>", handshake(&id, &Secret::new("another secret"))),
            format!("<handshake>{}</handshake>", handshake("other", &Secret::new("a plain secret"))),
            "<handshake/>".to_owned(),
            format!("<handshake xmlns='urn:x'>{right}</handshake>"),
            "<message from='a@plays.shakespeare.lit' to='b@c'/>".to_owned(),
        ] {
            let shell = Shell::greeted().0.bytes(&wrong);
            shell.failed(StreamCondition::NotAuthorized);
            assert!(!shell.1.iter().any(|action| matches!(action, ComponentAction::Attach(_))), "{wrong}");
        }
    }

    /// §3: after an invalid header, the server sends header, error and end tag.
    #[test]
    fn wrong_headers_are_answered_with_a_header_and_an_error() {
        let header = |change: (&str, &str)| Shell::new().bytes(&HEADER.replace(change.0, change.1));
        header(("plays.", "no.")).failed(StreamCondition::HostUnknown);
        header((" to='plays.shakespeare.lit'", "")).failed(StreamCondition::HostUnknown);
        header(("plays.", "a@plays.")).failed(StreamCondition::HostUnknown);
        header(("component:accept", "client")).failed(StreamCondition::InvalidNamespace);
        header(("component:accept", "component:connect")).failed(StreamCondition::InvalidNamespace);
        header(("<stream:stream ", "<stream:flow ")).failed(StreamCondition::BadFormat);
    }

    #[test]
    fn a_refused_attachment_ends_the_stream() {
        let (shell, id) = Shell::greeted();
        let hash = handshake(&id, &Secret::new("a plain secret"));
        let mut shell = shell.bytes(&format!("<handshake>{hash}</handshake>"));
        shell.handle(ComponentInput::Attached(Err(StreamCondition::Conflict.into())));
        shell.failed(StreamCondition::Conflict);
    }

    #[test]
    fn what_comes_before_the_answer_waits_within_a_bound() {
        let begun = || {
            let (shell, id) = Shell::greeted();
            let hash = handshake(&id, &Secret::new("a plain secret"));
            shell.bytes(&format!("<handshake>{hash}</handshake><presence to='a@b'/>"))
        };
        let mut shell = begun();
        assert!(matches!(shell.1.last(), Some(ComponentAction::Attach(_))));
        shell.handle(ComponentInput::Attached(Ok(())));
        assert!(matches!(shell.1.last(), Some(ComponentAction::Element(_))));
        begun().bytes(&" ".repeat(MAX_WAITING_BYTES)).failed(StreamCondition::PolicyViolation);
    }

    #[test]
    fn the_time_for_the_handshake_is_bounded() {
        let (mut shell, _) = Shell::greeted();
        let deadline = shell.0.deadline().unwrap();
        shell.handle(ComponentInput::Timer);
        assert!(!shell.0.is_ended(), "too early");
        shell.0.handle(ComponentInput::Timer, deadline, &mut shell.1);
        shell.failed(StreamCondition::ConnectionTimeout);
        assert_eq!(Shell::attached().0.deadline(), None);
    }

    #[test]
    fn limits_hold_before_and_after_the_handshake() {
        let long = format!("<handshake>{}</handshake>", "a".repeat(Limits::BEFORE_LOGIN.stanza_bytes));
        Shell::greeted().0.bytes(&long).failed(StreamCondition::PolicyViolation);
        let body = |bytes| format!("<message><body>{}</body></message>", "a".repeat(bytes));
        let mut shell = Shell::attached().bytes(&body(Limits::BEFORE_LOGIN.stanza_bytes));
        assert!(matches!(shell.1.last(), Some(ComponentAction::Element(_))));
        shell.0.set_limits(Limits::BEFORE_LOGIN);
        shell.bytes(&body(Limits::BEFORE_LOGIN.stanza_bytes)).failed(StreamCondition::PolicyViolation);
    }

    #[test]
    fn no_secret_is_shown() {
        let shell = Shell::new();
        assert!(!format!("{:?} {:?}", shell.0, shell.0.config).contains("plain secret"));
    }
}
