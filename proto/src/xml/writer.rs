//! Serializes elements (RFC 6120 §11).
//!
//! The server does not use minidom's writer. This one omits namespaces that are already in scope, needs no state
//! between elements, and allocates only for a rare namespace.

use std::borrow::Cow;

use minidom::{Element, Node};
use rxml::Namespace;

use super::namespaces::namespace_of;
use crate::ns;

/// Serializes `element` and omits its namespace if it is already in scope.
///
/// `default_ns` is the default namespace at this place of the output: the stream's content namespace, or `""` for
/// standalone XML (in the store, between nodes). If `element` is in [`ns::STREAM`] and that is not the default, it gets
/// the prefix `stream`, which every stream header declares (RFC 6120 §4.8.5). Elements below it never use a prefix of
/// the header.
///
/// Names are not checked: they are literals or come from the reader. Text and values are escaped, see [`write_text`]
/// and [`write_attr_value`].
pub fn write_element(element: &Element, default_ns: &str, out: &mut Vec<u8>) {
    if default_ns != ns::STREAM && element.has_ns(ns::STREAM) {
        write_tree(element, "stream:", None, default_ns, out);
    } else {
        write_child(element, default_ns, out);
    }
}

/// Serializes `element` into a new string, see [`write_element`].
pub fn to_string(element: &Element, default_ns: &str) -> String {
    let mut out = Vec::with_capacity(256);
    write_element(element, default_ns, &mut out);
    String::from_utf8(out).unwrap_or_default()
}

/// Writes a space and an attribute: ` to='romeo@example.net'`.
pub fn write_attribute(name: &str, value: &str, out: &mut Vec<u8>) {
    out.push(b' ');
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"='");
    write_attr_value(value, out);
    out.push(b'\'');
}

/// Writes an attribute's value without the quotes. A reader gets the same characters.
///
/// Whitespace other than the space becomes a character reference, because readers normalise attribute values (XML 1.0
/// §3.3.3). Characters that XML 1.0 does not allow become U+FFFD. Otherwise they would end the receiver's stream.
/// `>` is always escaped, so that a tag ends at its first one.
pub fn write_attr_value(value: &str, out: &mut Vec<u8>) {
    escape(value, true, out);
}

/// Writes text. A reader gets the same characters. `>` is escaped only after `]]` (XML 1.0 §2.4). CR becomes a character reference,
/// because readers normalise line ends (XML 1.0 §2.11). Characters that XML 1.0 does not allow become U+FFFD.
pub(crate) fn write_text(text: &str, out: &mut Vec<u8>) {
    escape(text, false, out);
}

/// Serializes an element below another one. It never uses a prefix of the stream header, so the bytes are also valid
/// without a header: in the store, between nodes and in a WebSocket message.
pub(crate) fn write_child(element: &Element, default_ns: &str, out: &mut Vec<u8>) {
    if element.has_ns(default_ns) {
        write_tree(element, "", None, default_ns, out);
    } else if element.has_ns(ns::XML) {
        // Namespaces in XML 1.0 §3: this namespace has its prefix everywhere, and must not be declared as the default.
        write_tree(element, "xml:", None, default_ns, out);
    } else {
        let namespace = namespace_of(element);
        write_tree(element, "", Some(&namespace), &namespace, out);
    }
}

fn write_tree(element: &Element, prefix: &str, declare: Option<&str>, default_ns: &str, out: &mut Vec<u8>) {
    out.push(b'<');
    out.extend_from_slice(prefix.as_bytes());
    out.extend_from_slice(element.name().as_bytes());
    if let Some(namespace) = declare {
        write_attribute("xmlns", namespace, out);
    }
    write_attributes(element, |_| false, out);
    if element.nodes().len() == 0 {
        out.extend_from_slice(b"/>");
        return;
    }
    out.push(b'>');
    for node in element.nodes() {
        match node {
            Node::Element(child) => write_child(child, default_ns, out),
            Node::Text(text) => write_text(text, out),
        }
    }
    out.extend_from_slice(b"</");
    out.extend_from_slice(prefix.as_bytes());
    out.extend_from_slice(element.name().as_bytes());
    out.push(b'>');
}

/// Writes the attributes of `element`, except those without a namespace for which `skip` returns true.
pub(crate) fn write_attributes(element: &Element, skip: impl Fn(&str) -> bool, out: &mut Vec<u8>) {
    // The map is ordered by namespace, so attributes with the same prefix are adjacent.
    let mut last: Option<&Namespace<'_>> = None;
    let mut generated = 0_usize;
    for ((namespace, name), value) in element.attrs() {
        if namespace.is_none() {
            if !skip(name) {
                write_attribute(name, value, out);
            }
            continue;
        }

        if namespace == Namespace::xml() {
            out.extend_from_slice(b" xml:");
        } else {
            if last != Some(namespace) {
                generated += 1;
                last = Some(namespace);
                write_attribute(&format!("xmlns:a{generated}"), namespace, out);
            }
            out.extend_from_slice(format!(" a{generated}:").as_bytes());
        }

        out.extend_from_slice(name.as_bytes());
        out.extend_from_slice(b"='");
        write_attr_value(value, out);
        out.push(b'\'');
    }
}

/// Replaces U+FFFE, U+FFFF and control characters.
const REPLACEMENT: &[u8] = "\u{FFFD}".as_bytes();

fn escape(text: &str, attribute: bool, out: &mut Vec<u8>) {
    let bytes = text.as_bytes();
    // Most texts need no escaping. Without an early exit, the compiler checks many bytes with one instruction.
    let is_special = |byte: u8| {
        (byte < b' ') | (byte == b'&') | (byte == b'<') | (byte == b'>') | (byte == b'\'') | (byte == 0xEF)
    };
    if !bytes.iter().fold(false, |found, byte| found | is_special(*byte)) {
        return out.extend_from_slice(bytes);
    }

    let mut plain_start = 0;
    for (at, &byte) in bytes.iter().enumerate() {
        // Most bytes are letters and need only this comparison.
        if byte > b'>' && byte != 0xEF {
            continue;
        }
        let (escaped, length): (&[u8], usize) = match byte {
            b'&' => (b"&amp;", 1),
            b'<' => (b"&lt;", 1),
            b'>' if attribute || ends_with_brackets(out, &bytes[plain_start..at]) => (b"&gt;", 1),
            b'\'' if attribute => (b"&apos;", 1),
            b'\t' if attribute => (b"&#9;", 1),
            b'\n' if attribute => (b"&#10;", 1),
            b'\r' => (b"&#13;", 1),
            b'\t' | b'\n' => continue,
            0x00..=0x1F => (REPLACEMENT, 1),
            0xEF if matches!(bytes.get(at + 1..at + 3), Some([0xBF, 0xBE | 0xBF])) => (REPLACEMENT, 3),
            _ => continue,
        };

        out.extend_from_slice(&bytes[plain_start..at]);
        out.extend_from_slice(escaped);
        plain_start = at + length;
    }
    out.extend_from_slice(&bytes[plain_start..]);
}

/// Whether the output ends with `]]` once `pending` is added. An adjacent text node may have written the brackets.
fn ends_with_brackets(out: &[u8], pending: &[u8]) -> bool {
    matches!((out, pending), (_, [.., b']', b']']) | ([.., b']'], [b']']) | ([.., b']', b']'], []))
}

/// The writer's output with every `>` of its text escaped. Ids and digests are derived from this form, which must never change:
/// they are stored, and nodes of different releases have to agree on them.
pub fn hashed_form(xml: &[u8]) -> Cow<'_, [u8]> {
    // Each tag has one bracket of each sort. Sums of one byte let the compiler count many with one instruction.
    let surplus = |chunk: &[u8]| {
        isize::from(
            chunk.iter().fold(0_i8, |sum, byte| sum + i8::from(*byte == b'>') - i8::from(*byte == b'<')),
        )
    };
    if xml.chunks(64).map(surplus).sum::<isize>() == 0 {
        return Cow::Borrowed(xml);
    }
    let mut out = Vec::with_capacity(xml.len() + 64);
    let mut is_in_tag = false;
    for &byte in xml {
        match byte {
            b'>' if !is_in_tag => out.extend_from_slice(b"&gt;"),
            b'<' | b'>' => {
                is_in_tag = byte == b'<';
                out.push(byte);
            }
            _ => out.push(byte),
        }
    }
    Cow::Owned(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xml::build::{BuilderExt, ElementExt};
    use crate::xml::name;

    #[test]
    fn namespaces_in_force_are_left_out() {
        let message = Element::builder("message", ns::CLIENT)
            .set(name!("to"), "juliet@example.net")
            .append(Element::builder("body", ns::CLIENT).append("O, Romeo"))
            .append(Element::builder("delay", ns::DELAY).append(Element::bare("x", ns::CLIENT)))
            .append(Element::bare("bare", ""))
            .build();
        assert_eq!(
            to_string(&message, ns::CLIENT),
            "<message to='juliet@example.net'><body>O, Romeo</body>\
             <delay xmlns='urn:xmpp:delay'><x xmlns='jabber:client'/></delay><bare xmlns=''/></message>"
        );
        assert!(to_string(&message, "").starts_with("<message xmlns='jabber:client' to="));
    }

    #[test]
    fn stream_elements_bear_the_prefix_of_the_header_only_at_the_top() {
        let features = Element::builder("features", ns::STREAM)
            .append(Element::bare("starttls", ns::TLS))
            .append(Element::bare("inner", ns::STREAM))
            .build();
        assert_eq!(
            to_string(&features, ns::CLIENT),
            "<stream:features><starttls xmlns='urn:ietf:params:xml:ns:xmpp-tls'/>\
             <inner xmlns='http://etherx.jabber.org/streams'/></stream:features>"
        );
        assert!(to_string(&features, ns::STREAM).starts_with("<features><starttls"));
    }

    #[test]
    fn attributes_with_namespaces_get_prefixes() {
        let mut element = Element::bare("a", ns::CLIENT);
        element.set_attr(Namespace::XML, name!("lang").to_owned(), "is");
        element.set_attr(Namespace::from("urn:a"), name!("x").to_owned(), "1");
        element.set_attr(Namespace::from("urn:a"), name!("y").to_owned(), "2");
        element.set_attr(Namespace::from("urn:b"), name!("x").to_owned(), "3");
        assert_eq!(
            to_string(&element, ns::CLIENT),
            "<a xml:lang='is' xmlns:a1='urn:a' a1:x='1' a1:y='2' xmlns:a2='urn:b' a2:x='3'/>"
        );
        assert_eq!(element.lang(), Some("is"));
    }

    #[test]
    fn a_closing_bracket_is_escaped_only_where_needed_but_always_in_the_hashed_form() {
        let mut element = Element::builder("a", ns::CLIENT).set(name!("b"), ">").build();
        for text in ["> ]> ]]>> ]", "]> ]]", "> ]]&>"] {
            element.append_text_node(text);
        }
        let xml = to_string(&element, ns::CLIENT);
        assert_eq!(xml, "<a b='&gt;'>> ]> ]]&gt;> ]]&gt; ]]&gt; ]]&amp;></a>");
        let hashed = b"<a b='&gt;'>&gt; ]&gt; ]]&gt;&gt; ]]&gt; ]]&gt; ]]&amp;&gt;</a>";
        assert_eq!(&*hashed_form(xml.as_bytes()), hashed);
        assert!(matches!(hashed_form(hashed), Cow::Borrowed(_)));
    }

    #[test]
    fn what_xml_cannot_hold_is_replaced() {
        let mut out = Vec::new();
        write_text("a\0b\u{1F}\u{FFFE}\u{FFFF}\u{FFFD}\u{F000}]]>\r\n\t'\"", &mut out);
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "a\u{FFFD}b\u{FFFD}\u{FFFD}\u{FFFD}\u{FFFD}\u{F000}]]&gt;&#13;\n\t'\""
        );
        let mut out = Vec::new();
        write_attr_value("a\0\r\n\t'\"<&>", &mut out);
        assert_eq!(String::from_utf8(out).unwrap(), "a\u{FFFD}&#13;&#10;&#9;&apos;\"&lt;&amp;&gt;");
    }
}
