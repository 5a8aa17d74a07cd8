//! The values in Prosody's files: Lua's constants and table constructors (Lua 5.4 §3.1, §3.4.9), and no other part of the language.

use std::collections::BTreeMap;

use super::records::RawRecord;
use super::scanner::Scanner;
use super::tree::XmlText;
use super::{Damage, Problem};
use crate::ns;
use crate::xml::Element;

/// The start of the only record of a `.dat` file.
pub const VALUE_START: &[u8] = b"return";
/// The start of each record of a `.list` file.
pub const ITEM_START: &[u8] = b"item(";

/// A value of Lua.
#[derive(Debug, Clone, PartialEq, Default)]
pub enum Value {
    /// No value.
    #[default]
    Nil,
    /// `true` or `false`.
    Flag(bool),
    /// An integer or a float. Prosody writes both for the same data.
    Number(f64),
    /// A string, which can have any bytes.
    Bytes(Vec<u8>),
    /// A table.
    Table(Box<Table>),
}

/// A table, by the kinds of keys that Prosody uses.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Table {
    /// The values whose keys are positive integers.
    pub list: BTreeMap<u64, Value>,
    /// The values whose keys are strings.
    pub fields: BTreeMap<Vec<u8>, Value>,
    /// The value of the key `false`, which is data about the table.
    pub about: Value,
}

impl Table {
    /// Sets a value. Returns `false` if the key is of a kind that Prosody does not use.
    #[must_use]
    pub fn set(&mut self, key: Value, value: Value) -> bool {
        match key {
            _ if value == Value::Nil => {}
            Value::Bytes(name) => drop(self.fields.insert(name, value)),
            Value::Flag(false) => self.about = value,
            Value::Number(index) if index >= 1.0 && index.fract() == 0.0 => {
                self.list.insert(index as u64, value);
            }
            _ => return false,
        }
        true
    }
}

impl Value {
    /// The field `name`; `Nil` if this is no table with such a field.
    pub fn get(&self, name: &str) -> &Value {
        self.table().and_then(|table| table.fields.get(name.as_bytes())).unwrap_or(&Value::Nil)
    }

    /// The table, if it is one.
    pub fn table(&self) -> Option<&Table> {
        if let Value::Table(table) = self { Some(table) } else { None }
    }

    /// The string, if it is one.
    pub fn bytes(&self) -> Option<&[u8]> {
        if let Value::Bytes(bytes) = self { Some(bytes) } else { None }
    }

    /// The string, if it is one in UTF-8.
    pub fn text(&self) -> Option<&str> {
        std::str::from_utf8(self.bytes()?).ok()
    }

    /// The number, also if it is written as a string.
    pub fn number(&self) -> Option<f64> {
        if let Value::Number(number) = self { Some(*number) } else { self.text()?.parse().ok() }
    }

    /// Whether it is true in a condition.
    pub fn is_true(&self) -> bool {
        !matches!(self, Value::Nil | Value::Flag(false))
    }

    /// The XML in a table with `name`, `attr` and a list of children. The default namespace is `jabber:client`.
    ///
    /// # Errors
    /// The value has another form, or the XML is not well-formed.
    pub fn to_element(&self) -> Result<Element, Problem> {
        let mut xml = XmlText::default();
        self.write_element(&mut xml)?;
        xml.finish()
    }

    fn write_element(&self, xml: &mut XmlText) -> Result<(), Problem> {
        let (Some(table), Some(name)) = (self.table(), self.get("name").bytes()) else {
            return Err("expected an XML element".to_owned());
        };

        xml.begin_tag(name)?;
        let attributes = self.get("attr").table().into_iter().flat_map(|attributes| &attributes.fields);
        for (number, (name, value)) in attributes.enumerate() {
            let value = match value {
                Value::Bytes(bytes) => bytes.clone(),
                Value::Number(number) => number.to_string().into_bytes(),
                _ => return Err("an XML attribute is not a string".to_owned()),
            };
            // The namespace stands before the name, with one of two separators.
            match name.iter().rposition(|byte| b"\x01|".contains(byte)) {
                None => xml.attribute(name, &value)?,
                Some(at) if &name[..at] == ns::XML.as_bytes() => {
                    xml.attribute(&[b"xml:", &name[at + 1..]].concat(), &value)?;
                }
                Some(at) => {
                    xml.attribute(format!("xmlns:n{number}").as_bytes(), &name[..at])?;
                    xml.attribute(&[format!("n{number}:").as_bytes(), &name[at + 1..]].concat(), &value)?;
                }
            }
        }
        xml.end_tag();

        for child in table.list.values() {
            match child {
                Value::Bytes(text) => xml.text(text)?,
                _ => child.write_element(xml)?,
            }
        }
        xml.close(name);
        Ok(())
    }
}

/// Parses the statements `return VALUE` and `item(VALUE)` of a record. Damage is the last result.
pub fn parse(record: &RawRecord) -> Vec<Result<Value, Damage>> {
    let mut scanner = Scanner::new(record, b"--");
    let mut results = Vec::new();
    while scanner.peek().is_some() && !matches!(results.last(), Some(Err(_))) {
        results.push(statement(&mut scanner));
    }
    results
}

fn statement(scanner: &mut Scanner<'_>) -> Result<Value, Damage> {
    let is_item = scanner.accept("item(");
    if !is_item && !scanner.accept("return") {
        return Err(scanner.expected("`return` or `item(`"));
    }
    let value = value(scanner, 0)?;
    if is_item {
        scanner.expect(")")?;
    }
    scanner.accept(";");
    Ok(value)
}

fn value(scanner: &mut Scanner<'_>, depth: usize) -> Result<Value, Damage> {
    scanner.count(depth)?;
    match scanner.peek() {
        Some(b'{') => return table(scanner, depth + 1),
        Some(b'"' | b'\'') => return scanner.take_quoted(escape).map(Value::Bytes),
        Some(b'(') => {
            let special = [("(1/0)", f64::INFINITY), ("(-1/0)", f64::NEG_INFINITY), ("(0/0)", f64::NAN)];
            if let Some((_, number)) = special.into_iter().find(|(text, _)| scanner.accept(text)) {
                return Ok(Value::Number(number));
            }
        }
        _ => {}
    }
    let before = scanner.rest;
    let word = scanner.take_while(64, |byte| byte.is_ascii_alphanumeric() || b"+-._".contains(&byte));
    let value = match word {
        b"nil" => Some(Value::Nil),
        b"true" | b"false" => Some(Value::Flag(word == b"true")),
        _ => std::str::from_utf8(word).ok().and_then(|word| word.parse().ok()).map(Value::Number),
    };
    value.ok_or_else(|| {
        scanner.rest = before;
        scanner.expected("a string, a number or a table")
    })
}

fn table(scanner: &mut Scanner<'_>, depth: usize) -> Result<Value, Damage> {
    scanner.expect("{")?;
    let mut table = Table::default();
    let mut length = 0.0;
    while !scanner.accept("}") {
        let key = key(scanner, depth)?.unwrap_or_else(|| {
            length += 1.0;
            Value::Number(length)
        });
        if !table.set(key, value(scanner, depth)?) {
            return Err(scanner.damage("a key is neither a string nor an index"));
        }
        if !scanner.accept(";") && !scanner.accept(",") && scanner.peek() != Some(b'}') {
            return Err(scanner.expected("`;` or `}`"));
        }
    }
    Ok(Value::Table(Box::new(table)))
}

/// Takes `[KEY] =` or `NAME =`, if one of them is next.
fn key(scanner: &mut Scanner<'_>, depth: usize) -> Result<Option<Value>, Damage> {
    if scanner.accept("[") {
        let key = value(scanner, depth)?;
        scanner.expect("]")?;
        return scanner.expect("=").map(|()| Some(key));
    }
    let before = scanner.rest;
    let name = scanner.take_while(usize::MAX, |byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if !name.is_empty() && scanner.accept("=") {
        return Ok(Some(Value::Bytes(name.to_vec())));
    }
    scanner.rest = before;
    Ok(None)
}

fn escape(scanner: &mut Scanner<'_>) -> Option<u8> {
    if scanner.rest.first()?.is_ascii_digit() {
        return scanner.take_code(3, 10);
    }
    Some(match scanner.take_byte()? {
        b'a' => 0x07,
        b'b' => 0x08,
        b'f' => 0x0C,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'v' => 0x0B,
        b'x' => scanner.take_code(2, 16)?,
        same @ (b'\\' | b'"' | b'\'' | b'\n') => same,
        _ => return None,
    })
}
