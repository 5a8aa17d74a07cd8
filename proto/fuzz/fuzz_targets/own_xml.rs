//! Fuzzes the reader of the server's own XML. Arbitrary bytes must not make it panic, and whatever a stream accepts
//! must be read again unchanged from each form in which the server keeps it.
//!
//! Promise 8.
#![no_main]

use althing_proto::ns;
use althing_proto::stanza::Stanza;
use althing_proto::xml::limits::Limits;
use althing_proto::xml::reader::{StreamReader, XmlEvent};
use althing_proto::xml::{own, writer};
use libfuzzer_sys::fuzz_target;

const HEADER: &str = "<stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams'>";

fuzz_target!(|data: &[u8]| {
    // The writer adds no whitespace, so the second document goes to the general tokenizer.
    assert_eq!(own::read(data).ok(), own::read(&[data, b" "].concat()).ok());
    let mut reader = StreamReader::new(Limits::AFTER_LOGIN);
    reader.next(&mut HEADER.as_bytes()).expect("the header is right");
    let mut rest = data;
    while let Ok(Some(XmlEvent::Element(element))) = reader.next(&mut rest) {
        for part in element.children().chain([&element]) {
            let xml = writer::to_string(part, ns::CLIENT);
            assert_eq!(own::read(xml.as_bytes()).as_ref(), Ok(part));
        }
        let Ok(stanza) = Stanza::parse(element) else { continue };
        for xml in [&stanza.to_bytes()[..], &stanza.to_standalone()] {
            assert_eq!(Stanza::from_own(xml).expect("a stanza").to_element(), stanza.to_element());
        }
    }
});
