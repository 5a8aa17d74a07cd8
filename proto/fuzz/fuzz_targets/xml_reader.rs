//! Fuzzes the XML reader with arbitrary bytes. It must not panic, the events must not depend on how the bytes are
//! split, also if elements are skipped, it must accept nothing that the tokenizer's own namespace resolver refuses, and elements that are written
//! must be read again unchanged.
#![no_main]

use althing_proto::ns;
use althing_proto::xml::Element;
use althing_proto::xml::error::XmlError;
use althing_proto::xml::limits::Limits;
use althing_proto::xml::reader::{StreamReader, XmlEvent};
use althing_proto::xml::writer::to_string;
use libfuzzer_sys::fuzz_target;
use rxml::Parse;

const HEADER: &str = "<stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams'>";

/// The elements, the other events as text, and the error.
type Story = (Vec<Element>, Vec<String>, Option<XmlError>);

/// A reader with small limits, so that it skips many elements.
fn skipping_reader() -> StreamReader {
    let mut reader = StreamReader::new(Limits::BEFORE_LOGIN);
    reader.next(&mut HEADER.as_bytes()).expect("the header is right");
    reader.set_limits(Limits { stanza_bytes: 64, depth: 3, attributes: 3, children: 4 });
    reader.set_skipping(true);
    reader
}

fn read<'a>(mut reader: StreamReader, chunks: impl Iterator<Item = &'a [u8]>) -> Story {
    let (mut elements, mut others) = (Vec::new(), Vec::new());
    for mut chunk in chunks {
        loop {
            match reader.next(&mut chunk) {
                Ok(Some(XmlEvent::Element(element))) => elements.push(element),
                Ok(Some(event)) => others.push(format!("{event:?} after {}", elements.len())),
                Ok(None) => break,
                Err(error) => return (elements, others, Some(error)),
            }
        }
        assert!(chunk.is_empty());
    }
    (elements, others, None)
}

/// Splits `data` into pieces. Their sizes only depend on the data.
fn pieces(data: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut state = data.iter().fold(7_u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(u32::from(*byte)));
    let mut rest = data;
    std::iter::from_fn(move || {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        let (piece, tail) = rest.split_at_checked((state >> 24) as usize % 17).unwrap_or((rest, &[]));
        let more = !rest.is_empty();
        rest = tail;
        more.then_some(piece)
    })
}

fn read_back(xml: &str) -> Element {
    let mut reader = StreamReader::new(Limits::OWN);
    reader.next(&mut HEADER.as_bytes()).expect("the header is right");
    match reader.next(&mut xml.as_bytes()) {
        Ok(Some(XmlEvent::Element(element))) => element,
        other => panic!("{other:?} for {xml}"),
    }
}

fuzz_target!(|data: &[u8]| {
    assert_eq!(read(skipping_reader(), pieces(data)), read(skipping_reader(), std::iter::once(data)));
    let whole = read(StreamReader::new(Limits::BEFORE_LOGIN), std::iter::once(data));
    assert_eq!(read(StreamReader::new(Limits::BEFORE_LOGIN), pieces(data)), whole);
    if whole.2.is_none() {
        let mut parser = rxml::Parser::new();
        let mut rest = data.trim_ascii_start();
        while !rest.is_empty() {
            match parser.parse(&mut rest, false) {
                Ok(_) | Err(rxml::error::EndOrError::NeedMoreData) => {}
                Err(rxml::error::EndOrError::Error(error)) => panic!("accepted, but: {error}"),
            }
        }
    }
    for element in &whole.0 {
        for default_ns in [ns::CLIENT, ""] {
            let xml = to_string(element, default_ns);
            // With no default namespace in scope, the output is standalone XML, which can be read inside any element.
            let wrapped = if default_ns.is_empty() { format!("<w xmlns=''>{xml}</w>") } else { xml.clone() };
            let back = read_back(&wrapped);
            let back = if default_ns.is_empty() { back.children().next().expect("one child") } else { &back };
            assert_eq!(back, element);
            assert_eq!(to_string(back, default_ns), xml);
        }
    }
});
