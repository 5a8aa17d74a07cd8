//! The SQL database of another server, in PostgreSQL or SQLite, which also holds a loaded dump.
//!
//! Results are read row by row, and all values are text.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use althing_proto::foreign::RECORD_BYTES;
use althing_proto::xml::{Element, own};
use althing_storage::postgres::{ForeignDatabase, ForeignError};

use rusqlite::types::ValueRef;
use rusqlite::{Connection, OpenFlags, params_from_iter};

use super::output::{Failure, Outcome, Output};
use super::unknown;
use crate::model::{OpenError, Position};

/// The columns of all tables that can be named without a schema. Unlike `information_schema`, the catalog also has those that the
/// user may not read.
const POSTGRES_COLUMNS: &str = "SELECT relname AS name, attname AS part FROM pg_class JOIN pg_attribute ON attrelid = pg_class.oid \
                                WHERE relkind IN ('r', 'p') AND NOT relispartition AND attnum > 0 \
                                AND pg_table_is_visible(pg_class.oid) AND relnamespace <> 'pg_catalog'::regnamespace";
const SQLITE_COLUMNS: &str = "SELECT tables.name AS name, columns.name AS part \
                              FROM sqlite_master AS tables, pragma_table_info(tables.name) AS columns \
                              WHERE tables.type = 'table' AND tables.name NOT LIKE 'sqlite_%'";

enum Engine {
    Postgres(Box<ForeignDatabase>),
    Sqlite(Connection),
}

pub(super) struct Database {
    name: PathBuf,
    engine: Engine,
    /// The columns of each table. Their names are in lower case.
    tables: BTreeMap<String, BTreeSet<String>>,
}

/// A row of a result.
pub(super) struct Row {
    columns: Rc<[String]>,
    values: Vec<Option<String>>,
}

/// After a query has failed, the rest of the source would look like data that was deleted.
fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::Fatal(format!("cannot be read: {error}"))
}

impl Database {
    /// The password may also be in the variable that psql reads.
    pub(super) fn open_postgres(url: &str) -> Result<Self, OpenError> {
        let password = std::env::var("PGPASSWORD").ok();
        let refused = |error: ForeignError| OpenError::Unknown(format!("cannot read the database: {error}"));
        let database = ForeignDatabase::open(url, password.as_deref()).map_err(refused)?;
        Self::new(database.name().into(), Engine::Postgres(Box::new(database)), POSTGRES_COLUMNS)
    }

    pub(super) fn open_sqlite(path: &Path) -> Result<Self, OpenError> {
        let refused = |error| {
            unknown(path, &format!("cannot be read: {error}. Stop the old server, and import a copy"))
        };
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let connection = Connection::open_with_flags(path, flags).map_err(refused)?;
        connection
            .execute_batch("PRAGMA trusted_schema = OFF; BEGIN; SELECT 1 FROM sqlite_master")
            .map_err(refused)?;
        Self::of_connection(path, connection)
    }

    /// `connection` has the tables of the file at `path`.
    pub(super) fn of_connection(path: &Path, connection: Connection) -> Result<Self, OpenError> {
        connection.set_prepared_statement_cache_capacity(64);
        Self::new(path.to_owned(), Engine::Sqlite(connection), SQLITE_COLUMNS)
    }

    fn new(name: PathBuf, engine: Engine, catalog: &str) -> Result<Self, OpenError> {
        let mut tables = BTreeMap::<_, BTreeSet<_>>::new();
        let database = Database { name, engine, tables: BTreeMap::new() };
        let listed = database.visit(catalog, &[], &mut |row| {
            let row = row?;
            tables
                .entry(row.text("name")?.to_lowercase())
                .or_default()
                .insert(row.text("part")?.to_lowercase());
            Ok(())
        });
        match listed {
            Ok(()) => Ok(Database { tables, ..database }),
            Err(Failure::Broken(problem) | Failure::Fatal(problem)) => Err(unknown(&database.name, &problem)),
            Err(_) => Err(unknown(&database.name, "cannot be read")),
        }
    }

    /// The path, or the URL without its password.
    pub(super) fn name(&self) -> &Path {
        &self.name
    }

    /// Chooses between two forms of an expression, where the engines have no common syntax.
    pub(super) fn dialect<T>(&self, postgres: T, sqlite: T) -> T {
        match self.engine {
            Engine::Postgres(_) => postgres,
            Engine::Sqlite(_) => sqlite,
        }
    }

    pub(super) fn has_table(&self, table: &str) -> bool {
        self.tables.contains_key(table)
    }

    pub(super) fn has_column(&self, table: &str, column: &str) -> bool {
        self.tables.get(table).is_some_and(|columns| columns.contains(column))
    }

    /// The expression for a column that old versions lack.
    pub(super) fn column_or_null(&self, table: &str, column: &str, type_name: &str) -> String {
        if self.has_column(table, column) { column.to_owned() } else { format!("CAST(NULL AS {type_name})") }
    }

    /// Refuses the database of `server` if it lacks one of `tables`: a later import would take the missing rows for deleted data.
    pub(super) fn require_tables(&self, server: &str, tables: &[&str]) -> Result<(), OpenError> {
        let Some(table) = tables.iter().find(|table| !self.has_table(table)) else { return Ok(()) };
        let problem = format!(
            "is {server}'s database, but lacks the table `{table}`. Check that the dump is not truncated and \
             has all tables, or add the table from {server}'s schema"
        );
        Err(unknown(&self.name, &problem))
    }

    /// Reads the rows of a query that is mainly about `table`. A missing table has none.
    ///
    /// `values` are `$1`, `$2` and so on, and are first used in this order.
    /// A row for which `read` fails is reported, with its column `id` if it has one. `read` may make further queries.
    pub(super) fn each_row(
        &self,
        out: &mut Output<'_>,
        table: &'static str,
        query: &str,
        values: &[&str],
        mut read: impl FnMut(&mut Output<'_>, &Row) -> Outcome,
    ) -> Outcome {
        if !self.has_table(table) {
            return Ok(());
        }
        let before = std::mem::replace(&mut out.origin.position, Position::Table(table));
        self.visit(query, values, &mut |row| {
            let id = row.as_ref().ok().and_then(|row| row.optional("id")?.parse().ok());
            out.origin.position = id.map_or(Position::Table(table), |id| Position::Row { table, id });
            let outcome = row.and_then(|row| read(out, &row));
            Ok(out.settle(outcome)?)
        })?;
        out.origin.position = before;
        Ok(())
    }

    /// All rows of a small result.
    pub(super) fn rows(&self, query: &str, values: &[&str]) -> Outcome<Vec<Row>> {
        let mut rows = Vec::new();
        self.visit(query, values, &mut |row| row.map(|row| rows.push(row)))?;
        Ok(rows)
    }

    /// The result of a query that begins with `SELECT count(*)`.
    pub(super) fn count(&self, query: &str, values: &[&str]) -> Outcome<u64> {
        let rows = self.rows(query, values)?;
        let count = rows.first().and_then(|row| row.values.first()?.as_ref()?.parse().ok());
        count.ok_or_else(|| failed("a count is not a number"))
    }

    /// Reports the rows of the tables that the reader does not know.
    pub(super) fn skip_other_tables(&self, out: &mut Output<'_>, is_known: impl Fn(&str) -> bool) -> Outcome {
        out.origin.position = Position::Whole;
        for table in self.tables.keys().filter(|table| !is_known(table)) {
            let reason = format!("the table `{}` is not imported", table.escape_debug());
            out.skip_many(self.count_table(table)?, &reason)?;
        }
        Ok(())
    }

    /// The number of rows in a table. One that cannot be read, or whose name has capital letters, counts as one row.
    pub(super) fn count_table(&self, table: &str) -> Outcome<u64> {
        if !self.has_table(table) {
            return Ok(0);
        }
        let quoted = quote(table);
        let readable = "SELECT count(*) FROM pg_class WHERE oid = to_regclass($1::text) AND has_table_privilege(oid, 'SELECT')";
        if matches!(self.engine, Engine::Postgres(_)) && self.count(readable, &[&quoted])? == 0 {
            return Ok(1);
        }
        self.count(&format!("SELECT count(*) FROM {quoted}"), &[])
    }

    /// Gives each row, or the reason why it is broken, to `visit`, until that fails.
    fn visit(&self, query: &str, values: &[&str], visit: &mut dyn FnMut(Outcome<Row>) -> Outcome) -> Outcome {
        match &self.engine {
            Engine::Postgres(database) => {
                let mut cursor = database.query(query, values).map_err(failed)?;
                while let Some(page) = cursor.next_page().map_err(failed)? {
                    let columns: Rc<[String]> = page.columns.into();
                    for values in page.rows {
                        visit(Row::new(&columns, values))?;
                    }
                }
            }
            Engine::Sqlite(connection) => {
                let mut statement = connection.prepare_cached(query).map_err(failed)?;
                let columns: Rc<[String]> = statement.column_names().map(str::to_lowercase).collect();
                let mut rows = statement.query(params_from_iter(values)).map_err(failed)?;
                while let Some(row) = rows.next().map_err(failed)? {
                    let values = (0..columns.len()).map(|index| sqlite_text(row.get_ref(index)?));
                    visit(values.collect::<Outcome<_>>().and_then(|values| Row::new(&columns, values)))?;
                }
            }
        }
        Ok(())
    }
}

/// The name of a table or column as it stands in a statement.
pub(super) fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn sqlite_text(value: ValueRef<'_>) -> Outcome<Option<String>> {
    Ok(match value {
        ValueRef::Null => None,
        ValueRef::Integer(number) => Some(number.to_string()),
        ValueRef::Real(number) => Some(number.to_string()),
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => {
            Some(std::str::from_utf8(bytes).map_err(|_| "a string is not UTF-8")?.to_owned())
        }
    })
}

impl Row {
    fn new(columns: &Rc<[String]>, values: Vec<Option<String>>) -> Outcome<Row> {
        if values.iter().flatten().any(|value| value.len() > RECORD_BYTES) {
            return Err(format!("a value has more than {} MiB", RECORD_BYTES >> 20).into());
        }
        Ok(Row { columns: Rc::clone(columns), values })
    }

    fn get(&self, column: &str) -> Option<&str> {
        self.values.get(self.columns.iter().position(|name| name == column)?)?.as_deref()
    }

    /// A value that has to be there.
    pub(super) fn text(&self, column: &str) -> Outcome<&str> {
        Ok(self.get(column).ok_or_else(|| format!("the column {column} has no value"))?)
    }

    /// A value, unless it is NULL, empty or not selected.
    pub(super) fn optional(&self, column: &str) -> Option<&str> {
        self.get(column).filter(|text| !text.is_empty())
    }

    pub(super) fn integer(&self, column: &str) -> Outcome<i64> {
        Ok(self.text(column)?.trim().parse().map_err(|_| format!("the column {column} is not a number"))?)
    }

    pub(super) fn flag(&self, column: &str) -> bool {
        self.get(column).is_some_and(|text| ["t", "true", "1"].contains(&text.trim()))
    }

    /// The XML in a column. The default namespace is `jabber:client`.
    pub(super) fn element(&self, column: &str) -> Outcome<Element> {
        let xml = self.text(column)?.trim_start().as_bytes();
        Ok(own::read(xml).map_err(|error| format!("the column {column}: {error}"))?)
    }
}
