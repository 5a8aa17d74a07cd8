//! Serializes stanzas for client streams, once for all receivers.

use std::cell::Cell;

use bytes::Bytes;
use minidom::Node;

use super::Stanza;
use crate::jid::Jid;
use crate::ns;
use crate::xml::build::ElementExt;
use crate::xml::error::XmlError;
use crate::xml::{name, own, writer};

/// A thread keeps a buffer of up to this size for the next stanza.
const MAX_KEPT_BUFFER_BYTES: usize = 16 * 1024;

thread_local! {
    /// Stanzas are serialized here and then copied, so that their bytes never have to grow and have no spare capacity.
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Why bytes that should be a serialized stanza are none.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Damaged {
    /// They are not one well-formed element.
    #[error(transparent)]
    Xml(#[from] XmlError),
    /// The element has another name, or an invalid type or address.
    #[error("the element is not a valid stanza")]
    NoStanza,
}

impl Stanza {
    /// The serialized stanza for a client stream, whose default namespace is `jabber:client`. It is created once per value.
    pub fn to_bytes(&self) -> Bytes {
        self.inner.wire.get_or_init(|| self.serialize()).clone()
    }

    fn serialize(&self) -> Bytes {
        let mut out = BUFFER.take();
        self.write_name(&mut out);
        if let Some(to) = self.to() {
            writer::write_attribute("to", to.as_str(), &mut out);
        }
        self.write_rest(&mut out);
        let bytes = Bytes::copy_from_slice(&out);

        if out.capacity() <= MAX_KEPT_BUFFER_BYTES {
            out.clear();
            BUFFER.set(out);
        }
        bytes
    }

    /// The stanza as a standalone XML document with its namespace, for the store and for other nodes.
    pub fn to_standalone(&self) -> Vec<u8> {
        let bytes = self.to_bytes();
        let (name, rest) = bytes.split_at(1 + self.kind().element_name().len());
        [name, b" xmlns='", ns::CLIENT.as_bytes(), b"'", rest].concat()
    }

    /// As `self.with_from(from).to_standalone()`, without serializing the content again.
    pub fn to_standalone_from(&self, from: &Jid) -> Vec<u8> {
        let bytes = self.to_bytes();
        // The addresses are the first attributes, and each has exactly two apostrophes.
        let addresses = usize::from(self.to().is_some()) + usize::from(self.from().is_some());
        let after_name = &bytes[1 + self.kind().element_name().len()..];
        let rest = after_name.splitn(2 * addresses + 1, |byte| *byte == b'\'').last().unwrap_or_default();

        let mut out = Vec::with_capacity(bytes.len() + ns::CLIENT.len() + from.as_str().len());
        self.write_name(&mut out);
        writer::write_attribute("xmlns", ns::CLIENT, &mut out);
        if let Some(to) = self.to() {
            writer::write_attribute("to", to.as_str(), &mut out);
        }
        writer::write_attribute("from", from.as_str(), &mut out);
        out.extend_from_slice(rest);
        out
    }

    /// The serialized stanza with one more child, if the stanza is serialized already and has an end tag.
    pub(super) fn bytes_with_child(&self, child: &minidom::Element) -> Option<Bytes> {
        let bytes = self.inner.wire.get()?;
        let has_end_tag = self.element().nodes().len() > 0;
        if !has_end_tag {
            return None;
        }

        let (content, end_tag) = bytes.split_at(bytes.len() - "</>".len() - self.kind().element_name().len());
        let mut out = Vec::with_capacity(bytes.len() + 160);
        out.extend_from_slice(content);
        writer::write_child(child, ns::CLIENT, &mut out);
        out.extend_from_slice(end_tag);
        Some(out.into())
    }

    /// Parses the output of [`Stanza::to_standalone`] or [`Stanza::to_bytes`]. Only for bytes that this server has
    /// written: input from the network must be read by [`crate::xml::reader`], which has limits.
    ///
    /// # Errors
    /// The bytes are damaged.
    pub fn from_own(xml: &[u8]) -> Result<Stanza, Damaged> {
        Stanza::parse(own::read(xml)?).map_err(|_| Damaged::NoStanza)
    }

    /// A copy of the element that has the current addresses.
    pub fn to_element(&self) -> minidom::Element {
        let mut element = self.element().clone();
        for (name, jid) in [(name!("from"), self.from()), (name!("to"), self.to())] {
            match jid {
                Some(jid) => element.set(name, jid.as_str()),
                None => drop(element.unset(name)),
            }
        }
        element
    }

    fn write_name(&self, out: &mut Vec<u8>) {
        out.push(b'<');
        out.extend_from_slice(self.kind().element_name().as_bytes());
    }

    /// Writes everything after the name and `to`: the other attributes and the content.
    fn write_rest(&self, out: &mut Vec<u8>) {
        if let Some(from) = self.from() {
            writer::write_attribute("from", from.as_str(), out);
        }
        let element = self.element();
        writer::write_attributes(element, |name| matches!(name, "to" | "from"), out);
        if element.nodes().next().is_none() {
            out.extend_from_slice(b"/>");
            return;
        }
        out.push(b'>');
        for node in element.nodes() {
            match node {
                Node::Element(child) => writer::write_child(child, ns::CLIENT, out),
                Node::Text(text) => writer::write_text(text, out),
            }
        }
        out.extend_from_slice(b"</");
        out.extend_from_slice(self.kind().element_name().as_bytes());
        out.push(b'>');
    }
}

/// A stanza for many receivers. It is serialized once; the copies only differ in `to`.
#[derive(Debug)]
pub struct Broadcast {
    stanza: Stanza,
    rest: Vec<u8>,
}

impl Broadcast {
    /// Prepares `stanza` and ignores its `to`.
    pub fn new(stanza: Stanza) -> Self {
        let mut rest = Vec::with_capacity(512);
        stanza.write_rest(&mut rest);
        Broadcast { stanza, rest }
    }

    /// The original stanza.
    pub fn stanza(&self) -> &Stanza {
        &self.stanza
    }

    /// The copy for one receiver. It shares the element, and its bytes are joined from prepared parts.
    pub fn copy_for(&self, to: impl Into<Jid>) -> Stanza {
        let to = to.into();
        let mut out = Vec::with_capacity(self.rest.len() + to.as_str().len() + 24);
        self.stanza.write_name(&mut out);
        writer::write_attribute("to", to.as_str(), &mut out);
        out.extend_from_slice(&self.rest);
        let copy = self.stanza.with_to(to);
        // The new stanza has no bytes yet, so this always succeeds.
        let _ = copy.inner.wire.set(Bytes::from(out));
        copy
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jid::BareJid;

    #[test]
    fn copies_of_a_broadcast_equal_single_stanzas() {
        let xml = "<presence xmlns='jabber:client' from='a@b/c' xml:lang='en'><show>away</show>\
                   <c xmlns='http://jabber.org/protocol/caps' ver='&apos;&lt;'/></presence>";
        let stanza = Stanza::parse(xml.parse().unwrap()).unwrap();
        let broadcast = Broadcast::new(stanza.clone());
        for to in ["x@y", "über@example.org"] {
            let to = BareJid::new(to).unwrap();
            let copy = broadcast.copy_for(to.clone());
            assert_eq!(copy.to().map(Jid::as_str), Some(to.as_str()));
            assert_eq!(copy.to_bytes(), stanza.with_to(to).to_bytes());
        }
    }

    #[test]
    fn standalone_xml_is_read_back() {
        let xml = "<presence xmlns='jabber:client' type='subscribe'><status>hi &amp; you</status></presence>";
        let stanza = Stanza::parse(xml.parse().unwrap()).unwrap().with_from(BareJid::new("a@b").unwrap());
        let back = Stanza::from_own(&stanza.to_standalone()).unwrap();
        assert_eq!(back.to_bytes(), stanza.to_bytes());
        let back = Stanza::from_own(&stanza.to_bytes()).unwrap();
        assert_eq!(back.to_standalone(), stanza.to_standalone());
    }

    #[test]
    fn another_sender_gives_the_same_bytes_with_and_without_a_copy() {
        let sender = Jid::new("c@d/it's").unwrap();
        for addresses in ["", " to='a@b'", " from='a@b/&apos;'", " to='a@b/&apos;' from='c@d/e'"] {
            for rest in ["/>", " id='&apos;'><body>'</body></message>"] {
                let stanza = Stanza::from_own(format!("<message{addresses}{rest}").as_bytes()).unwrap();
                assert_eq!(
                    stanza.to_standalone_from(&sender),
                    stanza.with_from(sender.clone()).to_standalone()
                );
            }
        }
    }

    #[test]
    fn a_child_is_not_added_to_the_stanzas_that_share_the_element() {
        let read = || Stanza::from_own(b"<message to='a@b'><body>x</body></message>").unwrap();
        let child = || minidom::Element::bare("x", "urn:example");
        let shared = read();
        let readdressed = shared.with_to(BareJid::new("a@b").unwrap());

        for longer in [shared.clone(), readdressed, read()].map(|it| it.into_with_child(child())) {
            assert_eq!(
                longer.to_bytes(),
                "<message to='a@b'><body>x</body><x xmlns='urn:example'/></message>"
            );
        }
        assert_eq!(shared.element(), read().element());
    }

    /// RFC 6120 §8.4: a child may be of any namespace, that of streams too.
    #[test]
    fn a_child_in_the_namespace_of_streams_needs_no_stream_header() {
        let xml = "<message xmlns='jabber:client'><x xmlns='http://etherx.jabber.org/streams'/></message>";
        let stanza = Stanza::parse(xml.parse().unwrap()).unwrap();
        assert_eq!(stanza.to_standalone(), xml.as_bytes());
        assert!(Stanza::from_own(&stanza.to_bytes()).is_ok());
        let earlier = b"<message xmlns='jabber:client'><stream:x/></message>";
        assert_eq!(Stanza::from_own(earlier).unwrap().to_standalone(), xml.as_bytes());
    }

    #[test]
    fn a_child_is_added_in_the_same_way_to_a_stanza_that_is_serialized_already() {
        for xml in ["<message to='a@b'><body>x</body></message>", "<presence/>", "<presence>x</presence>"] {
            let stanza = Stanza::from_own(xml.as_bytes()).unwrap();
            let with_child = || stanza.with_child(minidom::Element::bare("x", "urn:example")).to_bytes();
            let before = with_child();
            assert_eq!(stanza.to_bytes(), xml);
            assert_eq!(with_child(), before);
        }
    }
}
