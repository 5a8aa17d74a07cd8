//! Prosody's SQL database. The table `prosody` has a row for each key of a store, and `prosodyarchive` for each item of a list.

use std::path::{Path, PathBuf};

use althing_proto::foreign::RECORD_BYTES;
use althing_proto::foreign::lua::{Table, Value};
use althing_proto::xml::own;

use rusqlite::{Connection, OpenFlags, Row};

use super::stores::{self, ListItem, Owner};
use crate::model::{OpenError, Position};
use crate::readers::elements::from_seconds;
use crate::readers::index::{Entry, Index};
use crate::readers::output::{Outcome, Output};
use crate::readers::unknown;

/// The order of the database's entries in the index: before the files of the same store.
pub(super) const ORDER: i64 = 0;
const KEYS: &str = "prosody";
const ITEMS: &str = "prosodyarchive";

pub(super) struct Database {
    path: PathBuf,
    connection: Connection,
    /// Older versions of Prosody have no lists.
    has_items: bool,
}

impl Database {
    pub(super) fn open(path: &Path) -> Result<Self, OpenError> {
        let failed =
            |error| unknown(path, &format!("cannot be read: {error}. Stop Prosody, and import a copy"));
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let connection = Connection::open_with_flags(path, flags).map_err(failed)?;
        connection
            .execute_batch("PRAGMA trusted_schema = OFF; SELECT 1 FROM sqlite_master")
            .map_err(failed)?;
        if !connection.table_exists(None, KEYS).map_err(failed)? {
            let cure = "is a database, but not Prosody's. From ejabberd, give the folder that `ejabberdctl \
                        export_piefxis FOLDER` writes";
            return Err(unknown(path, cure));
        }
        Self::of_connection(path, connection)
    }

    /// `connection` has the tables of the file at `path`.
    pub(super) fn of_connection(path: &Path, connection: Connection) -> Result<Self, OpenError> {
        let has_items = connection
            .table_exists(None, ITEMS)
            .map_err(|error| unknown(path, &format!("cannot be read: {error}")))?;
        Ok(Database { path: path.to_owned(), connection, has_items })
    }

    /// A damaged database counts as having accounts, so that files are not taken in its place.
    pub(super) fn has_accounts(&self) -> bool {
        let query = "SELECT EXISTS (SELECT 1 FROM prosody WHERE store = 'accounts')";
        self.connection.query_row(query, (), |row| row.get(0)).unwrap_or(true)
    }

    /// Adds an entry for each store of each owner.
    pub(super) fn list(&self, index: &mut Index, out: &mut Output<'_>) -> Outcome {
        out.move_to(self.path.as_path(), Position::Whole);
        out.each([KEYS].into_iter().chain(self.has_items.then_some(ITEMS)), |out, table| {
            let query =
                format!("SELECT host, user, store, min(rowid) FROM {table} GROUP BY host, user, store");
            let mut statement = self.connection.prepare(&query)?;
            let mut rows = statement.query(())?;
            while let Some(row) = rows.next()? {
                out.origin.position = Position::Row { table, id: row.get(3)? };
                let outcome = self.entry(row, table).and_then(|entry| index.add(&entry));
                out.settle(outcome)?;
            }
            Ok(())
        })
    }

    fn entry(&self, row: &Row<'_>, table: &str) -> Outcome<Entry> {
        let (host, owner, store): (String, String, String) = (row.get(0)?, row.get(1)?, row.get(2)?);
        let file = self.path.clone();
        let offset = u64::from(table == ITEMS);
        Ok(Entry { order: ORDER, file, offset, ..stores::entry(&owner, &host, &store) })
    }

    /// Reads the store of an entry. Its `offset` is 1 for a list.
    pub(super) fn read(&self, entry: &Entry, owner: &mut Owner, out: &mut Output<'_>) -> Outcome {
        let is_list = entry.offset == 1;
        let (table, extra_columns) = if is_list { (ITEMS, ", \"when\", \"with\"") } else { (KEYS, "") };
        let query = format!(
            "SELECT rowid, key, type, iif(octet_length(value) <= {RECORD_BYTES}, CAST(value AS BLOB), NULL){extra_columns} \
             FROM {table} WHERE host = ? AND user = ? AND store = ? ORDER BY rowid"
        );
        let mut statement = self.connection.prepare_cached(&query)?;
        let mut rows = statement.query((&entry.spelling.host, &entry.spelling.name, &entry.part))?;

        let mut keys = Table::default();
        let mut first = None;
        while let Some(row) = rows.next()? {
            out.origin.position = Position::Row { table, id: row.get(0)? };
            first.get_or_insert(out.origin.position);
            let outcome = match is_list {
                true => list_item(row).and_then(|item| owner.read_item(&entry.part, item, out)),
                false => add_key(row, &mut keys),
            };
            out.settle(outcome)?;
        }

        if is_list {
            return Ok(());
        }
        out.origin.position = first.unwrap_or(Position::Whole);
        owner.read_table(&entry.part, &Value::Table(Box::new(keys)), out)
    }
}

fn bytes(row: &Row<'_>) -> Outcome<Vec<u8>> {
    let missing = || format!("the value is missing, or has more than {} MiB", RECORD_BYTES >> 20).into();
    row.get::<_, Option<Vec<u8>>>(3)?.ok_or_else(missing)
}

fn value(row: &Row<'_>) -> Outcome<Value> {
    let bytes = bytes(row)?;
    match row.get::<_, String>(2)?.as_str() {
        "string" => Ok(Value::Bytes(bytes)),
        "boolean" if bytes == b"true" || bytes == b"false" => Ok(Value::Flag(bytes == b"true")),
        "number" => Ok(Value::Number(Value::Bytes(bytes).number().ok_or("the value is not a number")?)),
        "json" => from_json(
            serde_json::from_slice(&bytes)
                .map_err(|error| format!("the value is not valid JSON: {error}"))?,
        ),
        _ => Err("the value does not have a known type".into()),
    }
}

/// The row with the empty key has all keys that are no strings.
fn add_key(row: &Row<'_>, keys: &mut Table) -> Outcome {
    match (row.get::<_, String>(1)?, value(row)?) {
        (key, Value::Table(mut others)) if key.is_empty() => {
            keys.list.append(&mut others.list);
            keys.fields.append(&mut others.fields);
            keys.about = others.about;
        }
        (key, value) => drop(keys.fields.insert(key.into_bytes(), value)),
    }
    Ok(())
}

fn list_item(row: &Row<'_>) -> Outcome<ListItem> {
    let element = match row.get::<_, String>(2)?.as_str() {
        "xml" => own::read(&bytes(row)?).map_err(|error| error.to_string())?,
        _ => value(row)?.to_element()?,
    };
    Ok(ListItem {
        key: row.get(1)?,
        when: row.get::<_, Option<f64>>(4)?.map(from_seconds),
        with: row.get(5)?,
        element,
    })
}

/// In Prosody's JSON, `__array` has the list of a table, and `__hash` its other keys, each followed by its value.
fn from_json(json: serde_json::Value) -> Outcome<Value> {
    use serde_json::Value as Json;
    let list = |values: Vec<Json>| values.into_iter().map(from_json).collect::<Outcome<Vec<Value>>>();
    let mut table = Table::default();

    match json {
        Json::Null => return Ok(Value::Nil),
        Json::Bool(flag) => return Ok(Value::Flag(flag)),
        Json::Number(number) => return Ok(number.as_f64().map_or(Value::Nil, Value::Number)),
        Json::String(text) => return Ok(Value::Bytes(text.into_bytes())),
        Json::Array(values) => table.list.extend((1..).zip(list(values)?)),
        Json::Object(fields) => {
            for (key, value) in fields {
                match (key.as_str(), value) {
                    ("__array", Json::Array(values)) => table.list.extend((1..).zip(list(values)?)),
                    ("__hash", Json::Array(values)) => {
                        let mut values = list(values)?.into_iter();
                        while let Some(key) = values.next() {
                            if !table.set(key, values.next().unwrap_or_default()) {
                                return Err("a key is neither a string nor an index".into());
                            }
                        }
                    }
                    (name, value) => drop(table.fields.insert(name.into(), from_json(value)?)),
                }
            }
        }
    }

    Ok(Value::Table(Box::new(table)))
}
