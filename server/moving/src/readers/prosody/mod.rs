//! Prosody's data: files at `HOST/STORE/OWNER.dat` and `.list`, an SQL database, or some stores in each of them.

mod circles;
mod database;
mod rooms;
mod stores;
mod uploads;

use std::ffi::OsStr;
use std::fs::File;
use std::io::BufReader;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use althing_proto::foreign::lua::{self, Value};
use althing_proto::foreign::records::Records;
use althing_proto::time::Timestamp;
use althing_proto::xml::build::ElementExt;
use althing_proto::xml::name;

use percent_encoding::percent_decode;
use rusqlite::Connection;

use self::database::Database;
use self::stores::{ListItem, Owner};
use super::elements::from_seconds;
use super::index::{Entry, Index};
use super::output::{Outcome, Output};
use super::{entries, unknown, unreadable};
use crate::model::{Coverage, OpenError, Position, Sink, Source, Stopped};

/// The name that Prosody gives its database unless it is configured.
const DATABASE: &str = "prosody.sqlite";
/// A folder with one of these stores is a host.
const MAIN_STORES: [&str; 3] = ["accounts", "roster", "config"];
const OTHER_FILE: &str = "files that belong to no store, such as certificates, are not imported";

pub(super) struct Prosody {
    path: PathBuf,
    files: Files,
    database: Option<Database>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Files {
    None,
    OfOneHost,
    OfAllHosts,
}

impl Prosody {
    pub(super) fn of_database(path: &Path) -> Result<Self, OpenError> {
        Ok(Prosody { path: path.to_owned(), files: Files::None, database: Some(Database::open(path)?) })
    }

    /// `connection` has the tables of the SQL dump at `path`.
    pub(super) fn of_dump(path: &Path, connection: Connection) -> Result<Self, OpenError> {
        let database = Some(Database::of_connection(path, connection)?);
        Ok(Prosody { path: path.to_owned(), files: Files::None, database })
    }

    /// `None` if the folder is neither a data directory nor a host in one.
    pub(super) fn of_folder(path: &Path) -> Result<Option<Self>, OpenError> {
        let is_host = |folder: &Path| MAIN_STORES.iter().any(|store| has_values(&folder.join(store)));
        if is_host(path) {
            let path = path.canonicalize().map_err(unreadable(path))?;
            return Ok(Some(Prosody { path, files: Files::OfOneHost, database: None }));
        }

        let mut has_hosts = false;
        let mut has_accounts = false;
        let mut refusal = None;
        for host in entries(path).map_err(unreadable(path))? {
            let host = host.map_err(unreadable(path))?;
            has_hosts |= is_host(&host);
            has_accounts |= has_values(&host.join("accounts"));
            refusal =
                refusal.or_else(|| host.is_dir().then(|| entries(&host).err().map(unreadable(&host)))?);
        }

        let file = path.join(DATABASE);
        let database = file.is_file().then(|| Database::open(&file)).transpose()?;
        // After prosody-migrator both exist, and the older one has deleted accounts and old passwords.
        if has_accounts && database.as_ref().is_some_and(Database::has_accounts) {
            let advice = format!(
                "has accounts in files and in {DATABASE}. If Prosody is configured with storage = \"sql\", give {}. \
                 Otherwise move that file out of the directory",
                file.display()
            );
            return Err(unknown(path, &advice));
        }

        if !has_hosts && database.is_none() {
            return refusal.map_or(Ok(None), Err);
        }
        Ok(Some(Prosody { path: path.to_owned(), files: Files::OfAllHosts, database }))
    }

    fn read_all(&self, out: &mut Output<'_>) -> Outcome {
        let mut index = Index::new()?;
        let mut contents = 0;
        if let Some(database) = &self.database {
            database.list(&mut index, out)?;
        }
        match self.files {
            Files::None => {}
            Files::OfOneHost => list_host(&self.path, &mut index, &mut contents, out)?,
            Files::OfAllHosts => visit_folder(&self.path, out, |out, path| match path.file_name() {
                _ if path.is_dir() => list_host(path, &mut index, &mut contents, out),
                Some(name) if name.as_bytes().starts_with(DATABASE.as_bytes()) => Ok(()),
                _ => out.omit(OTHER_FILE),
            })?,
        }

        let mut owner = Owner::default();
        let mut previous = Entry::default();
        let mut done = 0;
        let mut circles = Vec::new();
        let mut slots = Vec::new();
        index.visit(out, |out, entry| {
            // The files need the accounts of their owners.
            if entry.owner.is_empty() && entry.part == uploads::LIST {
                slots.push(entry);
                return Ok(());
            }
            if !entry.has_owner_of(&previous) {
                out.end_user()?;
                circles.extend(owner.circle.take());
                owner = Owner::new(&entry.owner, &entry.host);
            }

            let is_shadowed =
                entry.has_owner_of(&previous) && entry.part == previous.part && previous.order < entry.order;
            out.move_to(entry.file.as_path(), Position::Whole);
            let outcome = match &self.database {
                _ if is_shadowed => {
                    out.omit("files of a store that is also in the database are not imported")
                }
                _ if !stores::is_imported(&entry.part) || entry.owner.is_empty() => {
                    stores::skip(&entry.part, out)
                }
                Some(database) if entry.order == database::ORDER => database.read(&entry, &mut owner, out),
                _ => read_file(&entry, &mut owner, out),
            };
            previous = entry;
            done += 1;
            out.progress(done, index.length());
            Ok(out.settle(outcome)?)
        })?;

        out.end_user()?;
        circles.extend(owner.circle);
        circles::put_all(circles, out)?;

        out.each(slots, |out, entry| {
            out.move_to(entry.file.as_path(), Position::Whole);
            let host = &mut Owner::new("", &entry.spelling.host);
            let outcome = match &self.database {
                Some(database) if entry.order == database::ORDER => database.read(&entry, host, out),
                _ => read_file(&entry, host, out),
            };
            contents = u64::saturating_sub(contents, host.files);
            outcome
        })?;

        out.move_to(self.path.as_path(), Position::Whole);
        out.skip_many(contents, "uploaded files that the store `uploads` does not name are not imported")
    }
}

impl Source for Prosody {
    fn description(&self) -> String {
        match (self.files, &self.database) {
            (Files::None, _) => "Prosody's SQL database",
            (Files::OfOneHost, _) => "one host of Prosody's data directory",
            (Files::OfAllHosts, None) => "Prosody's data directory",
            (Files::OfAllHosts, Some(_)) => "Prosody's data directory with an SQLite database",
        }
        .to_owned()
    }

    fn coverage(&self) -> Coverage {
        let kind = if self.files == Files::None { "prosody sql" } else { "prosody" };
        // A copy may have the files of only some users.
        Coverage { has_all_accounts: false, ..Coverage::of_database(kind) }
    }

    fn read(&mut self, sink: &mut dyn Sink) -> Result<(), Stopped> {
        let mut out = Output::new(sink, &self.path);
        let outcome = self.read_all(&mut out);
        out.settle(outcome)
    }
}

fn has_values(store: &Path) -> bool {
    entries(store).is_ok_and(|files| files.flatten().any(|file| file.extension() == Some(OsStr::new("dat"))))
}

fn visit_folder(
    folder: &Path,
    out: &mut Output<'_>,
    mut visit: impl FnMut(&mut Output<'_>, &Path) -> Outcome,
) -> Outcome {
    out.move_to(folder, Position::Whole);
    out.each(entries(folder)?, |out, path| {
        let path = path?;
        out.move_to(path.as_path(), Position::Whole);
        visit(out, &path)
    })
}

/// Prosody writes all bytes of a name but letters and digits as `%xx`.
fn decode(name: Option<&OsStr>) -> Outcome<String> {
    let decoded = percent_decode(name.unwrap_or_default().as_bytes()).decode_utf8();
    Ok(decoded.map_err(|_| "the name is not UTF-8")?.into_owned())
}

/// `contents` counts the uploaded files.
fn list_host(folder: &Path, index: &mut Index, contents: &mut u64, out: &mut Output<'_>) -> Outcome {
    let host = decode(folder.file_name())?;
    let mut list = |out: &mut Output<'_>, file: &Path, store: Option<&str>| {
        match file.extension().and_then(OsStr::to_str) {
            // macOS puts files that begin with a dot into archives. Prosody escapes the dot.
            _ if file.file_name().is_some_and(|name| name.as_bytes().starts_with(b".")) => {
                out.omit(OTHER_FILE)
            }
            Some("dat" | "list") if file.is_file() => {
                let name = decode(file.file_stem())?;
                let (owner, part) =
                    store.map_or((String::new(), name.clone()), |store| (name, store.to_owned()));
                let order = database::ORDER + 1;
                index.add(&Entry { order, file: file.to_owned(), ..stores::entry(&owner, &host, &part) })
            }
            // The positions of the items in a list.
            Some("lidx") => Ok(()),
            Some("bin") if store == Some(uploads::CONTENTS) => {
                *contents += 1;
                Ok(())
            }
            _ if store == Some("http_upload") => out.skip("the files of mod_http_upload are not imported"),
            _ => out.skip(OTHER_FILE),
        }
    };

    visit_folder(folder, out, |out, path| {
        if !path.is_dir() {
            return list(out, path, None);
        }
        let store = decode(path.file_name())?;
        visit_folder(path, out, |out, file| list(out, file, Some(&store)))
    })
}

fn read_file(entry: &Entry, owner: &mut Owner, out: &mut Output<'_>) -> Outcome {
    let is_list = entry.file.extension() == Some(OsStr::new("list"));
    let file = File::open(&entry.file)?;
    if !is_list && file.metadata()?.len() == 0 {
        return Err("the file is empty".into());
    }
    let start = if is_list { lua::ITEM_START } else { lua::VALUE_START };
    out.each(Records::new(BufReader::new(file), start, 1), |out, record| {
        let record = record?;
        out.origin.position = Position::Line(record.line);
        out.each(lua::parse(&record), |out, value| match is_list {
            true => owner.read_item(&entry.part, list_item(&value?)?, out),
            false => owner.read_table(&entry.part, &value?, out),
        })
    })
}

/// In a file, the data about an item is within its XML.
fn list_item(value: &Value) -> Outcome<ListItem> {
    let mut element = value.to_element()?;
    let stamp = element.unset(name!("stamp")).and_then(|stamp| Timestamp::from_xep0082(&stamp));
    element.unset(name!("stamp_legacy"));
    let text = |name| value.get(name).text().map(str::to_owned);
    let when = value.get("when").number().map(from_seconds).or(stamp);
    Ok(ListItem { key: text("key"), when, with: text("with"), element })
}
