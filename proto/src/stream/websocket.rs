//! Streams over a WebSocket (RFC 7395): parses messages into elements.

use minidom::Element;

use super::action::Output;
use super::error::{StreamCondition, StreamError};
use super::frames::{self, Frame, FrameReader};
use super::framing::Framing;
use super::machine::{StreamMachine, next_event};
use super::observer::Part;
use super::state::State;
use crate::ns;
use crate::xml::build::ElementExt as _;
use crate::xml::error::XmlError;
use crate::xml::reader::{StreamHeader, StreamReader, XmlEvent};

/// Number of bytes of a message that are unmasked at a time.
const CHUNK_BYTES: usize = 1024;

const ONE_ELEMENT: &str = "a WebSocket message must contain exactly one complete element";

/// Additional state of a stream over a WebSocket.
#[derive(Debug, Default)]
pub(super) struct WebSocket {
    frames: FrameReader,
    /// Whether a byte of the current message was read, apart from leading whitespace.
    begun: bool,
    /// The element of the current message, if it is complete.
    element: Option<Element>,
    /// The status code of the server's close frame; `None` for the normal code.
    code: Option<u16>,
    /// Whether the close frame was sent, or the connection is lost.
    pub(super) closed: bool,
}

impl WebSocket {
    /// Writes the close frame, if it was not written before.
    pub(super) fn close(&mut self, out: &mut Output<'_>) {
        if !self.closed {
            self.closed = true;
            frames::write_close(self.code.unwrap_or(frames::NORMAL), out.bytes());
        }
    }
}

impl StreamMachine {
    pub(super) fn read_frames(&mut self, mut input: &[u8], out: &mut Output<'_>) {
        let mut chunk = [0; CHUNK_BYTES];
        loop {
            match self.state {
                State::Ended => return,
                _ if self.state.waits() => return self.buffer_input(input, out),
                _ => {}
            }

            self.reader.set_skipping(self.jid().is_some());
            let limit = self.reader.hard_limit();
            let Some(websocket) = &mut self.websocket else { return };
            match websocket.frames.next(&mut input, limit, &mut chunk) {
                Ok(None) => return,
                Ok(Some(Frame::Text(count))) => self.document_bytes(&chunk[..count], out),
                Ok(Some(Frame::End)) => self.document_end(input, out),
                Ok(Some(Frame::Ping(payload))) => frames::write_pong(&payload, out.bytes()),
                Ok(Some(Frame::Close(code))) => {
                    // The stream ends with the connection, even if the client has not closed it (RFC 7395 §3.6). The
                    // server answers with the same status code (RFC 6455 §5.5.1).
                    websocket.code = code;
                    return self.close(out);
                }
                Err(violation) => {
                    let condition = match violation.code {
                        frames::TOO_BIG | frames::POLICY => StreamCondition::PolicyViolation,
                        _ => StreamCondition::BadFormat,
                    };
                    let error = StreamError::new(condition, violation.text);
                    return self.fail_frames(violation.code, error, out);
                }
            }
        }
    }

    /// Parses bytes of a message. The element is processed at the end of the message, because the bytes after it can be invalid.
    fn document_bytes(&mut self, mut bytes: &[u8], out: &mut Output<'_>) {
        let Some(websocket) = &mut self.websocket else { return };
        if !websocket.begun {
            // §3.3.3 and §3.8 forbid clients to send whitespace here. It is tolerated, as between the stanzas of other transports.
            let Some(start) = bytes.iter().position(|byte| !b" \t\n\r".contains(byte)) else { return };
            bytes = &bytes[start..];
            websocket.begun = true;
            if bytes.first() != Some(&b'<') {
                self.observe_malformed(StreamCondition::BadFormat);
                let error = StreamError::new(StreamCondition::BadFormat, "a message must begin with <");
                return self.fail(error, out);
            }
        }

        loop {
            match next_event(&mut self.reader, &mut bytes) {
                Ok(None) => return,
                Ok(Some(XmlEvent::Element(element))) => websocket.element = Some(element),
                Ok(Some(_)) => {}
                Err(XmlError::NotWellFormed(_)) if websocket.element.is_some() => {
                    return self.fail_element_count(out);
                }
                Err(error) => {
                    self.observe_malformed(error.condition());
                    let code = match error {
                        XmlError::Encoding(_) => frames::NOT_UTF_8,
                        _ => frames::NORMAL,
                    };
                    return self.fail_frames(code, (&error).into(), out);
                }
            }
        }
    }

    fn document_end(&mut self, rest: &[u8], out: &mut Output<'_>) {
        let Some(websocket) = &mut self.websocket else { return };
        // A message with only whitespace is a keepalive.
        if !websocket.begun {
            return;
        }

        websocket.begun = false;
        let Some(element) = websocket.element.take() else { return self.fail_element_count(out) };
        self.reader = StreamReader::client_message(self.reader.limits());
        self.framed_element(element, rest, out);
    }

    /// Processes an element of a stream that begins with `<open/>` and ends with `<close/>`.
    pub(super) fn framed_element(&mut self, element: Element, rest: &[u8], out: &mut Output<'_>) {
        if element.is("open", ns::FRAMING) {
            self.event(XmlEvent::StreamStart(header(&element)), rest, out);
        } else if element.is("close", ns::FRAMING) {
            self.event(XmlEvent::StreamEnd, rest, out);
        } else if matches!(self.state, State::Header { .. }) {
            self.observe(Part::Element(&element));
            self.fail(missing_open(self.framing(), &element), out);
        } else {
            self.event(XmlEvent::Element(element), rest, out);
        }
    }

    fn fail_element_count(&mut self, out: &mut Output<'_>) {
        self.observe_malformed(StreamCondition::NotWellFormed);
        self.fail(StreamError::new(StreamCondition::NotWellFormed, ONE_ELEMENT), out);
    }

    fn fail_frames(&mut self, code: u16, error: StreamError, out: &mut Output<'_>) {
        if let Some(websocket) = &mut self.websocket {
            websocket.code = Some(code);
        }
        self.fail(error, out);
    }
}

/// The error for an element that has arrived in place of `<open/>` (§3.4).
fn missing_open(framing: Framing, element: &Element) -> StreamError {
    match (framing, element.name()) {
        (Framing::Bosh, _) => {
            let text = "the stream has to be restarted with xmpp:restart='true'";
            StreamError::new(StreamCondition::BadFormat, text)
        }
        // §3.3.2
        (_, "open") => {
            let text = format!("<open/> needs xmlns='{}'", ns::FRAMING);
            StreamError::new(StreamCondition::InvalidNamespace, text)
        }
        _ => StreamError::new(StreamCondition::BadFormat, "a stream must begin with <open/>"),
    }
}

/// Converts `<open/>` into a stream header (§3.4). Its namespaces follow from the subprotocol.
pub(super) fn header(open: &Element) -> StreamHeader {
    let attribute = |name: &str| open.attr(name).map(str::to_owned);
    StreamHeader {
        name: "stream".to_owned(),
        namespace: ns::STREAM.to_owned(),
        content_namespace: Some(ns::CLIENT.to_owned()),
        to: attribute("to"),
        from: attribute("from"),
        id: attribute("id"),
        version: attribute("version"),
        lang: open.lang().map(str::to_owned),
    }
}
