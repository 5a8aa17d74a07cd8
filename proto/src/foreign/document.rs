//! Walks through a large XML file, such as those of XEP-0227, and parses only the elements that the caller wants as a whole.
//!
//! An XML parser stops at the first error. So this file only finds where tags begin and end, and gives each wanted element to
//! the parser on its own. Comments and processing instructions are left out. No entity is defined or loaded.

use std::io::{self, BufRead, ErrorKind};

use super::{DEPTH, Damage, RECORD_BYTES, RECORD_VALUES, too_large};
use crate::text::BOM;
use crate::xml::{Element, own};

/// Maximum size of the start tag of an element that is entered. It is parsed again with each of its children.
const TAG_BYTES: usize = 64 * 1024;
/// From this column on, damage also names its byte: servers write a whole export as one line.
const LONG_LINE: u64 = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A tag that is not complete counts as a start tag.
    Start {
        is_empty: bool,
    },
    End,
    Text,
    /// A comment, a processing instruction or a declaration.
    Other,
    EndOfFile,
}

#[derive(Debug, Clone, Copy, Default)]
struct Position {
    /// The number of line ends before it.
    lines: u64,
    column: u64,
    offset: u64,
}

impl Position {
    fn damage(self, problem: &str) -> Damage {
        match self.column < LONG_LINE {
            true => Damage::new(self.lines + 1, problem),
            false => Damage::new(self.lines + 1, format!("{problem} (at byte {})", self.offset)),
        }
    }
}

#[derive(Debug)]
struct Token {
    kind: Kind,
    start: Position,
    /// Cut off if it is longer than a record.
    bytes: Vec<u8>,
}

impl Token {
    /// The name in a tag, with its prefix.
    fn name(&self) -> &[u8] {
        let mut words = self.bytes.split(|byte| byte.is_ascii_whitespace() || b"</>".contains(byte));
        let name = words.find(|word| !word.is_empty()).unwrap_or_default();
        &name[..name.len().min(256)]
    }

    fn is_empty_element(&self) -> bool {
        self.kind == Kind::Start { is_empty: true }
    }

    fn unclosed(&self) -> Damage {
        self.start.damage(&format!("<{}> has no end tag", self.name().escape_ascii()))
    }
}

#[derive(Debug)]
struct Tokens<R> {
    input: R,
    position: Position,
    /// The token that is being read.
    bytes: Vec<u8>,
}

impl<R: BufRead> Tokens<R> {
    /// Takes bytes as long as `is_wanted` accepts them, and returns the first other one without taking it.
    fn take_while(&mut self, mut is_wanted: impl FnMut(u8) -> bool) -> io::Result<Option<u8>> {
        loop {
            let buffer = match self.input.fill_buf() {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                other => other?,
            };
            let length = buffer.iter().take_while(|byte| is_wanted(**byte)).count();
            let taken = &buffer[..length];
            let next = buffer.get(length).copied();
            if self.bytes.len() <= RECORD_BYTES {
                self.bytes.extend_from_slice(taken);
            }
            self.position.offset += length as u64;
            self.position.column += length as u64;
            if let Some(last) = taken.iter().rposition(|byte| *byte == b'\n') {
                self.position.lines += taken.iter().filter(|byte| **byte == b'\n').count() as u64;
                self.position.column = (length - last - 1) as u64;
            }
            self.input.consume(length);
            if next.is_some() || length == 0 {
                return Ok(next);
            }
        }
    }

    /// Takes one byte, and returns the next.
    fn take_one(&mut self) -> io::Result<Option<u8>> {
        let mut is_first = true;
        self.take_while(|_| std::mem::take(&mut is_first))
    }

    /// Takes all up to and including `end`, which has at most three bytes, or up to `stop`.
    fn take_through(&mut self, end: &[u8], stop: Option<u8>) -> io::Result<()> {
        let mut last = [0; 3];
        let is_wanted = |byte| {
            let is_done = last.ends_with(end);
            last = [last[1], last[2], byte];
            !is_done && Some(byte) != stop
        };
        self.take_while(is_wanted).map(drop)
    }

    /// Takes the rest of a tag. No tag contains `<`, so a missing quote or `>` does not reach into the next one.
    fn take_tag(&mut self) -> io::Result<()> {
        let mut quote = None;
        let next = self.take_while(|byte| {
            if quote == Some(byte) {
                quote = None;
            } else if quote.is_none() && b"'\"".contains(&byte) {
                quote = Some(byte);
            }
            byte != b'<' && (byte != b'>' || quote.is_some())
        })?;
        if next == Some(b'>') {
            self.take_one()?;
        }
        Ok(())
    }

    fn take_markup(&mut self) -> io::Result<Kind> {
        match self.take_one()? {
            Some(b'/') => self.take_tag().map(|()| Kind::End),
            // With a `<` in it, it is more likely text, and would reach to the end of the file.
            Some(b'?') => {
                self.take_through(b"?>", Some(b'<'))?;
                Ok(if self.bytes.ends_with(b"?>") { Kind::Other } else { Kind::Text })
            }
            Some(b'!') => {
                let word: &[u8] = match self.take_one()? {
                    Some(b'-') => b"--",
                    Some(b'[') => b"[CDATA[",
                    _ => b"DOCTYPE",
                };
                let mut expected = word.iter();
                self.take_while(|byte| expected.next() == Some(&byte))?;
                match self.bytes.as_slice() {
                    b"<!--" => self.take_through(b"-->", None).map(|()| Kind::Other),
                    b"<![CDATA[" => self.take_through(b"]]>", None).map(|()| Kind::Text),
                    b"<!DOCTYPE" => self.take_tag().map(|()| Kind::Other),
                    _ => Ok(Kind::Text),
                }
            }
            // A `<` that is not escaped.
            Some(next) if next.is_ascii() && !next.is_ascii_alphabetic() && next != b'_' => Ok(Kind::Text),
            _ => {
                self.take_tag()?;
                Ok(Kind::Start { is_empty: self.bytes.trim_ascii_end().ends_with(b"/>") })
            }
        }
    }

    fn read(&mut self) -> io::Result<Token> {
        let kind = match self.take_while(|byte| byte != b'<')? {
            _ if !self.bytes.is_empty() => Kind::Text,
            Some(_) => {
                let start = self.position;
                let kind = self.take_markup()?;
                return Ok(Token { kind, start, bytes: std::mem::take(&mut self.bytes) });
            }
            None => Kind::EndOfFile,
        };
        // The line of a text is that of its first word.
        let lines = self.bytes.trim_ascii_start().iter().filter(|byte| **byte == b'\n').count() as u64;
        let start = Position { lines: self.position.lines.saturating_sub(lines), ..self.position };
        Ok(Token { kind, start, bytes: std::mem::take(&mut self.bytes) })
    }
}

/// A position in an XML file. It is in the element that [`enter`](Self::enter) has returned last and that has not ended.
#[derive(Debug)]
pub struct Document<R> {
    tokens: Tokens<R>,
    /// The start tags of the elements around the position.
    open: Vec<Token>,
    /// A token that is read, but belongs to an outer element.
    pending: Option<Token>,
    /// Whether the end of the file is reached and, if it came too early, reported.
    has_ended: bool,
    line: u64,
}

impl<R: BufRead> Document<R> {
    /// The position before the root element of a file in UTF-8.
    pub fn new(input: R) -> Self {
        let tokens = Tokens { input, position: Position::default(), bytes: Vec::new() };
        Document { tokens, open: Vec::new(), pending: None, has_ended: false, line: 1 }
    }

    /// The line of the start tag that was entered last.
    pub fn line(&self) -> u64 {
        self.line
    }

    /// The number of bytes that are read.
    pub fn offset(&self) -> u64 {
        self.tokens.position.offset
    }

    /// Enters the next child of the current element, and returns it without content. `None` if the current element ends instead.
    ///
    /// # Errors
    /// Damage before the next child. The position is behind it, in the same element.
    pub fn enter(&mut self) -> Result<Option<Element>, Damage> {
        if self.open.pop_if(|tag| tag.is_empty_element()).is_some() {
            return Ok(None);
        }

        loop {
            let token = self.read()?;
            match token.kind {
                Kind::Start { .. } => return self.enter_tag(token).map(Some),
                Kind::Other => {}
                Kind::Text
                    if token.bytes.strip_prefix(BOM).unwrap_or(&token.bytes).trim_ascii().is_empty() => {}
                Kind::Text => return Err(token.start.damage("there is text between the elements")),
                Kind::EndOfFile if !self.has_ended => {
                    self.has_ended = true;
                    if !self.open.is_empty() {
                        return Err(token.start.damage("the file ends too early"));
                    }
                }
                Kind::End if self.open.last().is_none_or(|tag| tag.name() != token.name()) => {
                    return Err(self.mismatch(token));
                }
                Kind::End | Kind::EndOfFile => {
                    self.open.pop();
                    return Ok(None);
                }
            }
        }
    }

    /// Reads the element that was just entered with all its content, and leaves it.
    ///
    /// # Errors
    /// It is not well-formed, or too large.
    pub fn complete(&mut self) -> Result<Element, Damage> {
        let tag = self.open.pop().ok_or_else(|| Damage::new(self.line, "no element is open"))?;
        let mut xml = Some(tag.bytes.clone());
        self.pass_content(&tag, &mut xml, false)?;
        self.parse(&xml.ok_or_else(|| tag.start.damage(&too_large()))?, &tag)
    }

    /// Leaves the element that was just entered without parsing its content.
    ///
    /// # Errors
    /// It has no end tag.
    pub fn skip(&mut self) -> Result<(), Damage> {
        self.open.pop().map_or(Ok(()), |tag| self.pass_content(&tag, &mut None, false))
    }

    /// Declares a prefix for the content of the element that was just entered, unless its tag does.
    pub fn declare(&mut self, prefix: &str, namespace: &str) {
        let Some(tag) = self.open.last_mut() else { return };
        let attribute = format!("xmlns:{prefix}");
        if !tag.bytes.windows(attribute.len()).any(|part| part == attribute.as_bytes()) {
            let at = (1 + tag.name().len()).min(tag.bytes.len());
            drop(tag.bytes.splice(at..at, format!(" {attribute}='{namespace}'").into_bytes()));
        }
    }

    fn read(&mut self) -> Result<Token, Damage> {
        if let Some(token) = self.pending.take() {
            return Ok(token);
        }
        if self.has_ended {
            return Ok(Token { kind: Kind::EndOfFile, start: self.tokens.position, bytes: Vec::new() });
        }
        self.tokens.read().map_err(|error| {
            self.has_ended = true;
            self.tokens.position.damage(&format!("the rest of the file cannot be read: {error}"))
        })
    }

    fn is_open(&self, name: &[u8]) -> bool {
        self.open.iter().any(|tag| tag.name() == name)
    }

    /// The damage that an end tag shows if it is not that of the current element.
    fn mismatch(&mut self, token: Token) -> Damage {
        let damage = match self.open.last() {
            Some(current) if self.is_open(token.name()) => current.unclosed(),
            _ => return token.start.damage(&format!("</{}> has no start tag", token.name().escape_ascii())),
        };

        self.pending = Some(token);
        // The next call leaves the element, as it leaves an empty one.
        self.open.last_mut().into_iter().for_each(|tag| tag.kind = Kind::Start { is_empty: true });
        damage
    }

    fn enter_tag(&mut self, tag: Token) -> Result<Element, Damage> {
        self.line = tag.start.lines + 1;
        let parsed = if tag.bytes.len() > TAG_BYTES || self.open.len() >= DEPTH {
            Err(tag.start.damage("a tag is too long or nested too deeply"))
        } else if tag.is_empty_element() {
            self.parse(&tag.bytes, &tag)
        } else {
            self.parse(&[&tag.bytes, &b"</"[..], tag.name(), b">"].concat(), &tag)
        };
        match parsed {
            Ok(_) => self.open.push(tag),
            // The damage of the tag is the cause of all else.
            Err(_) => drop(self.pass_content(&tag, &mut None, true)),
        }
        parsed
    }

    /// Reads up to the end of the element of `tag`, and appends to `xml`, which becomes `None` beyond the limits. A damaged tag
    /// may have been that of an empty element, so the next one with its name ends it too.
    fn pass_content(
        &mut self,
        tag: &Token,
        xml: &mut Option<Vec<u8>>,
        is_damaged: bool,
    ) -> Result<(), Damage> {
        let mut inner: Vec<Vec<u8>> = if tag.is_empty_element() { vec![] } else { vec![tag.name().to_vec()] };
        let mut elements = 0;

        while !inner.is_empty() {
            let token = self.read()?;
            match token.kind {
                Kind::Other => continue,
                Kind::Text => {}
                Kind::EndOfFile => {
                    self.has_ended = true;
                    return Err(tag.start.damage("the file ends too early, within this element"));
                }
                Kind::Start { .. } if is_damaged && token.name() == tag.name() => {
                    self.pending = Some(token);
                    return Ok(());
                }
                Kind::Start { is_empty } => {
                    elements += 1;
                    if !is_empty && inner.len() < DEPTH {
                        inner.push(token.name().to_vec());
                    } else if !is_empty {
                        *xml = None;
                    }
                }
                Kind::End => match inner.iter().rposition(|name| name == token.name()) {
                    Some(depth) => inner.truncate(depth),
                    None if self.is_open(token.name()) => {
                        self.pending = Some(token);
                        return Err(tag.unclosed());
                    }
                    None => {}
                },
            }

            xml.take_if(|xml| xml.len() + token.bytes.len() > RECORD_BYTES || elements > RECORD_VALUES);
            xml.iter_mut().for_each(|xml| xml.extend_from_slice(&token.bytes));
        }
        Ok(())
    }

    /// Parses a child of the current element within the tags around it, which declare its namespaces.
    fn parse(&self, xml: &[u8], tag: &Token) -> Result<Element, Damage> {
        let mut whole: Vec<u8> = Vec::new();
        self.open.iter().for_each(|outer| whole.extend_from_slice(&outer.bytes));
        whole.extend_from_slice(xml);
        self.open.iter().rev().for_each(|outer| whole.extend([b"</", outer.name(), b">"].concat()));
        let damage = |problem: &str| tag.start.damage(&format!("<{}>: {problem}", tag.name().escape_ascii()));
        let root = own::read(&whole).map_err(|error| damage(&error.to_string()))?;
        self.open
            .iter()
            .try_fold(root, |mut outer, _| outer.unshift_child())
            .ok_or_else(|| damage("no element"))
    }
}
