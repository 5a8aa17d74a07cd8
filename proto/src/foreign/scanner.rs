//! The common part of the parsers for Lua and Erlang: a position in a record, and the limits of its values.

use super::records::RawRecord;
use super::{DEPTH, Damage, RECORD_VALUES, too_large};

pub(super) struct Scanner<'a> {
    record: &'a RawRecord,
    pub(super) rest: &'a [u8],
    /// The start of a comment, which ends with its line.
    comment: &'static [u8],
    values: usize,
}

impl<'a> Scanner<'a> {
    pub(super) fn new(record: &'a RawRecord, comment: &'static [u8]) -> Self {
        Scanner { record, rest: &record.bytes, comment, values: 0 }
    }

    /// Damage at the current position; at the end of the record, in its last line with text.
    pub(super) fn damage(&self, problem: impl Into<String>) -> Damage {
        let bytes = &self.record.bytes;
        let position = (bytes.len() - self.rest.len()).min(bytes.trim_ascii_end().len());
        let lines = bytes[..position].iter().filter(|byte| **byte == b'\n').count();
        Damage::new(self.record.line + lines as u64, problem)
    }

    pub(super) fn expected(&self, what: &str) -> Damage {
        match self.rest.is_empty() {
            true => self.damage(format!("the record is incomplete: expected {what}")),
            false => self.damage(format!("expected {what}")),
        }
    }

    /// Counts a value at this depth.
    pub(super) fn count(&mut self, depth: usize) -> Result<(), Damage> {
        self.values += 1;
        if depth > DEPTH {
            return Err(self.damage(format!("values are nested more than {DEPTH} levels deep")));
        }
        if self.values > RECORD_VALUES { Err(self.damage(too_large())) } else { Ok(()) }
    }

    /// The first byte after whitespace and comments.
    pub(super) fn peek(&mut self) -> Option<u8> {
        self.rest = self.rest.trim_ascii_start();
        while self.rest.starts_with(self.comment) {
            self.take_while(usize::MAX, |byte| byte != b'\n');
            self.rest = self.rest.trim_ascii_start();
        }
        self.rest.first().copied()
    }

    /// Takes `token` if it is next.
    pub(super) fn accept(&mut self, token: &str) -> bool {
        self.peek();
        self.rest.strip_prefix(token.as_bytes()).inspect(|rest| self.rest = rest).is_some()
    }

    pub(super) fn expect(&mut self, token: &str) -> Result<(), Damage> {
        if self.accept(token) { Ok(()) } else { Err(self.expected(&format!("`{token}`"))) }
    }

    pub(super) fn take_while(&mut self, most: usize, is_wanted: impl Fn(u8) -> bool) -> &'a [u8] {
        let length = self.rest.iter().take(most).take_while(|byte| is_wanted(**byte)).count();
        let (taken, rest) = self.rest.split_at(length);
        self.rest = rest;
        taken
    }

    pub(super) fn take_byte(&mut self) -> Option<u8> {
        self.take_while(1, |_| true).first().copied()
    }

    /// Takes a byte that is written with up to `most` digits.
    pub(super) fn take_code(&mut self, most: usize, radix: u32) -> Option<u8> {
        let digits = self.take_while(most, |byte| char::from(byte).is_digit(radix));
        u8::from_str_radix(std::str::from_utf8(digits).ok()?, radix).ok()
    }

    /// Takes the text between the next byte and its repetition. `escape` reads what follows a backslash.
    pub(super) fn take_quoted(&mut self, escape: fn(&mut Self) -> Option<u8>) -> Result<Vec<u8>, Damage> {
        let quote = self.take_byte();
        let mut text = Vec::new();
        loop {
            text.extend(self.take_while(usize::MAX, |byte| Some(byte) != quote && !b"\\\n".contains(&byte)));
            if matches!(self.rest.first(), None | Some(b'\n')) {
                return Err(self.damage("a string has no closing quote"));
            }
            if self.take_byte() == quote {
                return Ok(text);
            }
            text.push(escape(self).ok_or_else(|| self.damage("a string has an invalid escape"))?);
        }
    }
}
