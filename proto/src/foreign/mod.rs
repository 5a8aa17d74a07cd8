//! Parsers for the files in which other servers keep or export their data. Nothing in such a file is executed.
//!
//! Each parser holds one record in memory, and all but that of SQL dumps continue with the next record after a damaged one.

pub mod document;
pub mod erlang;
pub mod lua;
#[cfg(test)]
mod properties;
pub mod records;
mod scanner;
pub mod sql;
mod tree;

/// Maximum size of a record: a message, an item, a roster of Prosody.
pub const RECORD_BYTES: usize = 16 << 20;
/// Maximum number of values or elements in a record. Each needs far more memory than its text.
const RECORD_VALUES: usize = 500_000;
/// Maximum nesting in a record, because values are parsed and dropped by recursion.
const DEPTH: usize = 256;

/// A part of a file that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {problem}")]
pub struct Damage {
    /// The line; the first is 1.
    pub line: u64,
    /// The problem. It quotes no values, which could be passwords or messages.
    pub problem: String,
}

impl Damage {
    fn new(line: u64, problem: impl Into<String>) -> Self {
        Damage { line, problem: problem.into() }
    }
}

/// Why bytes are no text or no XML.
pub type Problem = String;

fn too_large() -> Problem {
    format!("the record has more than {} MiB or {RECORD_VALUES} parts", RECORD_BYTES >> 20)
}

fn utf8(bytes: &[u8]) -> Result<&str, Problem> {
    std::str::from_utf8(bytes).map_err(|_| "a string is not UTF-8".to_owned())
}
