//! Loads an SQL dump into a temporary SQLite database, on which the SQL readers then run.
//!
//! The whole dump is checked before anything is imported. SQLite keeps a few MiB in memory, and deletes its file immediately after
//! creating it.

use std::borrow::Cow;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{BufReader, Read, Seek};
use std::path::Path;

use althing_proto::foreign::sql::{Column, Dialect, Dump, Item, TableName, decode_bytea};

use flate2::read::MultiGzDecoder;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use super::index::failed;
use super::lobs::{self, Lobs};
use super::output::{Failure, Outcome};
use super::sql::quote;
use super::{START_BYTES, unknown, unreadable};
use crate::model::OpenError;

const GZIP_START: &[u8] = b"\x1F\x8B";
const BUFFER_BYTES: usize = 64 << 10;
/// The number of statements and rows between two progress reports.
const PROGRESS_ITEMS: u64 = 256;
/// A database with one of these tables belongs to Prosody, ejabberd or Openfire.
const SERVER_TABLES: [&str; 3] = ["prosody", "rosterusers", "ofuser"];
/// Maximum number of schemas with tables in one database. Each has an SQLite cache in memory.
const MAX_SCHEMAS: usize = 256;
/// Maximum number of columns in all tables of one database, because their definitions are in memory.
const MAX_COLUMNS: usize = 500_000;
const NUMBER_TYPES: &[&str] = &[
    "tinyint",
    "smallint",
    "mediumint",
    "int",
    "integer",
    "bigint",
    "decimal",
    "numeric",
    "int2",
    "int4",
    "int8",
    "serial",
    "bigserial",
];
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
    (&["room", "host"], &["muc_room_subscribers"]),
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

/// The dialect of the file, if it is a dump, possibly gzipped. `start` has its first bytes.
pub(super) fn dialect(start: &[u8]) -> Option<Dialect> {
    if !start.starts_with(GZIP_START) {
        return Dialect::of(start);
    }
    // The decoder fails at the end of `start`, so it is asked for single bytes.
    let mut decoder = MultiGzDecoder::new(start);
    let mut text = Vec::new();
    let mut byte = [0_u8];
    while (text.len() as u64) < START_BYTES && decoder.read_exact(&mut byte).is_ok() {
        text.push(byte[0]);
    }
    Dialect::of(&text)
}

/// Returns the server's database. `start` has the first bytes of the file. `progress` gets the bytes that are read, and their total.
pub(super) fn load(
    path: &Path,
    start: &[u8],
    dialect: Dialect,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Connection, OpenError> {
    let file = File::open(path).map_err(unreadable(path))?;
    let loaded = match start.starts_with(GZIP_START) {
        true => load_server(MultiGzDecoder::new(&file), &file, path, dialect, progress),
        false => load_server(&file, &file, path, dialect, progress),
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
fn load_server(
    input: impl Read,
    mut file: &File,
    path: &Path,
    dialect: Dialect,
    progress: &mut dyn FnMut(u64, u64),
) -> Outcome<Connection> {
    let total = file.metadata()?.len();
    let mut dump = Dump::new(BufReader::with_capacity(BUFFER_BYTES, input), dialect);
    let mut current = Database { name: String::new(), dialect, schemas: BTreeMap::new(), columns: 0 };
    let mut charset = None;
    let mut target = TableName::default();
    let mut found = None;
    let mut items = 0_u64;
    let mut lobs = Lobs::of_script(path);

    while let Some(item) = dump.next_item()? {
        match item {
            Item::Charset(name) => charset = Some(name),
            Item::LobBlockBytes(bytes) => lobs.block_bytes = bytes,
            Item::Database(name) if name == current.name => {}
            Item::Database(name) => {
                current.finish(&mut found)?;
                current.name = name;
            }
            Item::Table { name, columns } => {
                current.count_columns(columns.len())?;
                current.schema(&name.schema)?.create(name.table, columns, charset.as_deref())?;
            }
            Item::Insert { name, columns } => {
                current.schema(&name.schema)?.begin_rows(&name.table, &columns);
                target = name;
            }
            Item::Row(values) if dialect == Dialect::Hsqldb && target.schema == lobs::SCHEMA => {
                lobs.add_row(&target.table, &values)?;
            }
            Item::Row(values) => current.schema(&target.schema)?.insert(&values, &lobs, dump.line())?,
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

/// The database that the dump has reached.
struct Database {
    /// Empty unless the dump names its databases.
    name: String,
    dialect: Dialect,
    schemas: BTreeMap<String, Schema>,
    /// The number of columns in all its tables.
    columns: usize,
}

impl Database {
    fn schema(&mut self, name: &str) -> Outcome<&mut Schema> {
        let is_full = self.schemas.len() >= MAX_SCHEMAS;
        match self.schemas.entry(name.to_owned()) {
            Entry::Occupied(entry) => Ok(entry.into_mut()),
            Entry::Vacant(_) if is_full => Err(format!(
                "a database has more than {MAX_SCHEMAS} schemas. Dump only the XMPP server's schema"
            )
            .into()),
            Entry::Vacant(entry) => {
                let parts = [self.name.as_str(), if self.dialect == Dialect::Postgres { name } else { "" }];
                let parts: Vec<&str> = parts.into_iter().filter(|part| !part.is_empty()).collect();
                Ok(entry.insert(Schema::new(parts.join("."), self.dialect)?))
            }
        }
    }

    fn count_columns(&mut self, count: usize) -> Outcome {
        self.columns += count;
        if self.columns > MAX_COLUMNS {
            return Err(format!(
                "a database has more than {MAX_COLUMNS} columns. Dump only the XMPP server's tables"
            )
            .into());
        }
        Ok(())
    }

    /// Moves the server's schema to `found`, and drops the others.
    fn finish(&mut self, found: &mut Option<Schema>) -> Outcome {
        self.columns = 0;
        std::mem::take(&mut self.schemas).into_values().try_for_each(|schema| schema.finish(found))
    }
}

/// The tables of one schema. In MySQL, that is a whole database.
struct Schema {
    /// Its name in messages.
    name: String,
    dialect: Dialect,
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
    fn new(name: String, dialect: Dialect) -> Outcome<Self> {
        let connection = Connection::open("").map_err(failed)?;
        connection.execute_batch("PRAGMA journal_mode = OFF; BEGIN").map_err(failed)?;
        Ok(Schema {
            name,
            dialect,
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
            let option = if self.dialect == Dialect::Postgres { "--data-only" } else { "--no-create-info" };
            self.refuse(format!(
                "the dump does not define the columns of the table {table:?}. Dump the database again with the \
                 structure of its tables, without {option}"
            ));
            return;
        };
        let quoted: Vec<String> = columns.iter().map(|column| quote(&column.name)).collect();
        let places = vec!["?"; columns.len()].join(", ");
        let statement = format!("INSERT INTO {} ({}) VALUES ({places})", quote(table), quoted.join(", "));
        self.target = Target { table: table.to_owned(), columns, statement };
    }

    fn insert(&mut self, values: &[Option<Vec<u8>>], lobs: &Lobs, line: u64) -> Outcome {
        if self.problem.is_some() {
            return Ok(());
        }
        let values = match self.inspect(values).and_then(|()| decode(values, &self.target.columns, lobs)) {
            Ok(values) => values,
            Err(problem) => {
                self.refuse(format!("line {line}, table {:?}: {problem}", self.target.table));
                return Ok(());
            }
        };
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
                // MySQL and Java accept surrogates, so another dump would have them too. The reader reports the row.
                Err(error)
                    if matches!(bytes[error.valid_up_to()..], [0xED, 0xA0..=0xBF, 0x80..=0xBF, ..]) => {}
                Err(_) => {
                    return Err(format!(
                        "the column {:?} is not UTF-8. {}, and do not convert the file",
                        column.name,
                        self.dialect.advice()
                    ));
                }
            }
        }
        Ok(())
    }

    /// Moves the schema to `found` if it is the server's.
    fn finish(self, found: &mut Option<Schema>) -> Outcome {
        if !self.is_of_server {
            return Ok(());
        }
        if let Some(first) = found {
            return Err(format!(
                "{:?} and {:?} both belong to an XMPP server. Dump and import them separately",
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

/// Replaces the text form of PostgreSQL's binary values, and the numbers of HSQLDB's large objects.
fn decode<'a>(
    values: &'a [Option<Vec<u8>>],
    columns: &[Column],
    lobs: &Lobs,
) -> Result<Vec<Option<Cow<'a, [u8]>>>, String> {
    let decoded = values.iter().zip(columns).map(|(value, column)| match value.as_deref() {
        Some(text) if column.type_name == "bytea" => {
            let bytes = decode_bytea(text)
                .ok_or_else(|| format!("the column {:?} is not valid bytea", column.name))?;
            Ok(Some(Cow::Owned(bytes)))
        }
        Some(id) if column.type_name == "clob" => Ok(Some(Cow::Owned(lobs.read(id)?))),
        value => Ok(value.map(Cow::Borrowed)),
    });
    decoded.collect()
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
    ["char", "character", "text"].iter().any(|end| column.type_name.ends_with(end))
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
