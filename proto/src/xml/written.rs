//! Tokenizes a complete document in the syntax of the [`writer`](super::writer).
//!
//! The general tokenizer allocates room for its longest token at each reference, and a user can make the writer produce one for
//! each byte of a stanza. This one gives up at anything that the writer does not produce, and so leaves all errors to the other.

use minidom::Element;
use rxml::NcName;

use super::reader::{StreamReader, XmlEvent};
use crate::ns;

/// Parses one element. `None` if it is damaged or has another syntax.
pub(super) fn read(xml: &[u8]) -> Option<Element> {
    let mut rest = str::from_utf8(xml).ok().filter(|xml| has_only_literal_characters(xml))?;
    let mut tree = StreamReader::own(0).ok()?;
    let mut open_names: Vec<&str> = Vec::new();
    rest = rest.strip_prefix('<')?;
    loop {
        let (tag, content) = rest.split_once('>')?;
        let event = if let Some(name) = tag.strip_prefix('/') {
            open_names.pop().filter(|open| *open == name)?;
            tree.end()
        } else if let Some(tag) = tag.strip_suffix('/') {
            read_start_tag(tag, &mut tree)?;
            tree.end()
        } else {
            open_names.push(read_start_tag(tag, &mut tree)?);
            None
        };
        if let Some(XmlEvent::Element(root)) = event {
            return content.is_empty().then_some(root);
        }
        let (text, next) = content.split_once('<')?;
        if text.contains('>') && text.contains("]]>") {
            return None;
        }
        tree.append_text(unescape(text)?).ok()?;
        rest = next;
    }
}

/// Whether all characters are allowed (XML 1.0 §2.2), and no line end needs normalizing (§2.11).
fn has_only_literal_characters(xml: &str) -> bool {
    // Without an early exit, the compiler checks many bytes with one instruction.
    let has_control = xml
        .as_bytes()
        .iter()
        .fold(false, |found, &byte| found | ((byte < b' ') & (byte != b'\t') & (byte != b'\n')));
    !has_control && !xml.contains('\u{FFFE}') && !xml.contains('\u{FFFF}')
}

/// Opens the element of a tag without its brackets. Returns its qualified name.
fn read_start_tag<'a>(tag: &'a str, tree: &mut StreamReader) -> Option<&'a str> {
    // In a value, these are forbidden or need normalizing (XML 1.0 §3.3.3).
    if tag.contains('<') || tag.contains('\t') || tag.contains('\n') {
        return None;
    }
    let (element, mut attributes) = tag.split_at(tag.find(' ').unwrap_or(tag.len()));
    let (prefix, name) = split_name(element)?;
    tree.begin(prefix, name).ok()?;
    while !attributes.is_empty() {
        let (name, rest) = attributes.strip_prefix(' ')?.split_once('=')?;
        let (value, rest) = rest.strip_prefix('\'')?.split_once('\'')?;
        if is_reserved_declaration(name, value) {
            return None;
        }
        let (prefix, name) = split_name(name)?;
        tree.attribute(prefix, name, unescape(value)?).ok()?;
        attributes = rest;
    }
    tree.head_complete().ok()?;
    Some(element)
}

/// Namespaces in XML 1.0 §3, §5.
fn is_reserved_declaration(name: &str, value: &str) -> bool {
    match name.strip_prefix("xmlns:") {
        Some(prefix) => matches!(prefix, "xml" | "xmlns") || value.is_empty() || value == ns::XML,
        None => name == "xmlns" && value == ns::XML,
    }
}

/// The prefix and the local part.
fn split_name(name: &str) -> Option<(Option<NcName>, NcName)> {
    Some(match name.split_once(':') {
        Some((prefix, local)) => (Some(NcName::try_from(prefix).ok()?), NcName::try_from(local).ok()?),
        None => (None, NcName::try_from(name).ok()?),
    })
}

fn unescape(mut text: &str) -> Option<String> {
    let mut plain = String::with_capacity(text.len());
    while let Some(at) = text.find('&') {
        let (literal, references) = text.split_at(at);
        plain.push_str(literal);
        let mut rest = references.as_bytes();
        while let [b'&', reference @ ..] = rest {
            let (character, after) = match reference {
                [b'a', b'm', b'p', b';', after @ ..] => ('&', after),
                [b'a', b'p', b'o', b's', b';', after @ ..] => ('\'', after),
                [b'l', b't', b';', after @ ..] => ('<', after),
                [b'g', b't', b';', after @ ..] => ('>', after),
                [b'#', b'9', b';', after @ ..] => ('\t', after),
                [b'#', b'1', b'0', b';', after @ ..] => ('\n', after),
                [b'#', b'1', b'3', b';', after @ ..] => ('\r', after),
                _ => return None,
            };
            plain.push(character);
            rest = after;
        }
        text = text.get(text.len() - rest.len()..)?;
    }
    plain.push_str(text);
    plain.shrink_to_fit();
    Some(plain)
}
