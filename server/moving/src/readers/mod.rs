//! Recognizes the data of other servers, and reads it as records.

mod althing;
mod ejabberd;
mod elements;
mod index;
mod mysql;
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

const EXPECTED: &str = "Give Prosody's data directory, the output of `ejabberdctl dump`, an SQLite database, a MySQL dump, \
     a URL postgresql://USER@HOST/DATABASE, or a XEP-0227 file or a folder of them: see docs/operators/moving.md";
/// The number of bytes by which a file is recognized. They include a gzip header with a long file name.
const START_BYTES: u64 = 4_096;

/// The facts that not every source has.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The domain of the accounts, for a database that does not name it.
    pub domain: Option<String>,
    /// The folder with ejabberd's uploaded files.
    pub uploads: Option<PathBuf>,
}

/// Whether `path` is a URL or a connection string, which may contain a password.
#[must_use]
pub fn is_url(path: &Path) -> bool {
    let text = path.to_string_lossy();
    text.contains("://") || (text.contains('=') && !path.exists())
}

/// The source at `path`, which may be the URL of a database in PostgreSQL. The kind of a file is found by its content.
pub fn open(path: &Path, options: &Options) -> Result<Box<dyn Source>, OpenError> {
    open_with_progress(path, options, &mut |_, _| {})
}

/// Like [`open`]. A MySQL dump is read once when it is opened: `progress` gets the bytes that are read, and their total.
#[doc(hidden)]
pub fn open_with_progress(
    path: &Path,
    options: &Options,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Box<dyn Source>, OpenError> {
    if is_url(path) {
        return open_database(Database::open_postgres(&path.to_string_lossy())?, options);
    }
    let metadata = fs::metadata(path).map_err(unreadable(path))?;
    if metadata.is_dir() {
        return open_folder(path);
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
    } else if mysql::is_dump(&start) {
        let connection = mysql::load(path, &start, progress)?;
        match connection.table_exists(None, "prosody") {
            Ok(true) => Ok(Box::new(prosody::Prosody::of_dump(path, connection)?)),
            _ => open_database(Database::of_connection(path, connection)?, options),
        }
    } else if text.starts_with(b"{tables,") {
        Ok(Box::new(ejabberd::Dump::new(path, options)?))
    } else if text.starts_with(b"<") && !text.starts_with(b"<\0") {
        Ok(Box::new(xep0227::Export::of_file(path)?))
    } else {
        Err(unknown(path, &explain(text)))
    }
}

/// The kind of a database is found by its tables.
fn open_database(database: Database, options: &Options) -> Result<Box<dyn Source>, OpenError> {
    if database.has_column("rosterusers", "askmessage") {
        Ok(Box::new(ejabberd::Tables::new(database, options)?))
    } else if database.has_table(openfire::USERS) {
        Ok(Box::new(openfire::Openfire::open(database, options.domain.as_deref())?))
    } else if database.has_table("prosody") {
        Err(unknown(
            database.name(),
            "is Prosody's database. Copy it into SQLite with prosody-migrator: see docs/operators/moving.md",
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
    } else if begins(&[b"PGDMP", b"--"]) {
        "is an SQL dump, but not from mysqldump. Load it into PostgreSQL or SQLite, and give that database"
            .to_owned()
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
