//! Recognizes the data of other servers, and reads it as records.

mod althing;
mod dump;
mod ejabberd;
mod elements;
mod index;
mod lobs;
mod openfire;
mod output;
mod profile;
mod prosody;
mod sql;
#[cfg(test)]
mod tests;
mod tigase;
mod xep0227;

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use self::sql::Database;
use super::model::{OpenError, Source};

const EXPECTED: &str = "Give Prosody's data directory, the output of `ejabberdctl dump`, an SQLite database, an SQL dump, \
     a URL postgresql://USER@HOST/DATABASE, or a XEP-0227 file or a folder of them: see docs/operators/moving.md";
/// The number of bytes by which a file is recognized. They include the comments before the first statements of a dump.
const START_BYTES: u64 = 64 << 10;

/// The facts that not every source has.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The domain of the accounts, for a database that does not name it.
    pub domain: Option<String>,
    /// The folder with ejabberd's uploaded files.
    pub uploads: Option<PathBuf>,
}

/// Whether `path` is a URL or a connection string, which may contain a password.
pub fn is_url(path: &Path) -> bool {
    let text = path.to_string_lossy();
    text.contains("://") || (text.contains('=') && !path.exists())
}

/// The source at `path`, which may be the URL of a database in PostgreSQL. The kind of a file is found by its content.
/// An SQL dump is read once when it is opened: `progress` gets the bytes that are read, and their total.
pub fn open(
    path: &Path,
    options: &Options,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Box<dyn Source>, OpenError> {
    if is_url(path) {
        return open_database(Database::open_postgres(&path.to_string_lossy())?, options);
    }

    let metadata = fs::metadata(path).map_err(unreadable(path))?;
    if metadata.is_dir() {
        let script = path.join(openfire::SCRIPT);
        return if script.is_file() { open(&script, options, progress) } else { open_folder(path) };
    }
    if !metadata.is_file() {
        return Err(unknown(path, "is not a regular file. Save the data as a file first"));
    }

    let start = read_start(path)?;
    let text = start.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(&start).trim_ascii_start();
    if start.starts_with(b"SQLite format 3\0") {
        match Database::open_sqlite(path)? {
            database if database.has_table("prosody") => Ok(Box::new(prosody::Prosody::of_database(path)?)),
            database => open_database(database, options),
        }
    } else if openfire::is_log(text) {
        Err(unknown(
            path,
            "has only the latest changes to Openfire's database. Stop Openfire, and give openfire.script",
        ))
    } else if matches!(text, [b'-' | b'/' | b'A'..=b'Z', ..]) && has_only_carriage_returns(text) {
        Err(unknown(path, "has carriage returns as line ends. Copy the original file without converting it"))
    } else if text.split(|byte| *byte == b'\n').take(3).any(|line| line.starts_with(b"-- Mnesia table:")) {
        Err(unknown(
            path,
            "is from ejabberd's `export2sql`, and defines no tables. Import the file from `ejabberdctl dump` instead",
        ))
    } else if let Some(dialect) = dump::dialect(&start) {
        let source = dump::load(path, &start, dialect, progress).and_then(|connection| {
            match connection.table_exists(None, "prosody") {
                Ok(true) => Ok(Box::new(prosody::Prosody::of_dump(path, connection)?) as Box<dyn Source>),
                _ => open_database(Database::of_connection(path, connection)?, options),
            }
        });
        source.map_err(|error| match error {
            OpenError::Unknown(text) if openfire::has_newer_log(path) => {
                OpenError::Unknown(format!("{text}. Also, {}", openfire::NEWER_LOG))
            }
            error => error,
        })
    } else if text.starts_with(b"{tables,") {
        Ok(Box::new(ejabberd::Dump::new(path, options)?))
    } else if text.starts_with(b"<") && !text.starts_with(b"<\0") {
        Ok(Box::new(xep0227::Export::of_file(path)?))
    } else {
        Err(unknown(path, &explain(text)))
    }
}

/// Such line ends would make the rest of a dump part of its first comment.
fn has_only_carriage_returns(text: &[u8]) -> bool {
    !text.contains(&0) && text.contains(&b'\r') && !text.contains(&b'\n')
}

/// The kind of a database is found by its tables.
fn open_database(database: Database, options: &Options) -> Result<Box<dyn Source>, OpenError> {
    // MongooseIM is a fork of ejabberd, and has kept the names of some tables.
    if database.has_column("users", "pass_details") || database.has_table("mam_config") {
        Err(unknown(
            database.name(),
            "is MongooseIM's database, which stores passwords and messages differently from ejabberd's, and cannot \
             be imported. Convert its data to XEP-0227, or create the accounts with `althing user add`",
        ))
    } else if database.has_column("rosterusers", "askmessage") {
        Ok(Box::new(ejabberd::Tables::new(database, options)?))
    } else if database.has_table(openfire::USERS) {
        Ok(Box::new(openfire::Openfire::open(database, options.domain.as_deref())?))
    } else if database.has_table("prosody") {
        Err(unknown(
            database.name(),
            "is Prosody's database. Write it to a file with `pg_dump --file=FILE`, and give that file",
        ))
    } else {
        Err(unknown(database.name(), "is a database, but has no Prosody, ejabberd or Openfire tables"))
    }
}

/// Advice for a file that is no source, but begins like something that operators have at hand.
fn explain(start: &[u8]) -> String {
    let begins = |marks: &[&[u8]]| marks.iter().any(|mark| start.starts_with(mark));
    if begins(&[b"\x1F\x8B", b"PK\x03\x04", b"\xFD7zXZ", b"\x28\xB5\x2F\xFD", b"BZh"])
        || start.get(257..262) == Some(b"ustar")
    {
        "is compressed or archived. Unpack it first".to_owned()
    } else if althing_proto::text::is_utf16(start) {
        "is in UTF-16. Convert it first: iconv -f UTF-16 -t UTF-8".to_owned()
    } else if begins(&[b"\x01\x02\x03\x04"]) {
        "is a binary ejabberd file. Give the file that `ejabberdctl dump FILE` writes".to_owned()
    } else if begins(&[b"return", b"item("]) {
        "is a single Prosody file. Give its data directory, such as /var/lib/prosody".to_owned()
    } else if begins(&[b"PGDMP"]) {
        "is an archive of pg_dump. Convert it first: pg_restore --file=old.sql FILE".to_owned()
    } else if begins(&[b"PRAGMA "]) {
        "is a dump of SQLite. Give the database file, or load the dump: sqlite3 old.db < FILE".to_owned()
    } else if begins(&[b"--", b"/*", b"mysqldump", b"mariadb-dump", b"pg_dump"]) {
        format!(
            "does not begin with SQL statements. If it is a dump, it is truncated, or its tool has failed. {EXPECTED}"
        )
    } else if start.is_empty() {
        format!("is empty. {EXPECTED}")
    } else {
        format!("has no known format. {EXPECTED}")
    }
}

fn open_folder(path: &Path) -> Result<Box<dyn Source>, OpenError> {
    if let Some(prosody) = prosody::Prosody::of_folder(path)? {
        Ok(Box::new(prosody))
    } else if let Some(export) = xep0227::Export::of_folder(path)? {
        Ok(Box::new(export))
    } else if path.join("schema.DAT").exists() {
        Err(unknown(path, "is the database of ejabberd. Give the file that `ejabberdctl dump FILE` writes"))
    } else {
        Err(unknown(path, &format!("has no data from another server. {EXPECTED}")))
    }
}

fn read_start(path: &Path) -> Result<Vec<u8>, OpenError> {
    let mut start = Vec::new();
    File::open(path)
        .and_then(|file| file.take(START_BYTES).read_to_end(&mut start))
        .map_err(unreadable(path))?;
    Ok(start)
}

/// The paths in a folder, in no order.
fn entries(folder: &Path) -> io::Result<impl Iterator<Item = io::Result<PathBuf>> + use<>> {
    Ok(fs::read_dir(folder)?.map(|entry| entry.map(|entry| entry.path())))
}

fn unreadable(path: &Path) -> impl Fn(io::Error) -> OpenError {
    move |source| OpenError::Io { path: path.to_owned(), source }
}

fn unknown(path: &Path, text: &str) -> OpenError {
    OpenError::Unknown(format!("{} {text}", path.display()))
}
