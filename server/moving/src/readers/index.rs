//! Groups a source's records by account or room, in a temporary database. Sources are ordered by data type, and may not fit in
//! memory. The index holds only names and locations; SQLite unlinks its file immediately after creating it.
//!
//! A source can spell one address in several ways: ejabberd has stored `Bert` in its table of accounts, and `bert` in all others. The
//! index joins such parts under the normalized address. If several spellings each have an account or a room, they may belong to different
//! people, so only one of these is read.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use althing_proto::jid::{self, DomainPart, NodePart};

use rusqlite::{Connection, Params, Row};

use super::output::{Failure, Outcome, Output};
use crate::model::Position;

/// Normalizes a local part. An invalid one is returned unchanged, and the loader reports it.
pub(super) fn normal_name(name: &str) -> String {
    NodePart::new(name).map_or_else(|_| name.to_owned(), |name| name.as_str().to_owned())
}

/// Normalizes a domain, like [`normal_name`].
pub(super) fn normal_host(host: &str) -> String {
    DomainPart::new(host).map_or_else(|_| host.to_owned(), |host| host.as_str().to_owned())
}

/// Normalizes a whole address, like [`normal_name`].
pub(super) fn normal_address(address: &str) -> String {
    jid::parse(address).map_or_else(|_| address.to_owned(), |address| address.as_str().to_owned())
}

/// An owner's address as the source spells it, which is the key for looking up its data there.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Spelling {
    pub(super) name: String,
    pub(super) host: String,
}

impl Spelling {
    pub(super) fn address(&self) -> String {
        format!("{}@{}", self.name, self.host)
    }
}

/// The accounts or rooms that share a normalized address.
#[derive(Default)]
struct Namesakes {
    imported: Option<Spelling>,
    skipped: Vec<Spelling>,
}

impl Namesakes {
    /// Whether data under `spelling` belongs to a skipped owner. Local parts are compared, unless only the domains differ.
    fn is_skipped(&self, spelling: &Spelling) -> bool {
        match &self.imported {
            Some(imported) if imported.name == spelling.name => self.skipped.contains(spelling),
            _ => self.skipped.iter().any(|skipped| skipped.name == spelling.name),
        }
    }
}

/// The owner and location of a record in the source.
#[derive(Debug, Clone, Default)]
pub(super) struct Entry {
    /// The owner's domain. If it is empty, only [`Index::visit_attached`] finds the entry.
    pub(super) host: String,
    pub(super) owner: String,
    /// The kind of data. The entries of an owner are sorted by it, and then by `order`.
    pub(super) part: String,
    pub(super) order: i64,
    pub(super) file: PathBuf,
    pub(super) offset: u64,
    pub(super) line: u64,
    pub(super) spelling: Spelling,
    /// Whether this part is the account or the room itself.
    pub(super) defines_owner: bool,
    /// The value of the column `server_host` in ejabberd's database, which is not the host of a room.
    pub(super) server_host: String,
}

impl Entry {
    /// An entry of the account or room that the source calls `name@host`.
    pub(super) fn of_owner(name: &str, host: &str, part: &str) -> Entry {
        Entry {
            host: normal_host(host),
            owner: normal_name(name),
            part: part.to_owned(),
            spelling: Spelling { name: name.to_owned(), host: host.to_owned() },
            ..Entry::default()
        }
    }

    fn from_row(row: &Row<'_>) -> rusqlite::Result<Entry> {
        Ok(Entry {
            host: row.get(0)?,
            owner: row.get(1)?,
            part: row.get(2)?,
            order: row.get(3)?,
            file: OsStr::from_bytes(&row.get::<_, Vec<u8>>(4)?).into(),
            offset: row.get::<_, i64>(5)?.cast_unsigned(),
            line: row.get::<_, i64>(6)?.cast_unsigned(),
            spelling: Spelling { name: row.get(7)?, host: row.get(8)? },
            defines_owner: row.get(9)?,
            server_host: row.get(10)?,
        })
    }

    pub(super) fn has_owner_of(&self, other: &Entry) -> bool {
        self.host == other.host && self.owner == other.owner
    }
}

pub(super) struct Index {
    database: Connection,
    length: u64,
}

/// Converts an error of the temporary database.
pub(super) fn failed(error: rusqlite::Error) -> Failure {
    format!("the temporary database has failed: {error}. Set TMPDIR to a folder with free space").into()
}

impl Index {
    pub(super) fn new() -> Outcome<Self> {
        let database = Connection::open("").map_err(failed)?;
        let tables = "PRAGMA journal_mode = OFF;
                      CREATE TABLE entries (host, owner, part, place, file, start, line,
                                            spelled_name, spelled_host, defines_owner, server_host);
                      CREATE INDEX sorted ON entries (host, owner, part, place);
                      BEGIN";
        database.execute_batch(tables).map_err(failed)?;
        Ok(Index { database, length: 0 })
    }

    /// The number of entries.
    pub(super) fn length(&self) -> u64 {
        self.length
    }

    pub(super) fn add(&mut self, entry: &Entry) -> Outcome {
        let Entry { host, owner, part, order, file, offset, line, spelling, defines_owner, server_host } =
            entry;
        let file = file.as_os_str().as_bytes();
        let offset = offset.cast_signed();
        let line = line.cast_signed();
        let Spelling { name, host: spelled_host } = spelling;
        let row =
            (host, owner, part, order, file, offset, line, name, spelled_host, defines_owner, server_host);
        let insert =
            self.database.prepare_cached("INSERT INTO entries VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)");
        insert.and_then(|mut insert| insert.execute(row)).map_err(failed)?;
        self.length += 1;
        Ok(())
    }

    /// Whether there is an owner with this name, in its normal form or as the source spells it.
    pub(super) fn has_owner(&self, name: &str, host: &str) -> Outcome<bool> {
        let query = "SELECT 1 FROM entries WHERE host = ? AND owner = ? AND ? IN (owner, spelled_name)";
        let values = (normal_host(host), normal_name(name), name);
        self.database.prepare_cached(query).and_then(|mut query| query.exists(values)).map_err(failed)
    }

    /// Visits the entries that have a host, in order, until `visit` fails. The messages of a room follow its other data. If several
    /// spellings have the same part, the normalized one comes last, and so takes precedence.
    pub(super) fn visit(
        &self,
        out: &mut Output<'_>,
        mut visit: impl FnMut(&mut Output<'_>, Entry) -> Outcome,
    ) -> Outcome {
        let query = "SELECT * FROM entries WHERE host > '' \
                     ORDER BY host, owner, part IN ('muc_log', 'state'), part, place, \
                     spelled_name = owner, spelled_host = host, spelled_name, spelled_host, rowid";
        let mut first = Entry::default();
        let mut namesakes = Namesakes::default();
        self.select(query, (), |entry| {
            if !entry.has_owner_of(&first) {
                namesakes = self.skip_namesakes(&entry, out)?;
                first = entry.clone();
            }
            if namesakes.is_skipped(&entry.spelling) { Ok(()) } else { visit(out, entry) }
        })
    }

    /// As [`visit`](Self::visit), with all entries of an owner at a time. An owner for which `read` fails is reported.
    pub(super) fn visit_owners(
        &self,
        out: &mut Output<'_>,
        mut read: impl FnMut(&mut Output<'_>, &Entry, &[Entry]) -> Outcome,
    ) -> Outcome {
        let mut end_owner = |out: &mut Output<'_>, entries: Vec<Entry>| {
            out.each(entries.first(), |out, first| read(out, first, &entries))
        };
        let mut entries = Vec::new();
        self.visit(out, |out, entry| {
            if entries.first().is_some_and(|first| !entry.has_owner_of(first)) {
                end_owner(out, std::mem::take(&mut entries))?;
            }
            entries.push(entry);
            Ok(())
        })?;
        end_owner(out, entries)
    }

    /// Reports and skips the other accounts or rooms whose addresses normalize to this owner's.
    /// The normalized spelling is imported if it exists, because the old server used it for lookups.
    fn skip_namesakes(&self, owner: &Entry, out: &mut Output<'_>) -> Outcome<Namesakes> {
        let query = "SELECT * FROM entries WHERE host = ? AND owner = ? AND defines_owner \
                     GROUP BY spelled_name, spelled_host \
                     ORDER BY spelled_name <> owner, spelled_host <> host, spelled_name, spelled_host";
        let mut namesakes = Namesakes::default();
        self.select(query, (&owner.host, &owner.owner), |entry| {
            let Some(imported) = namesakes.imported.as_ref().map(Spelling::address) else {
                namesakes.imported = Some(entry.spelling);
                return Ok(());
            };
            let file =
                if entry.file.as_os_str().is_empty() { out.origin.file.clone() } else { entry.file.into() };
            out.move_to(file, if entry.line > 0 { Position::Line(entry.line) } else { Position::Whole });
            let skipped = entry.spelling.address();
            namesakes.skipped.push(entry.spelling);
            out.skip(&format!("{skipped:?} is not imported, because it is the same address as {imported:?}"))
        })?;
        Ok(namesakes)
    }

    /// Visits the entries without a host that belong to `owner`.
    pub(super) fn visit_attached(&self, owner: &str, visit: impl FnMut(Entry) -> Outcome) -> Outcome {
        self.select(
            "SELECT * FROM entries WHERE host = '' AND owner = ? ORDER BY part, place, rowid",
            [owner],
            visit,
        )
    }

    fn select(&self, query: &str, values: impl Params, mut visit: impl FnMut(Entry) -> Outcome) -> Outcome {
        let mut statement = self.database.prepare_cached(query).map_err(failed)?;
        let mut entries = statement.query_map(values, Entry::from_row).map_err(failed)?;
        entries.try_for_each(|entry| visit(entry.map_err(failed)?))
    }
}
