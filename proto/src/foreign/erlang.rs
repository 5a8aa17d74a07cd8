//! The terms in the file of `ejabberdctl dump`, as Erlang's `io:format("~p.~n")` writes them.

use super::records::RawRecord;
use super::scanner::Scanner;
use super::tree::XmlText;
use super::{Damage, Problem};
use crate::xml::Element;

/// The start of each record.
pub const ROW_START: &[u8] = b"{";

/// A term of Erlang.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Term {
    /// An atom.
    Atom(String),
    /// An integer.
    Integer(i64),
    /// A binary or a string.
    Bytes(Vec<u8>),
    /// A tuple.
    Tuple(Vec<Term>),
    /// A list. A map is the list of its pairs.
    List(Vec<Term>),
    /// A term that is no data of users: a float, a large integer, a process, a reference or a function.
    Other,
}

impl Term {
    /// The name, if it is an atom.
    pub fn atom(&self) -> Option<&str> {
        if let Term::Atom(name) = self { Some(name) } else { None }
    }

    /// The number, if it is an integer.
    pub fn integer(&self) -> Option<i64> {
        if let Term::Integer(number) = self { Some(*number) } else { None }
    }

    /// The text, if it is a binary or a string in UTF-8.
    pub fn text(&self) -> Option<&str> {
        if let Term::Bytes(bytes) = self { std::str::from_utf8(bytes).ok() } else { None }
    }

    /// The elements of a tuple or a list. Other terms have none.
    pub fn parts(&self) -> &[Term] {
        if let Term::Tuple(parts) | Term::List(parts) = self { parts } else { &[] }
    }

    /// The element at `index` of a tuple or a list, or `Other`.
    pub fn at(&self, index: usize) -> &Term {
        self.parts().get(index).unwrap_or(&Term::Other)
    }

    /// The value of the atom `name` in a list of pairs, or `Other`.
    pub fn get(&self, name: &str) -> &Term {
        self.parts()
            .iter()
            .find(|pair| pair.at(0).atom() == Some(name))
            .map_or(&Term::Other, |pair| pair.at(1))
    }

    /// The XML in `{xmlel, Name, Attributes, Children}`. The default namespace is `jabber:client`.
    ///
    /// # Errors
    /// The term has another form, or the XML is not well-formed.
    pub fn to_element(&self) -> Result<Element, Problem> {
        let mut xml = XmlText::default();
        self.write_element(&mut xml)?;
        xml.finish()
    }

    fn write_element(&self, xml: &mut XmlText) -> Result<(), Problem> {
        let (Some("xmlel"), [_, Term::Bytes(name), attributes, children]) = (self.at(0).atom(), self.parts())
        else {
            return Err("expected an XML element".to_owned());
        };
        xml.begin_tag(name)?;
        for attribute in attributes.parts() {
            let [Term::Bytes(name), Term::Bytes(value)] = attribute.parts() else {
                return Err("an XML attribute is not a string".to_owned());
            };
            xml.attribute(name, value)?;
        }
        xml.end_tag();
        for child in children.parts() {
            match child.parts() {
                [Term::Atom(kind), Term::Bytes(text)] if kind == "xmlcdata" => xml.text(text)?,
                _ => child.write_element(xml)?,
            }
        }
        xml.close(name);
        Ok(())
    }
}

/// Parses a record: one term and a full stop. `None` if it has only whitespace and comments.
///
/// # Errors
/// The record has another form, or exceeds a limit.
pub fn parse(record: &RawRecord) -> Result<Option<Term>, Damage> {
    let mut scanner = Scanner::new(record, b"%");
    if scanner.peek().is_none() {
        return Ok(None);
    }
    let term = term(&mut scanner, 0)?;
    scanner.expect(".")?;
    if scanner.peek().is_some() {
        Err(scanner.expected("`{` at the start of a line"))
    } else {
        Ok(Some(term))
    }
}

fn term(scanner: &mut Scanner<'_>, depth: usize) -> Result<Term, Damage> {
    scanner.count(depth)?;
    if scanner.accept("{") {
        return sequence(scanner, "}", |scanner| term(scanner, depth + 1)).map(Term::Tuple);
    } else if scanner.accept("[") {
        return sequence(scanner, "]", |scanner| term(scanner, depth + 1)).map(Term::List);
    } else if scanner.accept("#{") {
        return sequence(scanner, "}", |scanner| pair(scanner, depth + 1)).map(Term::List);
    } else if scanner.accept("<<") {
        return binary(scanner).map(Term::Bytes);
    }

    match scanner.peek() {
        Some(b'"') => scanner.take_quoted(escape).map(Term::Bytes),
        Some(b'\'') => Ok(Term::Atom(String::from_utf8_lossy_owned(scanner.take_quoted(escape)?))),
        Some(b'a'..=b'z') => {
            let name = scanner.take_while(255, |byte| byte.is_ascii_alphanumeric() || b"_@".contains(&byte));
            Ok(Term::Atom(String::from_utf8_lossy(name).into_owned()))
        }
        Some(b'-' | b'0'..=b'9') => {
            let digits = scanner.take_while(255, |byte| byte.is_ascii_digit() || b"+-.e".contains(&byte));
            Ok(String::from_utf8_lossy(digits).parse().map_or(Term::Other, Term::Integer))
        }
        // <0.1.0>, #Ref<0.1.2.3>, #Fun<m.1.2>
        Some(b'<' | b'#') => {
            scanner.take_while(255, |byte| byte.is_ascii_alphanumeric() || b"#<._".contains(&byte));
            scanner.expect(">").map(|()| Term::Other)
        }
        _ => Err(scanner.expected("a term")),
    }
}

fn pair(scanner: &mut Scanner<'_>, depth: usize) -> Result<Term, Damage> {
    let key = term(scanner, depth + 1)?;
    scanner.expect("=>")?;
    Ok(Term::Tuple(vec![key, term(scanner, depth + 1)?]))
}

/// Takes parts with commas between them, and `end`. The tail of an improper list counts as a part.
fn sequence<T>(
    scanner: &mut Scanner<'_>,
    end: &str,
    mut part: impl FnMut(&mut Scanner<'_>) -> Result<T, Damage>,
) -> Result<Vec<T>, Damage> {
    let mut parts = Vec::new();
    while !scanner.accept(end) {
        if !parts.is_empty() && !scanner.accept(",") && !scanner.accept("|") {
            return Err(scanner.expected(&format!("`,` or `{end}`")));
        }
        parts.push(part(scanner)?);
    }
    Ok(parts)
}

/// A binary is written as a string if all its bytes are printable in Latin-1, and as numbers otherwise.
fn binary(scanner: &mut Scanner<'_>) -> Result<Vec<u8>, Damage> {
    if scanner.peek() != Some(b'"') {
        return sequence(scanner, ">>", |scanner| {
            scanner.peek();
            scanner.take_code(3, 10).ok_or_else(|| scanner.expected("a byte"))
        });
    }
    let bytes = scanner.take_quoted(escape)?;
    scanner.accept("/utf8");
    scanner.expect(">>").map(|()| bytes)
}

fn escape(scanner: &mut Scanner<'_>) -> Option<u8> {
    if scanner.rest.first()?.is_ascii_digit() {
        return scanner.take_code(3, 8);
    }
    Some(match scanner.take_byte()? {
        b'b' => 0x08,
        b'd' => 0x7F,
        b'e' => 0x1B,
        b'f' => 0x0C,
        b'n' => b'\n',
        b'r' => b'\r',
        b's' => b' ',
        b't' => b'\t',
        b'v' => 0x0B,
        same @ (b'\\' | b'"' | b'\'') => same,
        _ => return None,
    })
}
