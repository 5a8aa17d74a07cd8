//! Reads XML that this server has written: for the store, for another node, or for a buffer.
//!
//! The limits of a stream do not apply. An accepted element can be larger when it is written, because each of its parts
//! declares its own namespace, more characters are escaped, and the server adds to it. Memory is proportional to the input.

use minidom::Element;

use super::boundary::Boundary;
use super::error::not_well_formed;
use super::limits::TOKEN_BYTES;
use super::reader::{StreamReader, XmlEvent};
use super::written;
use crate::xml::error::{LimitExceeded, XmlError};

/// Parses one element, as the [`writer`](super::writer) writes it for a client stream: the default namespace is
/// `jabber:client`, and the prefix `stream` is declared. Input from the network must not be read with this function.
///
/// # Errors
/// The bytes are not exactly one well-formed element, so they are damaged.
pub fn read(xml: &[u8]) -> Result<Element, XmlError> {
    written::read(xml).map_or_else(|| read_any_syntax(xml), Ok)
}

/// The length of the first of several elements, if it is complete.
pub(crate) fn first_length(xml: &[u8]) -> Option<usize> {
    Boundary::default().find_end(xml)
}

/// Also reads what other servers have stored. The tokenizer reserves its limit at each reference, so that is raised only if needed.
pub(super) fn read_any_syntax(xml: &[u8]) -> Result<Element, XmlError> {
    match read_tokens(xml, xml.len().min(TOKEN_BYTES)) {
        Err(XmlError::Limit(LimitExceeded::TokenBytes(_))) => read_tokens(xml, xml.len()),
        result => result,
    }
}

fn read_tokens(mut xml: &[u8], token_bytes: usize) -> Result<Element, XmlError> {
    let mut reader = StreamReader::own(token_bytes)?;
    let Some(XmlEvent::Element(element)) = reader.next(&mut xml)? else {
        return Err(not_well_formed("unexpected end"));
    };
    // Anything but whitespace after the element is an error.
    reader.next(&mut xml)?;
    Ok(element)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ns;
    use crate::xml::writer::to_string;

    #[test]
    fn elements_beyond_the_limits_of_a_stream_are_read() {
        let long = format!("<a b='{}'/>", "x".repeat(100_000));
        let wide = format!("<a>{}</a>", "<b/>".repeat(100_000));
        for xml in [&long, &wide, "<a><b xmlns=''><xml:c><d/></xml:c></b></a>", "<stream:a/>"] {
            assert_eq!(to_string(&read(xml.as_bytes()).unwrap(), ns::CLIENT), xml);
            assert_eq!(read_any_syntax(xml.as_bytes()), read(xml.as_bytes()));
        }
    }

    #[test]
    fn damaged_bytes_are_an_error() {
        for xml in ["", "<a>", "<a/><b/>", "<a/>x", "<a></b>", "\0\0\0", &"<a>".repeat(100_000)] {
            assert!(read(xml.as_bytes()).is_err());
        }
    }
}
