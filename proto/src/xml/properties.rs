//! Property tests of the reader and the writer, with generated documents.

use minidom::{Element, Node};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use rxml::{Namespace, NcName};

use super::limits::Limits;
use super::reader::{StreamReader, XmlEvent};
use super::writer::{to_string, write_element};
use super::{own, written};
use crate::ns;
use crate::stanza::Stanza;
use crate::xml::error::{LimitExceeded, XmlError};

const HEADER: &str = "<?xml version='1.0'?><stream:stream xmlns='jabber:client' \
     xmlns:stream='http://etherx.jabber.org/streams' xmlns:p='urn:p' to='example.net' version='1.0'>";

/// The events and the error that a reader returns, in a form that can be compared.
type Story = (Vec<String>, Option<XmlError>);

/// Reads `chunks` in order, until the end or the first error.
fn read<'a>(chunks: impl IntoIterator<Item = &'a [u8]>, limits: Limits) -> Story {
    read_with(StreamReader::new(limits), chunks)
}

/// As [`read`], for a reader that skips elements. Of those, only the name and the id are told.
fn read_skipping<'a>(chunks: impl IntoIterator<Item = &'a [u8]>, limits: Limits) -> Story {
    let mut reader = StreamReader::new(Limits::BEFORE_LOGIN);
    assert!(matches!(reader.next(&mut HEADER.as_bytes()), Ok(Some(XmlEvent::StreamStart(_)))));
    reader.set_limits(limits);
    reader.set_skipping(true);
    read_with(reader, chunks)
}

fn read_with<'a>(mut reader: StreamReader, chunks: impl IntoIterator<Item = &'a [u8]>) -> Story {
    let mut told = Vec::new();
    for mut chunk in chunks {
        loop {
            match reader.next(&mut chunk) {
                Ok(Some(XmlEvent::Element(element))) => told.push(match reader.take_exceeded() {
                    Some(_) => format!("skipped {} {:?}", element.name(), element.attr("id")),
                    None => format!("{element:?}"),
                }),
                Ok(Some(event)) => told.push(format!("{event:?}")),
                Ok(None) => break,
                Err(error) => return (told, Some(error)),
            }
        }
        assert!(chunk.is_empty(), "bytes are left although no event was told");
    }
    (told, None)
}

/// Parses the single element in `xml`, inside a client's stream.
fn read_back(xml: &str) -> Element {
    let document = format!("{HEADER}{xml}");
    let mut bytes = document.as_bytes();
    let mut reader = StreamReader::new(Limits::OWN);
    assert!(matches!(reader.next(&mut bytes), Ok(Some(XmlEvent::StreamStart(_)))));
    match reader.next(&mut bytes) {
        Ok(Some(XmlEvent::Element(element))) => {
            assert!(bytes.is_empty(), "left over: {}", String::from_utf8_lossy(bytes));
            element
        }
        other => panic!("{other:?} for {xml}"),
    }
}

/// Any character that XML 1.0 §2.2 allows. Characters that need special treatment are frequent.
fn legal_char() -> impl Strategy<Value = char> {
    prop_oneof![
        4 => proptest::sample::select(vec!['<', '>', '&', '\'', '"', ']', '\r', '\n', '\t', ' ', '\u{85}', '\u{FFFD}', '\u{EFFF}', '\u{10FFFF}']),
        4 => proptest::char::range('a', 'z'),
        2 => any::<char>().prop_filter("not in XML 1.0", |c| {
            !matches!(c, '\0'..='\u{8}' | '\u{B}' | '\u{C}' | '\u{E}'..='\u{1F}' | '\u{FFFE}' | '\u{FFFF}')
        }),
    ]
}

fn legal_text() -> impl Strategy<Value = String> {
    proptest::collection::vec(legal_char(), 1..20).prop_map(String::from_iter)
}

fn local_name() -> impl Strategy<Value = String> {
    "[a-zé_][a-z0-9.é-]{0,5}"
}

fn namespace() -> impl Strategy<Value = String> {
    proptest::sample::select(vec!["", ns::CLIENT, ns::STREAM, ns::SERVER, "urn:p", "urn:q'<&>", ns::XML])
        .prop_map(str::to_owned)
}

/// An element with attributes but without content.
fn childless() -> impl Strategy<Value = Element> {
    // No element can be in the namespace of `xml:`, because it cannot be a default namespace (Namespaces §3).
    let element_ns = namespace().prop_filter("not for elements", |ns| ns != ns::XML);
    let attributes = proptest::collection::vec((namespace(), local_name(), legal_text()), 0..5);
    (local_name(), element_ns, attributes).prop_map(|(name, ns, attributes)| {
        let mut element = Element::bare(name, ns);
        for (namespace, name, value) in attributes {
            let name = NcName::try_from(name).expect("a name");
            element.attrs_mut().insert(Namespace::from(namespace), name, value);
        }
        element
    })
}

fn element() -> impl Strategy<Value = Element> {
    childless().prop_recursive(5, 40, 5, |inner| {
        let node = prop_oneof![legal_text().prop_map(Node::Text), inner.prop_map(Node::Element)];
        (childless(), proptest::collection::vec(node, 0..5)).prop_map(|(mut element, nodes)| {
            for node in nodes {
                match node {
                    // The reader merges adjacent texts.
                    Node::Text(text) => element.append_text(text),
                    Node::Element(child) => {
                        element.append_child(child);
                    }
                }
            }
            element
        })
    })
}

/// Almost valid XML: all constructs, in any order.
fn soup() -> impl Strategy<Value = Vec<u8>> {
    let pieces: Vec<&'static [u8]> = vec![
        b"<a>",
        b"</a>",
        b"<a/>",
        b"<b xmlns='urn:b' c='1'>",
        b"</b>",
        b"<p:e p:f='&lt;&#x41;'>",
        b"</p:e>",
        b" ",
        b"\r\n",
        b"\r",
        b"text",
        b"&amp;",
        b"&#13;",
        b"&nbsp;",
        b"<![CDATA[",
        b"]]>",
        b"]",
        b"<!--x-->",
        b"<?xml version='1.0'?>",
        b"<?pi?>",
        b"<!DOCTYPE a>",
        b"\xC3\xA9",
        b"\xC3",
        b"\xF0\x9F\x98\x80",
        b"\xFF",
        b"\0",
        b"<",
        b">",
        b"</stream:stream>",
        b"<q:r/>",
        b"<a a='1' a='2'/>",
    ];
    proptest::collection::vec(proptest::sample::select(pieces), 0..12).prop_map(|pieces| pieces.concat())
}

proptest! {
    #[test]
    fn what_is_written_is_read_back(element in element(), default_ns in namespace()) {
        prop_assert_eq!(&read_back(&to_string(&element, ns::CLIENT)), &element);
        // The same inside an element with another default namespace.
        prop_assume!(default_ns != ns::XML);
        let mut xml = b"<wrap".to_vec();
        super::writer::write_attribute("xmlns", &default_ns, &mut xml);
        xml.push(b'>');
        write_element(&element, &default_ns, &mut xml);
        xml.extend_from_slice(b"</wrap>");
        let wrap = read_back(std::str::from_utf8(&xml).expect("UTF-8"));
        prop_assert_eq!(wrap.children().next(), Some(&element));
        // A second round trip gives the same bytes.
        let again = to_string(&read_back(&to_string(&element, ns::CLIENT)), ns::CLIENT);
        prop_assert_eq!(again, to_string(&element, ns::CLIENT));
    }

    #[test]
    fn any_string_can_be_sent(text in any::<String>()) {
        let mut element = Element::bare("body", ns::CLIENT);
        element.append_text(text.clone());
        element.attrs_mut().insert(Namespace::NONE, NcName::try_from("a").expect("a name"), text.clone());
        let back = read_back(&to_string(&element, ns::CLIENT));
        let expected: String = text.chars().map(|c| match c {
            '\0'..='\u{8}' | '\u{B}' | '\u{C}' | '\u{E}'..='\u{1F}' | '\u{FFFE}' | '\u{FFFF}' => '\u{FFFD}',
            other => other,
        }).collect();
        prop_assert_eq!(back.text(), expected.clone());
        prop_assert_eq!(back.attr("a"), Some(expected.as_str()));
    }

    /// T1: the document is cut anywhere, also inside characters and tags.
    #[test]
    fn a_document_may_be_cut_anywhere(
        elements in proptest::collection::vec((element(), "[ \r\n\t]{0,3}"), 0..3), soup in soup(),
        cuts in proptest::collection::vec(any::<prop::sample::Index>(), 0..6), bytes in 40_usize..4000,
    ) {
        let mut document = HEADER.as_bytes().to_vec();
        for (element, blank) in &elements {
            write_element(element, ns::CLIENT, &mut document);
            document.extend_from_slice(blank.as_bytes());
        }
        document.extend_from_slice(&soup);
        let limits = Limits { stanza_bytes: bytes, ..Limits::BEFORE_LOGIN };
        let whole = read([&document[..]], limits);
        prop_assert_eq!(&read(document.chunks(1), limits), &whole);
        let mut cuts: Vec<usize> = cuts.iter().map(|cut| cut.index(document.len())).collect();
        cuts.sort_unstable();
        let mut rest = &document[..];
        let mut parts = Vec::new();
        for cut in cuts {
            let (part, tail) = rest.split_at(cut - (document.len() - rest.len()));
            parts.push(part);
            rest = tail;
        }
        parts.push(rest);
        prop_assert_eq!(&read(parts, limits), &whole);
    }

    #[test]
    fn no_bytes_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200), inside in any::<bool>()) {
        let head = if inside { HEADER.as_bytes() } else { b"" };
        let whole = read([head, &bytes[..]], Limits::BEFORE_LOGIN);
        let document = [head, &bytes[..]].concat();
        prop_assert_eq!(read(document.chunks(1), Limits::BEFORE_LOGIN), whole);
    }
}

/// The text of an element as a peer may write it: with prefixes, references, CDATA sections and long values.
fn peer_xml() -> impl Strategy<Value = String> {
    use proptest::sample::{select, subsequence};

    let pieces =
        ["a", "é", "\u{10FFFF}", ">", " ", "\n", "\r", "\t", "&#13;", "&#9;", "&lt;", "&apos;", "\"", "]"];
    let text = move || {
        let repeats = prop_oneof![20 => Just(1_usize), 1 => 1_000_usize..3_000];
        (proptest::collection::vec(select(pieces.to_vec()), 0..5), repeats)
            .prop_map(|(pieces, repeats)| pieces.concat().repeat(repeats))
    };
    let tag = move || {
        let names = select(vec!["a", "é", "message", "p:a", "q:a", "stream:a", "xml:a"]);
        let declarations = vec![" xmlns:p='urn:q'", " xmlns:stream='urn:&apos;'", " xmlns:a1='urn:a1'"];
        let defaults =
            select(vec![None, None, Some(""), Some(ns::CLIENT), Some(ns::STREAM), Some(ns::SERVER)]);
        let attributes = subsequence(vec!["b", "xml:lang", "p:b", "q:c", "q:xmlns", "stream:d"], 0..4);
        (names, defaults, subsequence(declarations, 0..2), attributes, text()).prop_map(
            |(name, default, declarations, attributes, value)| {
                let default = default.map(|default| format!(" xmlns='{default}'")).unwrap_or_default();
                let attributes: String = attributes.iter().map(|name| format!(" {name}='{value}'")).collect();
                (name, format!("<{name}{default}{}{attributes}>", declarations.concat()))
            },
        )
    };
    let leaf = prop_oneof![
        text(),
        text().prop_map(|text| format!("<![CDATA[{text}]]>")),
        tag().prop_map(|(name, start)| format!("{start}</{name}>")),
    ];
    leaf.prop_recursive(6, 30, 4, move |inner| {
        (tag(), proptest::collection::vec(inner, 1..4))
            .prop_map(|((name, start), content)| format!("{start}{}</{name}>", content.concat()))
    })
}

/// The message with this content, if a stream with these limits accepts it.
fn accepted(content: &str, limits: Limits) -> Option<Element> {
    let mut reader = StreamReader::new(limits);
    assert!(matches!(reader.next(&mut HEADER.as_bytes()), Ok(Some(XmlEvent::StreamStart(_)))));
    let message = format!("<message xmlns:q='urn:q' q:a='1'>{content}</message>");
    match reader.next(&mut message.as_bytes()) {
        Ok(Some(XmlEvent::Element(element))) => Some(element),
        _ => None,
    }
}

/// Checks the forms in which the server keeps XML: a stanza in a buffer, a stanza in the store, and a payload.
fn assert_is_read_again(message: &Element) {
    let stanza = Stanza::parse(message.clone()).unwrap();
    for xml in [&stanza.to_bytes()[..], &stanza.to_standalone()] {
        assert!(written::read(xml).is_some(), "no user can choose the slower tokenizer");
        assert!(Stanza::from_own(xml).unwrap().element() == message, "{}", String::from_utf8_lossy(xml));
    }
    for payload in message.children() {
        let xml = to_string(payload, ns::CLIENT);
        assert!(own::read(xml.as_bytes()).unwrap() == *payload, "{xml}");
    }
}

proptest! {
    // `PROPTEST_RNG_SEED` and `PROPTEST_CASES` choose other documents.
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn whatever_a_stream_accepts_is_read_again(content in peer_xml()) {
        let message = accepted(&content, Limits::AFTER_LOGIN);
        prop_assume!(message.is_some());
        assert_is_read_again(&message.unwrap());
    }

    #[test]
    fn both_tokenizers_agree_on_damaged_xml(element in element(), place in any::<prop::sample::Index>()) {
        let xml = to_string(&element, ns::CLIENT).into_bytes();
        prop_assert_eq!(written::read(&xml), Some(element));
        let reserved = [" xmlns", " xmlns:n"].map(|name| format!("{name}='{}'", ns::XML));
        let pieces = [
            "", "<", ">", "/", "'", "=", " ", ":", "1", "&", "&#10;", "\t", "\n", "\r", "\0", "\u{FFFE}", "]]>", "<a>", "</a>",
            " b='' b=''", " xmlns:n=''", " xmlns:xml='u'", " xmlns:xmlns='u'", &reserved[0], &reserved[1],
        ];
        let (before, after) = xml.split_at(place.index(xml.len()));
        for piece in pieces {
            let damaged = [before, piece.as_bytes(), &after[usize::from(piece.is_empty())..]].concat();
            if let Some(element) = written::read(&damaged) {
                prop_assert_eq!(own::read_any_syntax(&damaged), Ok(element), "{}", String::from_utf8_lossy(&damaged));
            }
        }
    }

    /// An element in one piece goes to the small tokenizer first, and one in single bytes does not.
    #[test]
    fn both_tokenizers_agree_on_a_stream(
        element in element(), place in any::<prop::sample::Index>(), has_double_quotes in any::<bool>(),
        depth in 2_usize..8, attributes in 2_usize..12, children in 2_usize..40,
    ) {
        let mut xml = to_string(&element, ns::CLIENT);
        if has_double_quotes {
            xml = xml.replace('"', "&quot;").replace('\'', "\"");
        }
        let (before, after) = xml.as_bytes().split_at(place.index(xml.len()));
        let pieces: [&[u8]; 22] = [
            b"", b"<", b">", b"/", b"'", b"\"", b"=", b" ", b":", b"&", b"&quot;", b"\t", b"\r", b"\0", b"\xC3", b"\xEF\xBF\xBF",
            b"]]>", b"<a >", b"</a>", b" b='' b=\"\"", b" xmlns:p='urn:other'", b"</stream:stream>",
        ];
        for piece in pieces {
            let rest = [before, piece, after, b"<p:last />"].concat();
            let [whole, single_bytes] = [rest.len(), 1].map(|size| {
                let mut reader = StreamReader::new(Limits::BEFORE_LOGIN);
                assert!(matches!(reader.next(&mut HEADER.as_bytes()), Ok(Some(XmlEvent::StreamStart(_)))));
                reader.set_limits(Limits { depth, attributes, children, ..Limits::BEFORE_LOGIN });
                read_with(reader, rest.chunks(size))
            });
            prop_assert_eq!(whole, single_bytes, "{}", String::from_utf8_lossy(&rest));
        }
    }

    /// The prefix `p` of the header is in scope again afterwards, and the end tag of the stream is recognized.
    #[test]
    fn exactly_the_element_that_exceeds_a_limit_is_skipped(
        content in peer_xml(), share in 16_usize..40, depth in 1_usize..8, piece in 1_usize..40,
    ) {
        let unlimited = Limits { depth: 64, ..Limits::OWN };
        prop_assume!(accepted(&content, unlimited).is_some());
        let message = format!("<message id='/>' xmlns:q='urn:q' q:a='1'>{content}</message>");
        let limits = Limits { stanza_bytes: (message.len() * (share - 14) / 20).max(20), depth, ..Limits::AFTER_LOGIN };
        let rest = " <p:a/></stream:stream>";
        let document = format!("{message}{rest}");
        let mut expected = read_skipping([rest.as_bytes()], limits);
        expected.0.insert(0, match read([HEADER.as_bytes(), message.as_bytes()], Limits { stanza_bytes: usize::MAX, ..limits }) {
            (told, None) if message.len() <= limits.stanza_bytes => told[1].clone(),
            _ => "skipped message Some(\"/>\")".to_owned(),
        });
        prop_assert_eq!(&read_skipping([document.as_bytes()], limits), &expected);
        prop_assert_eq!(&read_skipping(document.as_bytes().chunks(piece), limits), &expected);
    }

    #[test]
    fn skipping_does_not_depend_on_the_cuts(soups in proptest::collection::vec(soup(), 1..5), bytes in 3_usize..60, depth in 1_usize..4) {
        let document = [b"<a>".to_vec(), soups.concat()].concat();
        let limits = Limits { stanza_bytes: bytes, depth, ..Limits::BEFORE_LOGIN };
        prop_assert_eq!(read_skipping(document.chunks(1), limits), read_skipping([&document[..]], limits));
    }
}

/// A header in one piece goes to the small tokenizer first, and the general one takes over at the CDATA section.
#[test]
fn both_tokenizers_agree_on_a_header() {
    let pieces =
        ["", " ", "\n", "/", ">", "<", "'", ":", "?", "&lt;", " to=''", " q:a=''", " xml:lang=\"is\""];
    for place in 0..=HEADER.len() {
        let (before, after) = HEADER.split_at(place);
        for piece in pieces {
            let stream = format!("{before}{piece}{after}<p:a/><a><![CDATA[x]]></a></stream:stream>");
            let [whole, single_bytes] =
                [stream.len(), 1].map(|size| read(stream.as_bytes().chunks(size), Limits::BEFORE_LOGIN));
            assert_eq!(whole, single_bytes, "{stream}");
        }
    }
}

#[test]
fn long_tokens_are_skipped_and_skipping_has_a_limit() {
    let limits = Limits::AFTER_LOGIN;
    let long = "x".repeat(70_000);
    let with_size = |bytes: usize| format!("<m id='1'>{}</m>", "x".repeat(bytes - 14));
    let largest = 16 * limits.stanza_bytes;
    for element in [
        format!("<m id='1' a='{long}'/>"),
        format!("<m id='1'><a b=\"{long}'/>\"/></m>"),
        format!("<m id='1'><{long}/><![CDATA[]></m>]]]></m>"),
        with_size(largest),
    ] {
        let (told, error) = read_skipping(format!("{element}<a/>").as_bytes().chunks(4_096), limits);
        assert_eq!((told[0].as_str(), told.len(), error), ("skipped m Some(\"1\")", 2, None));
    }
    let error = XmlError::Limit(LimitExceeded::StanzaBytes(limits.stanza_bytes));
    assert_eq!(read_skipping([with_size(largest + 1).as_bytes()], limits), (Vec::new(), Some(error)));
}

/// Each of these exceeds a limit of the stream when it is written again.
#[test]
fn stanzas_that_grow_beyond_the_limits_of_their_stream_are_read_again() {
    let limits = Limits { depth: Limits::MAX_DEPTH, ..Limits::AFTER_LOGIN };
    let pairs = (Limits::MAX_DEPTH - 2) / 2;
    let long = "u".repeat(256);
    for content in [
        format!("<a b=\"{}\"/>", "'".repeat(60_000)),
        format!("<a xmlns:n='{long}'>{}</a>", "<n:a/>".repeat(4_000)),
        format!("{}<a/>{}", "<p:a><q:a>".repeat(pairs), "</q:a></p:a>".repeat(pairs)),
    ] {
        let message = accepted(&content, limits).unwrap();
        assert_is_read_again(&message);
        // The wrappers of a carbon copy or of a result from the archive.
        let wrapped = format!("<a><b><c>{}</c></b></a>", to_string(&message, ns::CLIENT));
        assert!(own::read(wrapped.as_bytes()).is_ok());
    }
}
