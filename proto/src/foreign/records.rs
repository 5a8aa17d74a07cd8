//! Splits a file into records, each of which begins at the start of a line with a known text.
//!
//! Prosody and ejabberd indent all other lines and escape line ends in texts. So damage stays within one record.

use std::io::{BufRead, Read};

use super::{Damage, RECORD_BYTES, too_large};
use crate::text::BOM;

/// How much of a line is read at once.
const PIECE_BYTES: u64 = 64 * 1024;

/// The text of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawRecord {
    /// The number of its first line.
    pub line: u64,
    /// The number of bytes before it.
    pub offset: u64,
    /// Its lines.
    pub bytes: Vec<u8>,
}

/// An iterator over the records of a file. It ends after an error of the input.
#[derive(Debug)]
pub struct Records<R> {
    input: Option<R>,
    start: &'static [u8],
    /// The line and the offset of `piece`.
    line: u64,
    offset: u64,
    /// Bytes that are read, but not yet part of a record.
    piece: Vec<u8>,
}

impl<R: BufRead> Records<R> {
    /// Records that begin with `start`. The input begins at the line `line`.
    pub fn new(input: R, start: &'static [u8], line: u64) -> Self {
        Records { input: Some(input), start, line, offset: 0, piece: Vec::new() }
    }

    fn fill(&mut self) -> Result<(), Damage> {
        if self.piece.is_empty()
            && let Some(input) = self.input.as_mut()
            && let Err(error) = input.take(PIECE_BYTES).read_until(b'\n', &mut self.piece)
        {
            self.input = None;
            self.piece.clear();
            return Err(Damage::new(self.line, format!("the rest of the file cannot be read: {error}")));
        }
        Ok(())
    }

    fn read(&mut self) -> Result<Option<RawRecord>, Damage> {
        let mut record = RawRecord { line: self.line, offset: self.offset, bytes: Vec::new() };
        let mut is_line_start = false;
        let mut fits = true;

        loop {
            self.fill()?;
            if self.piece.is_empty() || (is_line_start && self.piece.starts_with(self.start)) {
                break;
            }
            fits &= record.bytes.len() + self.piece.len() <= RECORD_BYTES;
            if fits {
                let unmarked = if self.offset == 0 { self.piece.strip_prefix(BOM) } else { None };
                record.bytes.extend_from_slice(unmarked.unwrap_or(&self.piece));
            }
            is_line_start = self.piece.ends_with(b"\n");
            self.line += u64::from(is_line_start);
            self.offset += self.piece.len() as u64;
            self.piece.clear();
        }

        if !fits {
            return Err(Damage::new(record.line, too_large()));
        }
        Ok(Some(record).filter(|record| !record.bytes.is_empty()))
    }
}

impl<R: BufRead> Iterator for Records<R> {
    type Item = Result<RawRecord, Damage>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}
