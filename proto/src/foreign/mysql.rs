//! The output of `mysqldump` and `mariadb-dump`, as a stream of tables and rows. One statement or row is in memory at a time.
//!
//! Unlike the other parsers, this one stops at the first damage: a later import would take the missing rows for deleted data.

#[cfg(test)]
mod tests;

use std::io::{self, BufRead, ErrorKind};

use super::{Damage, RECORD_BYTES};
use crate::text::BOM;

/// Maximum size of a row, or of a statement without rows. A row can have several large values.
const ROW_BYTES: usize = 4 * RECORD_BYTES;
/// The memory that a token needs in addition to its text.
const TOKEN_BYTES: usize = 64;
/// The length of the part of a skipped line that is compared with `DELIMITER ;`.
const LINE_START_BYTES: usize = 32;
/// No server has this version. MariaDB uses it for the line that enables its client's sandbox.
const SANDBOX_VERSION: &[u8] = b"999999";
/// The header of a dump saves this variable, and the footer restores it. `--compact` omits both.
const SAVED_MODE: &str = "@OLD_SQL_MODE";

/// How a dump begins with various options, or with messages that were redirected into it.
const STARTS: &[&str] = &[
    "-- MySQL dump",
    "-- MariaDB dump",
    "/*!",
    "/*M!",
    "CREATE DATABASE /*!",
    "CREATE TABLE `",
    "DROP TABLE IF EXISTS `",
    "INSERT INTO `",
    "SET @",
    "USE `",
    "mysqldump: ",
    "mariadb-dump: ",
    "Enter password: ",
];
/// The first words of the statements that have no rows.
const OTHER_STATEMENTS: &[&str] = &[
    "ALTER", "ANALYZE", "BEGIN", "CHANGE", "COMMIT", "CREATE", "DO", "DROP", "FLUSH", "LOCK", "SELECT",
    "SET", "START", "STOP", "UNLOCK", "USE",
];
/// The first words of the parts of a table definition that are not columns.
const CONSTRAINTS: &[&str] =
    &["CHECK", "CONSTRAINT", "FOREIGN", "FULLTEXT", "INDEX", "KEY", "PERIOD", "PRIMARY", "SPATIAL", "UNIQUE"];

/// Whether a file that begins with these bytes is a dump.
#[must_use]
pub fn is_dump(start: &[u8]) -> bool {
    let text = start.strip_prefix(BOM).unwrap_or(start).trim_ascii_start();
    STARTS.iter().any(|known| text.starts_with(known.as_bytes()))
}

/// A part of a dump. All names are in lower case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Item {
    /// The character set in which the following text is written.
    Charset(String),
    /// The database of the following tables.
    Database(String),
    /// The definition of a table.
    Table {
        /// Its name.
        name: String,
        /// Its columns, in the order of the values in a row.
        columns: Vec<Column>,
    },
    /// The start of some rows.
    Insert {
        /// The name of their table.
        table: String,
        /// The names of their columns. If there are none, the rows have all columns.
        columns: Vec<String>,
    },
    /// The values of a row, without escapes. Numbers are text, and NULL is `None`.
    Row(Vec<Option<Vec<u8>>>),
}

/// The definition of a column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Column {
    /// Its name.
    pub name: String,
    /// Its type without the length, such as `varchar`.
    pub type_name: String,
    /// Its character set, or else that of its table.
    pub charset: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
enum Token {
    /// A keyword, a number, or a name without quotes.
    Word(Vec<u8>),
    /// A name in quotes.
    Name(Vec<u8>),
    Text(Vec<u8>),
    Mark(u8),
}

impl Token {
    fn is(&self, keyword: &str) -> bool {
        matches!(self, Token::Word(word) if word.eq_ignore_ascii_case(keyword.as_bytes()))
    }

    fn name(&self) -> Option<String> {
        match self {
            Token::Word(bytes) | Token::Name(bytes) | Token::Text(bytes) => {
                Some(String::from_utf8_lossy(bytes).to_lowercase())
            }
            Token::Mark(_) => None,
        }
    }
}

/// Reads a dump.
#[derive(Debug)]
pub struct Dump<R> {
    input: R,
    line: u64,
    /// The memory that the current row or statement may still use.
    budget: usize,
    /// Whether the next item is a row.
    is_in_rows: bool,
    needs_footer: bool,
}

impl<R: BufRead> Dump<R> {
    /// Begins at the first line.
    pub fn new(input: R) -> Self {
        Dump { input, line: 1, budget: ROW_BYTES, is_in_rows: false, needs_footer: false }
    }

    /// The line in which the last item ends.
    pub fn line(&self) -> u64 {
        self.line
    }

    /// The next item, or `None` at the end of a complete dump. Nothing can be read after an error.
    pub fn next_item(&mut self) -> Result<Option<Item>, Damage> {
        loop {
            self.budget = ROW_BYTES;
            if self.is_in_rows {
                return self.read_row().map(Some);
            }
            let Some(first) = self.read_token()? else {
                return if self.needs_footer { Err(truncated(self.line)) } else { Ok(None) };
            };
            if first.is("INSERT") || first.is("REPLACE") {
                return self.read_insert().map(Some);
            } else if first.is("DELIMITER") {
                self.skip_programs()?;
            } else if OTHER_STATEMENTS.iter().any(|keyword| first.is(keyword)) {
                let rest = self.read_until(|token| *token == Token::Mark(b';'))?;
                if let Some(item) = self.interpret(&first, &rest) {
                    return Ok(Some(item));
                }
            } else if first != Token::Mark(b';') {
                return Err(self.unexpected("a statement"));
            }
        }
    }

    fn interpret(&mut self, first: &Token, rest: &[Token]) -> Option<Item> {
        if first.is("CREATE") {
            return table(rest);
        } else if first.is("USE") {
            return rest.first()?.name().map(Item::Database);
        }
        if let Some(position) = rest.iter().position(|token| token.is(SAVED_MODE)) {
            self.needs_footer = position == 0;
        }
        match rest {
            [names, charset, ..] if first.is("SET") && names.is("NAMES") => charset.name().map(Item::Charset),
            _ => None,
        }
    }

    fn read_insert(&mut self) -> Result<Item, Damage> {
        let head = self.read_until(|token| token.is("VALUES"))?;
        let mut names = head.iter().skip_while(|token| !token.is("INTO")).skip(1).filter_map(Token::name);
        match names.next() {
            Some(table) if !head.contains(&Token::Mark(b';')) => {
                self.is_in_rows = true;
                Ok(Item::Insert { table, columns: names.collect() })
            }
            _ => Err(self.unexpected("INSERT INTO with VALUES")),
        }
    }

    fn read_row(&mut self) -> Result<Item, Damage> {
        if self.need_token()? != Token::Mark(b'(') {
            return Err(self.unexpected("a row"));
        }
        let mut values = vec![self.read_value()?];
        while self.read_separator(b')')? {
            values.push(self.read_value()?);
        }
        self.is_in_rows = self.read_separator(b';')?;
        Ok(Item::Row(values))
    }

    /// Returns `true` for a comma, and `false` for `end`.
    fn read_separator(&mut self, end: u8) -> Result<bool, Damage> {
        match self.need_token()? {
            Token::Mark(mark) if mark == b',' || mark == end => Ok(mark == b','),
            _ => Err(self.unexpected(&format!("`,` or `{}`", char::from(end)))),
        }
    }

    fn read_value(&mut self) -> Result<Option<Vec<u8>>, Damage> {
        let mut token = self.need_token()?;
        // A character set, such as `_binary`, or the prefix of bits, whose digits are kept as text.
        if token.is("b") || matches!(&token, Token::Word(word) if word.starts_with(b"_")) {
            token = self.need_token()?;
        }
        if token.is("NULL") {
            return Ok(None);
        }
        let value = match token {
            Token::Text(bytes) => Some(bytes),
            Token::Word(word) => match word.as_slice() {
                [b'0', b'x', digits @ ..] => from_hex(digits),
                [b'0'..=b'9', ..] | [b'-', b'0'..=b'9', ..] => Some(word),
                _ => None,
            },
            Token::Name(_) | Token::Mark(_) => None,
        };
        value.map(Some).ok_or_else(|| self.unexpected("a value"))
    }

    /// Skips triggers, routines and events, up to the line that restores the delimiter. Their bodies can have INSERT statements.
    fn skip_programs(&mut self) -> Result<(), Damage> {
        let mut line = b"DELIMITER".to_vec();
        loop {
            match self.need_byte()? {
                b'\n' if line.trim_ascii().eq_ignore_ascii_case(b"DELIMITER ;") => return Ok(()),
                b'\n' => line.clear(),
                byte if line.len() < LINE_START_BYTES => line.push(byte),
                _ => {}
            }
        }
    }

    /// The tokens before the first one for which `is_end` is true. That one is consumed too.
    fn read_until(&mut self, is_end: impl Fn(&Token) -> bool) -> Result<Vec<Token>, Damage> {
        let mut tokens = Vec::new();
        loop {
            match self.need_token()? {
                token if is_end(&token) => return Ok(tokens),
                token => tokens.push(token),
            }
        }
    }

    fn need_token(&mut self) -> Result<Token, Damage> {
        self.read_token()?.ok_or_else(|| truncated(self.line))
    }

    /// Skips comments. The content of a conditional comment, `/*!40101 SET NAMES utf8mb4 */`, is read as tokens.
    fn read_token(&mut self) -> Result<Option<Token>, Damage> {
        while let Some(byte) = self.read_byte()? {
            let token = match (byte, self.peek()?) {
                _ if byte.is_ascii_whitespace() => continue,
                (b'-', Some(b'-')) => {
                    while self.read_byte()?.is_some_and(|byte| byte != b'\n') {}
                    continue;
                }
                (b'/', Some(b'*')) => {
                    self.read_byte()?;
                    self.enter_comment()?;
                    continue;
                }
                (b'*', Some(b'/')) => {
                    self.read_byte()?;
                    continue;
                }
                (b'\'', _) => Token::Text(self.read_quoted(byte)?),
                (b'`' | b'"', _) => Token::Name(self.read_quoted(byte)?),
                // The byte order mark.
                (0xEF, Some(0xBB)) if self.line == 1 => {
                    self.read_byte()?;
                    self.skip(0xBF)?;
                    continue;
                }
                _ if is_in_word(byte) => {
                    let mut word = vec![byte];
                    self.read_while(&mut word, is_in_word)?;
                    Token::Word(word)
                }
                _ => Token::Mark(byte),
            };
            self.spend(TOKEN_BYTES)?;
            return Ok(Some(token));
        }
        Ok(None)
    }

    /// After `/*`, skips the version of a conditional comment, or else the whole comment.
    fn enter_comment(&mut self) -> Result<(), Damage> {
        self.skip(b'M')?;
        if self.skip(b'!')? {
            let mut version = Vec::new();
            self.read_while(&mut version, |byte| byte.is_ascii_digit())?;
            if version != SANDBOX_VERSION {
                return Ok(());
            }
        }
        while !(self.need_byte()? == b'*' && self.skip(b'/')?) {}
        Ok(())
    }

    /// Reads what follows an opening quote. Names have no backslash escapes.
    fn read_quoted(&mut self, quote: u8) -> Result<Vec<u8>, Damage> {
        let mut bytes = Vec::new();
        loop {
            self.read_while(&mut bytes, |byte| byte != quote && byte != b'\\' && byte != b'\n')?;
            let byte = self.need_byte()?;
            if byte == quote && !self.skip(quote)? {
                return Ok(bytes);
            }
            self.spend(2)?;
            if byte != b'\\' || quote != b'\'' {
                bytes.push(byte);
                continue;
            }
            match self.need_byte()? {
                b'0' => bytes.push(0),
                b'b' => bytes.push(0x08),
                b'n' => bytes.push(b'\n'),
                b'r' => bytes.push(b'\r'),
                b't' => bytes.push(b'\t'),
                b'Z' => bytes.push(0x1A),
                wildcard @ (b'%' | b'_') => bytes.extend([b'\\', wildcard]),
                other => bytes.push(other),
            }
        }
    }

    /// Appends the next bytes to `bytes`. `is_wanted` must be false for a line break, because lines are not counted here.
    fn read_while(&mut self, bytes: &mut Vec<u8>, is_wanted: impl Fn(u8) -> bool) -> Result<(), Damage> {
        loop {
            let buffer = self.buffer()?;
            let length = buffer.iter().position(|byte| !is_wanted(*byte)).unwrap_or(buffer.len());
            let is_done = length < buffer.len() || buffer.is_empty();
            bytes.extend_from_slice(&buffer[..length]);
            self.input.consume(length);
            self.spend(length)?;
            if is_done {
                return Ok(());
            }
        }
    }

    /// Consumes the next byte if it is `byte`.
    fn skip(&mut self, byte: u8) -> Result<bool, Damage> {
        Ok(self.peek()? == Some(byte) && self.read_byte()?.is_some())
    }

    fn need_byte(&mut self) -> Result<u8, Damage> {
        self.read_byte()?.ok_or_else(|| truncated(self.line))
    }

    fn read_byte(&mut self) -> Result<Option<u8>, Damage> {
        let byte = self.peek()?;
        self.input.consume(usize::from(byte.is_some()));
        self.line += u64::from(byte == Some(b'\n'));
        Ok(byte)
    }

    fn peek(&mut self) -> Result<Option<u8>, Damage> {
        Ok(self.buffer()?.first().copied())
    }

    fn buffer(&mut self) -> Result<&[u8], Damage> {
        let line = self.line;
        self.input.fill_buf().map_err(|error| unreadable(line, &error))
    }

    fn spend(&mut self, bytes: usize) -> Result<(), Damage> {
        let Some(budget) = self.budget.checked_sub(bytes) else {
            let problem = format!("a row or statement has more than {} MiB", ROW_BYTES >> 20);
            return Err(Damage::new(self.line, problem));
        };
        self.budget = budget;
        Ok(())
    }

    /// The error for the last token. At the end of the file, that token was probably cut off.
    fn unexpected(&mut self, expected: &str) -> Damage {
        match self.peek() {
            Ok(Some(_)) => Damage::new(
                self.line,
                format!(
                    "expected {expected}. The dump is corrupt, or contains messages from mysqldump: \
                     dump the database again with --result-file"
                ),
            ),
            Ok(None) => truncated(self.line),
            Err(damage) => damage,
        }
    }
}

fn truncated(line: u64) -> Damage {
    Damage::new(
        line,
        "the dump is truncated. Check that mysqldump succeeds, and that the whole file is copied",
    )
}

/// A decompressor reports its findings as I/O errors.
fn unreadable(line: u64, error: &io::Error) -> Damage {
    match error.kind() {
        ErrorKind::UnexpectedEof => truncated(line),
        ErrorKind::InvalidInput | ErrorKind::InvalidData => {
            Damage::new(line, format!("the compressed file is corrupt or truncated ({error}). Copy it again"))
        }
        _ => Damage::new(line, format!("the file cannot be read: {error}")),
    }
}

/// The signs are for numbers, such as `-1.5e+10`.
fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || !byte.is_ascii() || b"_$@.+-".contains(&byte)
}

fn from_hex(digits: &[u8]) -> Option<Vec<u8>> {
    let (pairs, []) = digits.as_chunks::<2>() else { return None };
    let digit = |byte: u8| char::from(byte).to_digit(16);
    pairs.iter().map(|&[high, low]| u8::try_from(digit(high)? * 16 + digit(low)?).ok()).collect()
}

/// The table that the tokens after `CREATE` define, unless they define something else.
fn table(tokens: &[Token]) -> Option<Item> {
    let open = tokens.iter().position(|token| *token == Token::Mark(b'('))?;
    let (head, body) = (&tokens[..open], &tokens[open + 1..]);
    if !head.iter().any(|token| token.is("TABLE")) {
        return None;
    }
    let (mut definitions, mut depth, mut start) = (Vec::new(), 0_usize, 0);
    for (position, token) in body.iter().enumerate() {
        match token {
            Token::Mark(b'(') => depth += 1,
            Token::Mark(b')') if depth > 0 => depth -= 1,
            Token::Mark(mark @ (b',' | b')')) if depth == 0 => {
                definitions.push(&body[start..position]);
                start = position + 1;
                if *mark == b')' {
                    break;
                }
            }
            _ => {}
        }
    }
    let default_charset = charset(&body[start..]);
    let columns = definitions.into_iter().filter_map(|definition| match definition {
        [name, type_name, ..] if !CONSTRAINTS.iter().any(|keyword| name.is(keyword)) => Some(Column {
            name: name.name()?,
            type_name: type_name.name()?,
            charset: charset(definition).or_else(|| default_charset.clone()),
        }),
        _ => None,
    });
    Some(Item::Table { name: head.last()?.name()?, columns: columns.collect() })
}

fn charset(tokens: &[Token]) -> Option<String> {
    let is_keyword = |pair: &[Token]| pair[1].is("CHARSET") || (pair[0].is("CHARACTER") && pair[1].is("SET"));
    let position = tokens.windows(2).position(is_keyword)?;
    tokens[position + 2..].iter().find_map(Token::name)
}
