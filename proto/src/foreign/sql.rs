//! An SQL dump of MySQL, PostgreSQL or HSQLDB, as a stream of tables and rows. One statement or row is in memory at a time.
//!
//! Unlike the other parsers, this one stops at the first damage: a later import would take the missing rows for deleted data.

#[cfg(test)]
mod tests;

use std::io::{self, BufRead, ErrorKind};

use data_encoding::HEXLOWER_PERMISSIVE;

use super::{Damage, RECORD_BYTES};

/// Maximum size of a row, or of a statement without rows. A row can have several large values.
const ROW_BYTES: usize = 4 * RECORD_BYTES;
/// The memory that a token needs in addition to its text.
const TOKEN_BYTES: usize = 64;
/// How much is kept of a line that is not split into tokens: a comment, a message or a command of the client.
const LINE_START_BYTES: usize = 256;
/// No server has this version. MariaDB uses it for the line that enables its client's sandbox.
const SANDBOX_VERSION: &[u8] = b"999999";
/// The header of a dump saves this variable, and the footer restores it. `--compact` omits both.
const SAVED_MODE: &str = "@OLD_SQL_MODE";

/// The schema of tables that name none. In MySQL, it is the only one.
const DEFAULT_SCHEMA: &str = "public";

/// The first words of the statements that have rows, or change how the following lines are read.
const SPECIAL_STATEMENTS: &[&str] = &["COPY", "DELETE", "DELIMITER", "INSERT", "REPLACE", "UPDATE"];
/// The first words of the other statements.
const OTHER_STATEMENTS: &[&str] = &[
    "ALTER", "ANALYZE", "BEGIN", "CHANGE", "COMMENT", "COMMIT", "CREATE", "DO", "DROP", "FLUSH", "GRANT",
    "LOCK", "REFRESH", "RESET", "REVOKE", "SECURITY", "SELECT", "SET", "START", "STOP", "TRUNCATE", "UNLOCK",
    "USE",
];
/// Settings and types that only PostgreSQL has.
const POSTGRES_WORDS: &[&str] =
    &["bytea", "client_encoding", "pg_catalog", "search_path", "standard_conforming_strings", "stdin"];
/// The first words of the parts of a table definition that are not columns.
const CONSTRAINTS: &[&str] = &["CHECK", "CONSTRAINT", "FOREIGN", "PRIMARY", "UNIQUE"];
/// The same, only in MySQL. `pg_dump` writes Prosody's column `key` without quotes.
const MYSQL_CONSTRAINTS: &[&str] = &["FULLTEXT", "INDEX", "KEY", "PERIOD", "SPATIAL"];

/// The database for which a dump is written. It decides how statements end, and what a backslash means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// MySQL or MariaDB, from `mysqldump` or a graphical tool.
    Mysql,
    /// PostgreSQL, from `pg_dump` or `pg_dumpall` in the plain format.
    Postgres,
    /// The `.script` file of HSQLDB, which has a statement in each line.
    Hsqldb,
}

impl Dialect {
    /// The dialect of a file that begins with these bytes, or `None` if they do not begin with statements.
    pub fn of(start: &[u8]) -> Option<Dialect> {
        let mut dump = Dump::new(start, Dialect::Mysql);
        let first = loop {
            match dump.read_token().ok()?? {
                Token::Mark(b';') => {}
                Token::Mark(b'\\') => return dump.read_command().is_ok().then_some(Dialect::Postgres),
                token if token.is_any(SPECIAL_STATEMENTS) || token.is_any(OTHER_STATEMENTS) => break token,
                token => drop(dump.read_message(&token).ok()??),
            }
        };

        let mut previous = first;
        let mut has_statement = false;
        // The first sign decides, because the text after it may be misread. So may values.
        while let Ok(Some(token)) = dump.read_token()
            && !dump.has_mysql_syntax
            && !token.is("VALUES")
        {
            let is_pair = |first, second| previous.is(first) && token.is(second);
            let is_postgres = match token {
                Token::Mark(b'.') => previous.name().as_deref() == Some(DEFAULT_SCHEMA),
                Token::Mark(b'\\') => previous == Token::Mark(b';'),
                _ => token.is_any(POSTGRES_WORDS),
            };
            if is_postgres || dump.open.dump || dump.open.cluster {
                return Some(Dialect::Postgres);
            } else if !has_statement && (is_pair("SET", "DATABASE") || is_pair("AUTHORIZATION", "DBA")) {
                return Some(Dialect::Hsqldb);
            }
            has_statement |= token == Token::Mark(b';');
            previous = token;
        }

        (dump.has_mysql_syntax || has_statement).then_some(Dialect::Mysql)
    }

    /// How to get an intact file in UTF-8.
    pub fn advice(self) -> &'static str {
        match self {
            Dialect::Mysql => {
                "Dump the database again with `mysqldump --default-character-set=utf8mb4 --result-file=FILE`"
            }
            Dialect::Postgres => "Dump the database again with `pg_dump --encoding=UTF8 --file=FILE`",
            Dialect::Hsqldb => "Stop the old server, and copy the file again",
        }
    }
}

/// The name of a table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TableName {
    /// Its schema within the database. Rows of several schemas can alternate.
    pub schema: String,
    /// Its name within the schema.
    pub table: String,
}

/// A part of a dump. All names are in lower case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Item {
    /// The character set in which the following text is written.
    Charset(String),
    /// The size of the blocks in HSQLDB's file of large objects.
    LobBlockBytes(u64),
    /// The database of the following tables.
    Database(String),
    /// The definition of a table.
    Table {
        /// Its name.
        name: TableName,
        /// Its columns, in the order of the values in a row.
        columns: Vec<Column>,
    },
    /// The start of some rows.
    Insert {
        /// The name of their table.
        name: TableName,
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

    fn is_any(&self, keywords: &[&str]) -> bool {
        keywords.iter().any(|keyword| self.is(keyword))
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

/// The source of the next item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    Statements,
    /// The rows of an INSERT statement.
    Values,
    /// The lines after a COPY statement.
    Copy,
}

/// The parts that have begun, but not ended. They show that a dump was cut between two statements.
#[derive(Debug, Default, PartialEq, Eq)]
struct OpenParts {
    /// From `mysqldump`.
    saved_mode: bool,
    /// From phpMyAdmin.
    transaction: bool,
    /// From `pg_dump`.
    dump: bool,
    /// From `pg_dumpall`.
    cluster: bool,
}

/// Reads a dump.
#[derive(Debug)]
pub struct Dump<R> {
    input: R,
    dialect: Dialect,
    line: u64,
    /// The memory that the current row or statement may still use.
    budget: usize,
    place: Place,
    open: OpenParts,
    /// The schema of tables that name none.
    schema: String,
    /// Whether a backslash begins an escape in every string.
    has_escapes: bool,
    has_tables: bool,
    /// Whether there was a backtick or a conditional comment.
    has_mysql_syntax: bool,
}

impl<R: BufRead> Dump<R> {
    /// Begins at the first line.
    pub fn new(input: R, dialect: Dialect) -> Self {
        Dump {
            input,
            dialect,
            line: 1,
            budget: ROW_BYTES,
            place: Place::Statements,
            open: OpenParts::default(),
            schema: DEFAULT_SCHEMA.to_owned(),
            has_escapes: dialect == Dialect::Mysql,
            has_tables: false,
            has_mysql_syntax: false,
        }
    }

    /// The line in which the last item ends.
    pub fn line(&self) -> u64 {
        self.line
    }

    /// The next item, or `None` at the end of a complete dump. Nothing can be read after an error.
    pub fn next_item(&mut self) -> Result<Option<Item>, Damage> {
        loop {
            self.budget = ROW_BYTES;
            let item = match self.place {
                Place::Values => Some(self.read_row()?),
                Place::Copy => self.read_copied_row()?,
                Place::Statements => match self.read_token()? {
                    Some(first) => self.read_statement(&first)?,
                    None if self.open == OpenParts::default() => return Ok(None),
                    None => return Err(self.truncated()),
                },
            };
            self.has_tables |= matches!(item, Some(Item::Table { .. } | Item::Insert { .. }));
            if item.is_some() {
                return Ok(item);
            }
        }
    }

    fn read_statement(&mut self, first: &Token) -> Result<Option<Item>, Damage> {
        let line = self.line;
        if first.is_any(&["INSERT", "REPLACE"]) {
            return self.read_insert();
        } else if first.is("COPY") && self.dialect == Dialect::Postgres {
            return self.read_copy().map(Some);
        } else if *first == Token::Mark(b'\\') && self.dialect == Dialect::Postgres {
            return self.read_command();
        } else if first.is("DELIMITER") {
            self.skip_programs()?;
        } else if first.is_any(OTHER_STATEMENTS) {
            let rest = self.read_rest()?;
            return self.interpret(first, &rest);
        } else if first.is_any(&["DELETE", "UPDATE"]) {
            // HeidiSQL empties a table before its rows, and `pg_dumpall --clean` changes the catalog.
            match self.read_rest()?.as_slice() {
                [from, _] if from.is("FROM") => {}
                [schema, ..] if schema.is("pg_catalog") => {}
                _ => return Err(self.corrupt(line, "a statement that does not change rows")),
            }
        } else if *first != Token::Mark(b';') {
            self.skip_message(first)?;
        }
        Ok(None)
    }

    /// The tokens up to the end of the statement. The actions of a rule are statements in parentheses.
    fn read_rest(&mut self) -> Result<Vec<Token>, Damage> {
        let has_rules = self.dialect == Dialect::Postgres;
        let mut depth = 0_usize;
        self.read_until(|token| {
            match token {
                Token::Mark(b'(') if has_rules => depth += 1,
                Token::Mark(b')') => depth = depth.saturating_sub(1),
                _ => {}
            }
            *token == Token::Mark(b';') && depth == 0
        })
    }

    fn interpret(&mut self, first: &Token, rest: &[Token]) -> Result<Option<Item>, Damage> {
        if let Some(position) = rest.iter().position(|token| token.is(SAVED_MODE)) {
            self.open.saved_mode = position == 0;
        }
        match rest {
            _ if first.is("CREATE") => {
                self.skip_function_body(rest)?;
                return Ok(self.table(rest));
            }
            [database, ..] if first.is("USE") => return Ok(database.name().map(Item::Database)),
            [transaction, ..] if first.is("START") && transaction.is("TRANSACTION") => {
                self.open.transaction = true;
            }
            _ if first.is_any(&["BEGIN", "COMMIT"]) => self.open.transaction = first.is("BEGIN"),
            _ if first.is("SET") => return self.apply_setting(rest),
            _ => {}
        }
        Ok(None)
    }

    /// `tokens` follow `SET`.
    fn apply_setting(&mut self, tokens: &[Token]) -> Result<Option<Item>, Damage> {
        match (self.dialect, tokens) {
            (Dialect::Mysql, [key, charset, ..]) if key.is("NAMES") => {
                return Ok(charset.name().map(Item::Charset));
            }
            (Dialect::Postgres, [key, _, value]) if key.is("standard_conforming_strings") => {
                self.has_escapes = value.name().as_deref() == Some("off");
            }
            (Dialect::Postgres, [key, _, schema, ..]) | (Dialect::Hsqldb, [key, schema])
                if key.is_any(&["search_path", "SCHEMA"]) =>
            {
                self.schema = schema.name().unwrap_or_default();
            }
            (Dialect::Hsqldb, [_, lob, scale, size]) if lob.is("LOB") && scale.is("SCALE") => {
                let kibibytes = size.name().and_then(|size| size.parse::<u16>().ok());
                let kibibytes = kibibytes.ok_or_else(|| self.corrupt(self.line - 1, "a number"))?;
                return Ok(Some(Item::LobBlockBytes(u64::from(kibibytes) << 10)));
            }
            (Dialect::Hsqldb, [key, .., index, Token::Text(_)]) if key.is("TABLE") && index.is("INDEX") => {
                let problem = "the rows of a CACHED table are in the .data file. Write a complete script with \
                               HSQLDB's statement SCRIPT 'FILE', and import that";
                return Err(Damage::new(self.line - 1, problem));
            }
            _ => {}
        }
        Ok(None)
    }

    /// Splits the name of a table, which may have a schema, from the start of `tokens`.
    fn table_name<'a>(&self, tokens: &'a [Token]) -> Option<(TableName, &'a [Token])> {
        let (schema, table, rest) = match tokens {
            // In MySQL, the first name is the database, which a tool may write in only some statements.
            [_, Token::Mark(b'.'), table, rest @ ..] if self.dialect == Dialect::Mysql => (None, table, rest),
            [schema, Token::Mark(b'.'), table, rest @ ..] => (schema.name(), table, rest),
            [table, rest @ ..] => (None, table, rest),
            [] => return None,
        };
        Some((
            TableName { schema: schema.unwrap_or_else(|| self.schema.clone()), table: table.name()? },
            rest,
        ))
    }

    /// The start of the rows that `tokens` announce: a table, and maybe its columns in parentheses.
    fn rows_of(&self, tokens: &[Token]) -> Option<Item> {
        let (name, rest) = self.table_name(tokens)?;
        let end = rest.iter().position(|token| *token == Token::Mark(b')')).unwrap_or(0);
        Some(Item::Insert { name, columns: rest[..end].iter().filter_map(Token::name).collect() })
    }

    /// The table that the tokens after `CREATE` define, unless they define something else.
    fn table(&self, tokens: &[Token]) -> Option<Item> {
        // Words such as `MEMORY` or `OR REPLACE` can come first.
        let mut head = &tokens[tokens.iter().take(3).position(|token| token.is("TABLE"))? + 1..];
        if let [_, not, exists, rest @ ..] = head
            && not.is("NOT")
            && exists.is("EXISTS")
        {
            head = rest;
        }
        let (name, [Token::Mark(b'('), body @ ..]) = self.table_name(head)? else { return None };
        let columns = columns(body, self.dialect);
        (!columns.is_empty()).then_some(Item::Table { name, columns })
    }

    fn read_insert(&mut self) -> Result<Option<Item>, Damage> {
        let line = self.line;
        let head = self.read_until(|token| token.is("VALUES"))?;
        let into = head.iter().position(|token| token.is("INTO"));
        match into.and_then(|into| self.rows_of(&head[into + 1..])) {
            // A table without columns.
            Some(_) if head.last().is_some_and(|token| token.is("DEFAULT")) => Ok(None),
            Some(item) if !head.contains(&Token::Mark(b';')) => {
                self.place = Place::Values;
                Ok(Some(item))
            }
            _ => Err(self.corrupt(line, "INSERT INTO with VALUES")),
        }
    }

    fn read_row(&mut self) -> Result<Item, Damage> {
        self.need_mark(b'(', "a row")?;
        let mut values = vec![self.read_value()?];
        while self.read_separator()? {
            values.push(self.read_value()?);
        }
        match self.read_token()? {
            Some(Token::Mark(b',')) => return Ok(Item::Row(values)),
            Some(Token::Mark(b';')) => {}
            None if self.dialect == Dialect::Hsqldb => {}
            // `ON CONFLICT` and `ON DUPLICATE KEY` have no effect on an empty table.
            Some(token) if token.is("ON") => drop(self.read_rest()?),
            _ => return Err(self.unexpected("`,` or `;`")),
        }
        self.place = Place::Statements;
        Ok(Item::Row(values))
    }

    fn read_copy(&mut self) -> Result<Item, Damage> {
        let head = self.read_rest()?;
        let is_from_stdin = head.last().is_some_and(|token| token.is("stdin"));
        let item = if is_from_stdin { self.rows_of(&head) } else { None };
        let item = item.ok_or_else(|| self.unexpected("COPY FROM stdin without options"))?;
        self.read_line_start()?;
        self.place = Place::Copy;
        Ok(item)
    }

    /// Reads a line in the text format of COPY, or the line that ends the rows.
    fn read_copied_row(&mut self) -> Result<Option<Item>, Damage> {
        let mut line = Vec::new();
        self.read_while(&mut line, |byte| byte != b'\n')?;
        let is_whole = self.skip(b'\n')?;
        // A carriage return in a value is escaped.
        let line = line.strip_suffix(b"\r").unwrap_or(&line);
        if line == b"\\." {
            self.place = Place::Statements;
            return Ok(None);
        } else if !is_whole {
            return Err(self.truncated());
        } else if line.starts_with(b"\\.") {
            return Err(self.corrupt(self.line - 1, "nothing after the end of the rows, not even spaces"));
        }
        let mut values = Vec::new();
        for value in line.split(|byte| *byte == b'\t') {
            self.spend(TOKEN_BYTES)?;
            values.push((value != b"\\N").then(|| unescape(value, self.dialect)));
        }
        Ok(Some(Item::Row(values)))
    }

    /// Reads a command of psql, after its backslash. Others than those of `pg_dump` could bring rows from elsewhere.
    fn read_command(&mut self) -> Result<Option<Item>, Damage> {
        let number = self.line;
        let line = self.read_line_start()?;
        let line = String::from_utf8_lossy(&line).to_lowercase();
        match line.split_once(' ') {
            Some(("c" | "connect", database)) => {
                DEFAULT_SCHEMA.clone_into(&mut self.schema);
                Ok(Some(Item::Database(database.trim_matches([' ', '"', ';']).to_owned())))
            }
            Some(("encoding" | "restrict" | "unrestrict", _)) => Ok(None),
            _ if self.line == number => Err(self.truncated()),
            _ => Err(self.corrupt(number, "a statement")),
        }
    }

    /// Reads the rest of a line such as `mysqldump: [Warning] …`. Returns `None` if it has another form.
    fn read_message(&mut self, first: &Token) -> Result<Option<String>, Damage> {
        if !matches!(first, Token::Word(_) | Token::Mark(b'/')) {
            return Ok(None);
        }
        let rest = String::from_utf8_lossy(&self.read_line_start()?).to_lowercase();
        let program = rest.split_once(':').map(|(program, _)| program);
        let is_message = program.is_some_and(|program| !program.contains(['\'', ',', '(', '=']));
        Ok(is_message.then(|| first.name().unwrap_or_default() + &rest))
    }

    /// Skips a message that was redirected into the file. After the first table, one can stand in the place of rows.
    fn skip_message(&mut self, first: &Token) -> Result<(), Damage> {
        let line = self.line;
        match self.read_message(first)? {
            // Without the privilege PROCESS, mysqldump reports an error about tablespaces, but dumps all tables.
            Some(text)
                if ["error", "couldn't"].iter().any(|word| text.contains(word))
                    && !text.contains("tablespaces") =>
            {
                let advice = self.dialect.advice();
                Err(Damage::new(
                    line,
                    format!("the dump contains an error message, so data may be missing. {advice}"),
                ))
            }
            Some(_) if !self.has_tables => Ok(()),
            _ if self.line == line && self.peek()?.is_none() => Err(self.truncated()),
            _ => Err(self.corrupt(line, "a statement")),
        }
    }

    /// Returns `true` for a comma, and `false` for the end of the row.
    fn read_separator(&mut self) -> Result<bool, Damage> {
        match self.need_token()? {
            Token::Mark(mark @ (b',' | b')')) => Ok(mark == b','),
            _ => Err(self.unexpected("`,` or `)`")),
        }
    }

    fn read_value(&mut self) -> Result<Option<Vec<u8>>, Damage> {
        let mut token = self.need_token()?;
        // A character set, such as `_binary`, or the prefix of bits, whose digits are kept as text.
        if token.is("b") || matches!(&token, Token::Word(word) if word.starts_with(b"_")) {
            token = self.need_token()?;
        }
        // `pg_dump` writes DEFAULT for a generated column.
        if token.is("NULL") || (token.is("DEFAULT") && self.dialect == Dialect::Postgres) {
            return Ok(None);
        }

        let value = match token {
            _ if token.is("X") => self.read_hex()?,
            _ if token.is("UNHEX") => {
                self.need_mark(b'(', "a value")?;
                let value = self.read_hex()?;
                self.need_mark(b')', "a value")?;
                value
            }
            _ if token.is_any(&["TRUE", "FALSE"]) => token.name().map(String::into_bytes),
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

    fn read_hex(&mut self) -> Result<Option<Vec<u8>>, Damage> {
        Ok(if let Token::Text(digits) = self.need_token()? { from_hex(&digits) } else { None })
    }

    /// Skips triggers, routines and events, up to the line that restores the delimiter. Their bodies can have INSERT statements.
    fn skip_programs(&mut self) -> Result<(), Damage> {
        let mut line = [b"DELIMITER ".as_slice(), self.read_line_start()?.trim_ascii()].concat();
        while !line.trim_ascii().eq_ignore_ascii_case(b"DELIMITER ;") {
            self.peek()?.ok_or_else(|| self.truncated())?;
            line = self.read_line_start()?;
        }
        Ok(())
    }

    /// Skips the statements of a function that are not in quotes. `head` ends with the first of them.
    fn skip_function_body(&mut self, head: &[Token]) -> Result<(), Damage> {
        let body = head.windows(3).find(|words| words[0].is("BEGIN") && words[1].is("ATOMIC"));
        let mut is_open = body.is_some_and(|words| !words[2].is("END"));
        while is_open {
            is_open = !self.read_rest()?.first().is_some_and(|token| token.is("END"));
        }
        Ok(())
    }

    /// The tokens before the first one for which `is_end` is true. That one is consumed too.
    fn read_until(&mut self, mut is_end: impl FnMut(&Token) -> bool) -> Result<Vec<Token>, Damage> {
        let mut tokens = Vec::new();
        loop {
            match self.need_token()? {
                token if is_end(&token) => return Ok(tokens),
                token => tokens.push(token),
            }
        }
    }

    fn need_mark(&mut self, mark: u8, expected: &str) -> Result<(), Damage> {
        if self.need_token()? == Token::Mark(mark) { Ok(()) } else { Err(self.unexpected(expected)) }
    }

    fn need_token(&mut self) -> Result<Token, Damage> {
        self.read_token()?.ok_or_else(|| self.truncated())
    }

    /// Skips comments. The content of a conditional comment, `/*!40101 SET NAMES utf8mb4 */`, is read as tokens.
    fn read_token(&mut self) -> Result<Option<Token>, Damage> {
        let is_mysql = self.dialect == Dialect::Mysql;
        let is_postgres = self.dialect == Dialect::Postgres;
        while let Some(byte) = self.read_byte()? {
            let token = match (byte, self.peek()?) {
                (b'\n', _) if self.dialect == Dialect::Hsqldb => Token::Mark(b';'),
                _ if byte.is_ascii_whitespace() => continue,
                (b'-', Some(b'-')) => {
                    self.read_line_comment()?;
                    continue;
                }
                (b'#', _) if is_mysql => {
                    self.read_line_start()?;
                    continue;
                }
                (b'/', Some(b'*')) => {
                    self.read_byte()?;
                    self.enter_comment()?;
                    continue;
                }
                (b'*', Some(b'/')) if is_mysql => {
                    self.read_byte()?;
                    continue;
                }

                (b'\'', _) => Token::Text(self.read_quoted(byte, self.has_escapes)?),
                (b'E', Some(b'\'')) if is_postgres => {
                    self.read_byte()?;
                    Token::Text(self.read_quoted(b'\'', true)?)
                }
                (b'$', _) if is_postgres => self.read_dollar_quoted()?,
                (b'"', _) => Token::Name(self.read_quoted(byte, false)?),
                (b'`', _) if is_mysql => {
                    self.has_mysql_syntax = true;
                    Token::Name(self.read_quoted(byte, false)?)
                }

                // The byte order mark.
                (0xEF, Some(0xBB)) if self.line == 1 => {
                    self.read_byte()?;
                    self.skip(0xBF)?;
                    continue;
                }

                _ if is_in_word(byte) => {
                    let mut word = vec![byte];
                    let is_number = byte.is_ascii_digit() || byte == b'-';
                    self.read_while(&mut word, |byte| is_in_word(byte) || (is_number && byte == b'.'))?;
                    Token::Word(word)
                }
                _ => Token::Mark(byte),
            };

            self.spend(TOKEN_BYTES)?;
            return Ok(Some(token));
        }
        Ok(None)
    }

    /// Reads what follows the first dash. The header and the footer of `pg_dump` are comments.
    fn read_line_comment(&mut self) -> Result<(), Damage> {
        match self.read_line_start()?.strip_prefix(b"- PostgreSQL database ") {
            Some(b"dump") => self.open.dump = true,
            Some(b"dump complete") => self.open.dump = false,
            Some(b"cluster dump") => self.open.cluster = true,
            Some(b"cluster dump complete") => self.open.cluster = false,
            _ => {}
        }
        Ok(())
    }

    /// Consumes the rest of the line, and returns its start without trailing spaces.
    fn read_line_start(&mut self) -> Result<Vec<u8>, Damage> {
        let mut start = Vec::new();
        while let Some(byte) = self.read_byte()?.filter(|byte| *byte != b'\n') {
            start.extend((start.len() < LINE_START_BYTES).then_some(byte));
        }
        start.truncate(start.trim_ascii_end().len());
        Ok(start)
    }

    /// After `/*`, skips the version of a conditional comment, or else the whole comment.
    fn enter_comment(&mut self) -> Result<(), Damage> {
        self.skip(b'M')?;
        if self.skip(b'!')? {
            self.has_mysql_syntax = true;
            let mut version = Vec::new();
            self.read_while(&mut version, |byte| byte.is_ascii_digit())?;
            if version != SANDBOX_VERSION {
                return Ok(());
            }
        }
        while !(self.need_byte()? == b'*' && self.skip(b'/')?) {}
        Ok(())
    }

    /// Reads what follows an opening quote. With `has_escapes`, a backslash can hide a quote.
    fn read_quoted(&mut self, quote: u8, has_escapes: bool) -> Result<Vec<u8>, Damage> {
        let mut bytes = Vec::new();
        let mut has_backslash = false;
        loop {
            self.read_while(&mut bytes, |byte| byte != quote && byte != b'\\' && byte != b'\n')?;
            let byte = self.need_byte()?;
            if byte == quote && !self.skip(quote)? {
                break;
            }
            self.spend(2)?;
            bytes.push(byte);
            has_backslash |= byte == b'\\';
            if byte == b'\\' && has_escapes {
                bytes.push(self.need_byte()?);
            }
        }
        Ok(match self.dialect {
            Dialect::Hsqldb if has_backslash => unescape_utf16(&bytes),
            dialect if has_backslash && has_escapes => unescape(&bytes, dialect),
            _ => bytes,
        })
    }

    /// Reads what follows a dollar sign: `$tag$text$tag$`, or else a parameter such as `$1`.
    fn read_dollar_quoted(&mut self) -> Result<Token, Damage> {
        let mut tag = vec![b'$'];
        self.read_while(&mut tag, |byte| byte.is_ascii_alphanumeric() || byte == b'_')?;
        if !self.skip(b'$')? {
            return Ok(Token::Word(tag));
        }
        tag.push(b'$');
        let mut text = Vec::new();
        while !text.ends_with(&tag) {
            self.read_while(&mut text, |byte| byte != b'$' && byte != b'\n')?;
            text.push(self.need_byte()?);
            self.spend(1)?;
        }
        text.truncate(text.len() - tag.len());
        Ok(Token::Text(text))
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
        self.read_byte()?.ok_or_else(|| self.truncated())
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
        let dialect = self.dialect;
        self.input.fill_buf().map_err(|error| unreadable(line, dialect, &error))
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
            Ok(Some(_)) => self.corrupt(self.line, expected),
            Ok(None) => self.truncated(),
            Err(damage) => damage,
        }
    }

    fn corrupt(&self, line: u64, expected: &str) -> Damage {
        let advice = self.dialect.advice();
        Damage::new(line, format!("expected {expected}. The dump is corrupt, or contains messages. {advice}"))
    }

    fn truncated(&self) -> Damage {
        truncated(self.line, self.dialect)
    }
}

fn truncated(line: u64, dialect: Dialect) -> Damage {
    let check = match dialect {
        Dialect::Mysql | Dialect::Postgres => "the dump succeeds",
        Dialect::Hsqldb => "the old server is stopped",
    };
    Damage::new(line, format!("the dump is truncated. Check that {check}, and that the whole file is copied"))
}

/// A decompressor reports its findings as I/O errors.
fn unreadable(line: u64, dialect: Dialect, error: &io::Error) -> Damage {
    match error.kind() {
        ErrorKind::UnexpectedEof => truncated(line, dialect),
        ErrorKind::InvalidInput | ErrorKind::InvalidData => {
            Damage::new(line, format!("the compressed file is corrupt or truncated ({error}). Copy it again"))
        }
        _ => Damage::new(line, format!("the file cannot be read: {error}")),
    }
}

/// The signs are for numbers, such as `-1.5e+10`.
fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || !byte.is_ascii() || b"_$@+-".contains(&byte)
}

fn from_hex(digits: &[u8]) -> Option<Vec<u8>> {
    HEXLOWER_PERMISSIVE.decode(digits).ok()
}

/// The value and the number of the digits that `text` begins with, up to `most`.
fn leading_number(text: &[u8], radix: u32, most: usize) -> (u32, usize) {
    let digits = text.iter().take(most).map_while(|byte| char::from(*byte).to_digit(radix));
    digits.fold((0, 0), |(value, length), digit| (value * radix + digit, length + 1))
}

/// Replaces the backslash escapes of MySQL's strings, or those of PostgreSQL's `E''` strings and COPY.
fn unescape(mut text: &[u8], dialect: Dialect) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    while let Some(position) = text.iter().position(|byte| *byte == b'\\')
        && let Some(&letter) = text.get(position + 1)
    {
        bytes.extend_from_slice(&text[..position]);
        let escape = &text[position + 1..];
        let mut length = 1;
        let byte = match (dialect, letter) {
            (_, b'b') => 0x08,
            (_, b'n') => b'\n',
            (_, b'r') => b'\r',
            (_, b't') => b'\t',

            (Dialect::Mysql, b'0') => 0,
            (Dialect::Mysql, b'Z') => 0x1A,
            (Dialect::Mysql, b'%' | b'_') => {
                bytes.push(b'\\');
                letter
            }

            (Dialect::Postgres, b'f') => 0x0C,
            (Dialect::Postgres, b'v') => 0x0B,
            (Dialect::Postgres, b'0'..=b'7') => {
                let value;
                (value, length) = leading_number(escape, 8, 3);
                value.to_le_bytes()[0]
            }
            (Dialect::Postgres, b'x') => {
                let (value, digits) = leading_number(&escape[1..], 16, 2);
                length += digits;
                if digits == 0 { letter } else { value.to_le_bytes()[0] }
            }
            _ => letter,
        };

        bytes.push(byte);
        text = &escape[length..];
    }

    bytes.extend_from_slice(text);
    bytes
}

/// Replaces the `\uXXXX` of HSQLDB. Other backslashes are text. Half a surrogate pair, which Java allows, becomes invalid UTF-8.
fn unescape_utf16(mut text: &[u8]) -> Vec<u8> {
    let unit = |text: &[u8]| {
        let (value, digits) = leading_number(text.strip_prefix(b"\\u")?, 16, 4);
        if digits == 4 { u16::try_from(value).ok() } else { None }
    };

    let mut bytes = Vec::with_capacity(text.len());
    while let [first, rest @ ..] = text {
        let Some(high) = unit(text) else {
            bytes.push(*first);
            text = rest;
            continue;
        };

        text = &text[6..];
        match char::decode_utf16([high].into_iter().chain(unit(text))).next() {
            Some(Ok(character)) => {
                text = &text[6 * (character.len_utf16() - 1)..];
                bytes.extend(character.encode_utf8(&mut [0; 4]).as_bytes());
            }
            _ => bytes.extend([
                0xED,
                0x80 | (high >> 6).to_le_bytes()[0] & 0x3F,
                0x80 | high.to_le_bytes()[0] & 0x3F,
            ]),
        }
    }
    bytes
}

/// The bytes of a value in a column of PostgreSQL's type `bytea`, in the hexadecimal or the escape format.
pub fn decode_bytea(value: &[u8]) -> Option<Vec<u8>> {
    value.strip_prefix(b"\\x").map_or_else(|| Some(unescape(value, Dialect::Postgres)), from_hex)
}

/// `body` follows the opening parenthesis of a table definition.
fn columns(body: &[Token], dialect: Dialect) -> Vec<Column> {
    let mut definitions = Vec::new();
    let mut depth = 0_usize;
    let mut start = 0;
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
    let is_constraint = |word: &Token| {
        word.is_any(CONSTRAINTS) || (dialect == Dialect::Mysql && word.is_any(MYSQL_CONSTRAINTS))
    };
    let columns = definitions.into_iter().filter_map(|definition| match definition {
        [name, type_name, ..] if !is_constraint(name) => Some(Column {
            name: name.name()?,
            type_name: type_name.name()?,
            charset: charset(definition).or_else(|| default_charset.clone()),
        }),
        _ => None,
    });
    columns.collect()
}

fn charset(tokens: &[Token]) -> Option<String> {
    let is_keyword = |pair: &[Token]| pair[1].is("CHARSET") || (pair[0].is("CHARACTER") && pair[1].is("SET"));
    let position = tokens.windows(2).position(is_keyword)?;
    tokens[position + 2..].iter().find_map(Token::name)
}
