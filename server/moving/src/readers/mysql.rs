//! Loads a dump of MySQL or MariaDB into a temporary SQLite database, on which the SQL readers then run.
//!
//! The whole dump is checked before anything is imported. SQLite keeps a few MiB in memory, and deletes its file immediately after
//! creating it.

use std::collections::HashMap;
use std::fs::File;
use std::io::{BufReader, Read, Seek};
use std::path::Path;

use althing_proto::foreign::mysql::{self, Column, Dump, Item};

use flate2::read::MultiGzDecoder;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use super::index::failed;
use super::output::{Failure, Outcome};
use super::sql::quote;
use super::{unknown, unreadable};
use crate::model::OpenError;

const GZIP_START: &[u8] = b"\x1F\x8B";
const BUFFER_BYTES: usize = 64 << 10;
/// The number of statements and rows between two progress reports.
const PROGRESS_ITEMS: u64 = 256;
/// A database with one of these tables belongs to Prosody, ejabberd or Openfire.
const SERVER_TABLES: [&str; 3] = ["prosody", "rosterusers", "ofuser"];
const NUMBER_TYPES: [&str; 7] = ["tinyint", "smallint", "mediumint", "int", "integer", "bigint", "decimal"];
/// The characters that MySQL's `latin1` has for the bytes 0x80 to 0x9F.
const LATIN1_EXTRAS: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8D}Ž\u{8F}\u{90}‘’“”•–—˜™š›œ\u{9D}žŸ";

/// The columns by which the readers look up rows, and their tables. The dump has many more indexes, which would only take time and space.
const INDEXES: &[(&[&str], &[&str])] = &[
    (&["host", "user", "store"], &["prosody", "prosodyarchive"]),
    (&["username"], &["users", "rosterusers", "rostergroups", "vcard", "private_storage", "spool"]),
    (&["username"], &["privacy_list", "privacy_default_list", "archive_prefs"]),
    (&["username", "timestamp"], &["archive"]),
    (&["id"], &["privacy_list_data"]),
    (&["host"], &["pubsub_node"]),
    (&["nodeid"], &["pubsub_node_option", "pubsub_state", "pubsub_item"]),
    (&["name"], &["muc_room"]),
    (&["grp"], &["sr_user"]),
    (&["username"], &["ofuser", "ofuserscram", "ofuserflag", "ofroster", "ofvcard", "ofoffline"]),
    (&["username"], &["ofprivacylist", "ofprivate"]),
    (&["rosterid"], &["ofrostergroups"]),
    (&["groupname"], &["ofgroupprop", "ofgroupuser"]),
    (&["serviceid", "nodeid"], &["ofpubsubnode", "ofpubsubnodegroups", "ofpubsubitem"]),
    (&["serviceid", "nodeid"], &["ofpubsubaffiliation", "ofpubsubsubscription"]),
    (&["roomid"], &["ofmucroom", "ofmucaffiliation", "ofmucmember"]),
    (&["roomid", "logtime"], &["ofmucconversationlog"]),
    (&["fromjid"], &["ofmessagearchive"]),
    (&["tojid"], &["ofmessagearchive"]),
    (&["ispmforjid"], &["ofmessagearchive"]),
];

/// Whether the file is a dump, possibly gzipped. `start` has its first bytes.
pub(super) fn is_dump(start: &[u8]) -> bool {
    if !start.starts_with(GZIP_START) {
        return mysql::is_dump(start);
    }
    // The decoder fails at the end of `start`, so it is asked for single bytes.
    let (mut decoder, mut text, mut byte) = (MultiGzDecoder::new(start), Vec::new(), [0_u8]);
    while text.len() < 64 && decoder.read_exact(&mut byte).is_ok() {
        text.push(byte[0]);
    }
    mysql::is_dump(&text)
}

/// Returns the server's database. `start` has the first bytes of the file. `progress` gets the bytes that are read, and their total.
pub(super) fn load(
    path: &Path,
    start: &[u8],
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Connection, OpenError> {
    let file = File::open(path).map_err(unreadable(path))?;
    let loaded = match start.starts_with(GZIP_START) {
        true => load_server(MultiGzDecoder::new(&file), &file, progress),
        false => load_server(&file, &file, progress),
    };
    loaded.map_err(|failure| match failure {
        Failure::Damaged(damage) => unknown(path, &format!("cannot be imported: {damage}")),
        Failure::Broken(problem) | Failure::Fatal(problem) => {
            unknown(path, &format!("cannot be imported: {problem}"))
        }
        Failure::Stopped => unknown(path, "cannot be imported"),
    })
}

/// `input` reads from `file`. With `--all-databases`, a dump also has databases of other programs.
fn load_server(input: impl Read, mut file: &File, progress: &mut dyn FnMut(u64, u64)) -> Outcome<Connection> {
    let total = file.metadata()?.len();
    let mut dump = Dump::new(BufReader::with_capacity(BUFFER_BYTES, input));
    let (mut current, mut found) = (Schema::new(String::new())?, None);
    let (mut charset, mut items) = (None, 0_u64);
    while let Some(item) = dump.next_item()? {
        match item {
            Item::Charset(name) => charset = Some(name),
            Item::Database(name) if name == current.name => {}
            Item::Database(name) => std::mem::replace(&mut current, Schema::new(name)?).finish(&mut found)?,
            Item::Table { name, columns } => current.create(name, columns, charset.as_deref())?,
            Item::Insert { table, columns } => current.begin_rows(&table, &columns),
            Item::Row(values) => current.insert(&values, dump.line())?,
        }
        items += 1;
        if items.is_multiple_of(PROGRESS_ITEMS) {
            progress(file.stream_position()?, total);
        }
    }
    current.finish(&mut found)?;
    let schema: Schema = found.ok_or("the dump has no Prosody, ejabberd or Openfire tables")?;
    schema.create_indexes(&mut || progress(total, total))?;
    Ok(schema.connection)
}

/// One database of the dump.
struct Schema {
    /// Empty unless the dump names its databases.
    name: String,
    connection: Connection,
    tables: HashMap<String, Vec<Column>>,
    is_of_server: bool,
    /// The first reason why it cannot be imported. This only matters if it turns out to be the server's database.
    problem: Option<String>,
    target: Target,
    /// The number of `latin1` values with characters outside ASCII.
    latin1_values: u64,
    /// How many of these are UTF-8 that was converted to UTF-8 again.
    double_encoded_values: u64,
}

/// The table and the columns of the next rows.
#[derive(Default)]
struct Target {
    table: String,
    columns: Vec<Column>,
    statement: String,
}

impl Schema {
    fn new(name: String) -> Outcome<Self> {
        let connection = Connection::open("").map_err(failed)?;
        connection.execute_batch("PRAGMA journal_mode = OFF; BEGIN").map_err(failed)?;
        Ok(Schema {
            name,
            connection,
            tables: HashMap::new(),
            is_of_server: false,
            problem: None,
            target: Target::default(),
            latin1_values: 0,
            double_encoded_values: 0,
        })
    }

    fn refuse(&mut self, problem: String) {
        self.problem.get_or_insert(problem);
    }

    /// `charset` is the character set of the dump, if it names one.
    fn create(&mut self, name: String, columns: Vec<Column>, charset: Option<&str>) -> Outcome {
        self.is_of_server |= SERVER_TABLES.contains(&name.as_str());
        let mut stored =
            columns.iter().filter(|column| is_text(column)).filter_map(|column| column.charset.as_deref());
        if let Some(written) = charset
            && let Some(stored) = stored.find(|stored| is_lossy(stored, written))
        {
            self.refuse(format!(
                "the table {name:?} uses the character set {stored:?}, but the dump uses {written:?}, which replaces \
                 emoji and other characters with `?`. Dump the database again with --default-character-set=utf8mb4"
            ));
        }
        if self.tables.contains_key(&name) {
            self.refuse(format!("the table {name:?} is defined twice. Put each dump in a separate file"));
            return Ok(());
        }
        let definitions: Vec<String> = columns
            .iter()
            .map(|column| format!("{} {}", quote(&column.name), sqlite_type(&name, column)))
            .collect();
        let statement = format!("CREATE TABLE {} ({})", quote(&name), definitions.join(", "));
        self.connection.execute_batch(&statement).map_err(failed)?;
        self.tables.insert(name, columns);
        Ok(())
    }

    fn begin_rows(&mut self, table: &str, names: &[String]) {
        self.is_of_server |= SERVER_TABLES.contains(&table);
        let columns: Option<Vec<Column>> = self.tables.get(table).and_then(|all| match names {
            [] => Some(all.clone()),
            _ => names.iter().map(|name| all.iter().find(|column| column.name == *name).cloned()).collect(),
        });
        let Some(columns) = columns else {
            self.refuse(format!(
                "the dump does not define the columns of the table {table:?}. Dump the database again without --no-create-info"
            ));
            return;
        };
        let quoted: Vec<String> = columns.iter().map(|column| quote(&column.name)).collect();
        let places = vec!["?"; columns.len()].join(", ");
        let statement = format!("INSERT INTO {} ({}) VALUES ({places})", quote(table), quoted.join(", "));
        self.target = Target { table: table.to_owned(), columns, statement };
    }

    fn insert(&mut self, values: &[Option<Vec<u8>>], line: u64) -> Outcome {
        if self.problem.is_some() {
            return Ok(());
        }
        if let Err(problem) = self.inspect(values) {
            self.refuse(format!("line {line}, table {:?}: {problem}", self.target.table));
            return Ok(());
        }
        // Binary values are stored as text too, so that they equal the text in a query. Number columns convert it.
        let values = values.iter().map(|value| value.as_deref().map_or(ValueRef::Null, ValueRef::Text));
        let mut statement = self.connection.prepare_cached(&self.target.statement).map_err(failed)?;
        statement.execute(params_from_iter(values)).map_err(failed)?;
        Ok(())
    }

    /// Checks the number and the encoding of a row's values.
    fn inspect(&mut self, values: &[Option<Vec<u8>>]) -> Result<(), String> {
        let columns = &self.target.columns;
        if values.len() != columns.len() {
            return Err(format!("a row has {} values for {} columns", values.len(), columns.len()));
        }
        for (column, value) in columns.iter().zip(values) {
            let Some(bytes) = value.as_deref().filter(|bytes| !bytes.is_ascii() && is_text(column)) else {
                continue;
            };
            match std::str::from_utf8(bytes) {
                Ok(text) if column.charset.as_deref() == Some("latin1") => {
                    self.latin1_values += 1;
                    self.double_encoded_values += u64::from(is_double_encoded(text));
                }
                Ok(_) => {}
                // MySQL accepts surrogates as UTF-8, so another dump would have them too. The reader reports the row.
                Err(error)
                    if matches!(bytes[error.valid_up_to()..], [0xED, 0xA0..=0xBF, 0x80..=0xBF, ..]) => {}
                Err(_) => {
                    return Err(format!(
                        "the column {:?} is not UTF-8. Dump the database again with \
                         --default-character-set=utf8mb4, and do not convert the file",
                        column.name
                    ));
                }
            }
        }
        Ok(())
    }

    /// Moves the database to `found` if it is the server's.
    fn finish(self, found: &mut Option<Schema>) -> Outcome {
        if !self.is_of_server {
            return Ok(());
        }
        if let Some(first) = found {
            return Err(format!(
                "the databases {:?} and {:?} both belong to an XMPP server. Dump and import them separately",
                first.name, self.name
            )
            .into());
        }
        if let Some(problem) = self.problem {
            return Err(problem.into());
        }
        // A few such values can be what users have written.
        if self.double_encoded_values > self.latin1_values / 2 {
            let problem = "the latin1 tables contain UTF-8, which the dump has encoded twice (\"Ã¶\" for \"ö\"). \
                           Dump the database again with --default-character-set=binary";
            return Err(problem.into());
        }
        *found = Some(self);
        Ok(())
    }

    /// Calls `progress` before each index, since one can take minutes.
    fn create_indexes(&self, progress: &mut dyn FnMut()) -> Outcome {
        for (number, (names, tables)) in INDEXES.iter().enumerate() {
            for table in *tables {
                let Some(columns) = self.tables.get(*table) else { continue };
                if names.iter().all(|name| columns.iter().any(|column| column.name == *name)) {
                    progress();
                    let statement =
                        format!("CREATE INDEX \"{table} {number}\" ON {table} ({})", names.join(", "));
                    self.connection.execute_batch(&statement).map_err(failed)?;
                }
            }
        }
        Ok(())
    }
}

fn sqlite_type(table: &str, column: &Column) -> &'static str {
    match (table, column.name.as_str()) {
        // Prosody's reader sorts by the rowid, and the dump need not be sorted.
        ("prosodyarchive", "sort_id") => "INTEGER PRIMARY KEY",
        _ if NUMBER_TYPES.contains(&column.type_name.as_str()) => "INTEGER",
        _ => "TEXT",
    }
}

fn is_text(column: &Column) -> bool {
    column.type_name.ends_with("char") || column.type_name.ends_with("text")
}

/// Whether a dump in the character set `written` lacks characters that a column in `stored` can have.
fn is_lossy(stored: &str, written: &str) -> bool {
    match written {
        "utf8mb4" | "binary" => false,
        "utf8" | "utf8mb3" => ["utf8mb4", "utf16", "utf32"].contains(&stored),
        _ => stored != written && stored != "ascii",
    }
}

/// Whether the bytes that `text` had in a `latin1` column are UTF-8.
fn is_double_encoded(text: &str) -> bool {
    let byte = |character: char| {
        let extra = || LATIN1_EXTRAS.chars().zip(0x80..0xA0_u8).find(|(extra, _)| *extra == character);
        u8::try_from(character).ok().or_else(|| extra().map(|(_, byte)| byte))
    };
    text.chars()
        .map(byte)
        .collect::<Option<Vec<u8>>>()
        .is_some_and(|bytes| std::str::from_utf8(&bytes).is_ok())
}
