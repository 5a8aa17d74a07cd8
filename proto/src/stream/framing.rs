//! The ways to write a stream: as one XML document (RFC 6120 §4), as a WebSocket message for each element (RFC 7395 §3.3), or as
//! elements for a BOSH session.

use serde::{Deserialize, Serialize};

use super::error::StreamError;
use super::frames;
use crate::ns;
use crate::xml::writer::{write_attribute, write_element};

/// The transport-specific form of a stream. Nodes exchange the positions of the variants, which therefore never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Framing {
    /// TCP, with or without TLS: all elements belong to one document.
    Tcp,
    /// WebSocket: each element is a message, and a document of its own (RFC 7395 §3.3.3).
    WebSocket,
    /// To and from a [BOSH session](crate::bosh::Session). Each element of the server is a document of its own and ends with a
    /// zero byte; a zero byte alone ends the stream. The elements of the client have `<open/>` and `<close/>` around them, as
    /// on a WebSocket.
    Bosh,
}

impl Framing {
    /// Ends an element for a BOSH session. XML does not allow this byte.
    pub(crate) const SEPARATOR: u8 = 0;

    /// Writes a first-level element. `element` must be serialized for a stream whose header declares `jabber:client`
    /// and the prefix `stream`, as by [`Stanza::to_bytes`](crate::stanza::Stanza::to_bytes) and [`write_element`].
    pub fn write(self, element: &[u8], out: &mut Vec<u8>) {
        match self {
            Framing::Tcp => out.extend_from_slice(element),
            Framing::WebSocket => {
                let Standalone { name, declared, rest } = stand_alone(element);
                frames::write_text_head(name.len() + declared.len() + rest.len(), out);
                for part in [name, declared.as_bytes(), rest] {
                    out.extend_from_slice(part);
                }
            }
            Framing::Bosh => {
                let Standalone { name, declared, rest } = stand_alone(element);
                for part in [name, declared.as_bytes(), rest] {
                    out.extend_from_slice(part);
                }
                out.push(Framing::SEPARATOR);
            }
        }
    }

    /// The number of bytes that [`write`](Self::write) appends for an element.
    pub fn length(self, element: &[u8]) -> usize {
        match self {
            Framing::Tcp => element.len(),
            Framing::WebSocket => {
                let length = element.len() + stand_alone(element).declared.len();
                frames::text_head_length(length) + length
            }
            Framing::Bosh => element.len() + stand_alone(element).declared.len() + 1,
        }
    }

    /// The end of a stream: the error, if there is one, and the end tag (RFC 6120 §4.4; RFC 7395 §3.5, §3.6).
    pub fn closing_bytes(self, error: Option<&StreamError>) -> Vec<u8> {
        let mut out = Vec::new();
        if let Some(error) = error {
            let mut element = Vec::new();
            write_element(&error.to_element(), ns::CLIENT, &mut element);
            self.write(&element, &mut out);
        }
        self.write_end(&mut out);
        if self == Framing::WebSocket {
            frames::write_close(frames::NORMAL, &mut out);
        }
        out
    }

    /// Writes the end tag of the server's stream, or the corresponding element.
    pub(super) fn write_end(self, out: &mut Vec<u8>) {
        match self {
            Framing::Tcp => out.extend_from_slice(b"</stream:stream>"),
            Framing::WebSocket => {
                let mut close = b"<close".to_vec();
                write_attribute("xmlns", ns::FRAMING, &mut close);
                close.extend_from_slice(b"/>");
                self.write(&close, out);
            }
            Framing::Bosh => out.push(Framing::SEPARATOR),
        }
    }
}

/// Declares `jabber:client` and the prefix `stream`, like the header of a stream.
const FOR_STREAM: &str = " xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams'";
/// Declares `jabber:client`.
const FOR_CLIENT: &str = " xmlns='jabber:client'";

/// An element that is a document of its own when these parts are joined.
struct Standalone<'a> {
    /// The element up to the end of its name.
    name: &'a [u8],
    /// The missing namespace declarations.
    declared: &'static str,
    rest: &'a [u8],
}

/// Splits an element after its name, and adds the missing namespace declarations.
fn stand_alone(element: &[u8]) -> Standalone<'_> {
    let end = element.iter().position(|byte| matches!(byte, b' ' | b'/' | b'>')).unwrap_or(element.len());
    let (name, rest) = element.split_at(end);
    // The writer of this crate always writes the declaration first.
    let declared = if rest.starts_with(b" xmlns=") {
        ""
    } else if name.starts_with(b"<stream:") {
        FOR_STREAM
    } else {
        FOR_CLIENT
    };
    Standalone { name, declared, rest }
}

#[cfg(test)]
mod tests {
    use minidom::Element;

    use super::*;
    use crate::stanza::Stanza;
    use crate::stream::error::StreamCondition;

    fn message(element: &[u8]) -> String {
        let mut out = Vec::new();
        Framing::WebSocket.write(element, &mut out);
        assert_eq!(out.len(), Framing::WebSocket.length(element));
        let text = frames::texts(&out);
        assert_eq!(text.len(), 1);
        text[0].clone()
    }

    #[test]
    fn each_message_is_a_document_of_its_own() {
        for (element, document) in [
            ("<presence/>", "<presence xmlns='jabber:client'/>"),
            ("<iq id='1'/>", "<iq xmlns='jabber:client' id='1'/>"),
            (
                "<message><body>&gt;</body></message>",
                "<message xmlns='jabber:client'><body>&gt;</body></message>",
            ),
            ("<success xmlns='urn:a'>x</success>", "<success xmlns='urn:a'>x</success>"),
            (
                "<stream:features><x xmlns='urn:a'/></stream:features>",
                "<stream:features xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams'>\
                 <x xmlns='urn:a'/></stream:features>",
            ),
        ] {
            assert_eq!(message(element.as_bytes()), document);
            assert!(document.parse::<Element>().is_ok());
        }
    }

    #[test]
    fn a_stanza_is_the_same_as_on_tcp() {
        let xml = "<message xmlns='jabber:client' to='a@b' xml:lang='is'><x xmlns='urn:a' b='c'>d</x>\
                   <body>e</body></message>";
        let stanza = Stanza::parse(xml.parse().unwrap()).unwrap();
        let element: Element = message(&stanza.to_bytes()).parse().unwrap();
        assert_eq!(element, stanza.to_element());
    }

    #[test]
    fn the_length_is_told_in_the_shortest_form() {
        for (body, head) in [(10, 2), (500, 4), (70_000, 10)] {
            let element = format!("<a xmlns='b'>{}</a>", "x".repeat(body));
            let mut out = Vec::new();
            Framing::WebSocket.write(element.as_bytes(), &mut out);
            assert_eq!(out.len() - element.len(), head);
            assert_eq!(message(element.as_bytes()), element);
        }
    }

    #[test]
    fn last_words_are_error_end_and_closing_handshake() {
        let error = StreamError::from(StreamCondition::Conflict);
        let closing = Framing::WebSocket.closing_bytes(Some(&error));
        assert_eq!(
            frames::texts(&closing),
            [
                "<stream:error xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams'>\
                 <conflict xmlns='urn:ietf:params:xml:ns:xmpp-streams'/></stream:error>",
                "<close xmlns='urn:ietf:params:xml:ns:xmpp-framing'/>",
                "close 1000",
            ]
        );
        assert_eq!(Framing::Tcp.closing_bytes(None), b"</stream:stream>");
    }
}
