//! Decides which older backups a new one replaces. It counts backups and ignores their age, so neither a series of failures nor a
//! wrong clock can delete them all.

use std::collections::BTreeSet;
use std::io::{BufReader, Read};

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

use super::destination::{Destination, ENCRYPTED_SUFFIX, Entry, MANIFEST_SUFFIX, is_dated};
use super::file::{BackupError, Head, Reader, Totals};

/// In a smaller store, ordinary expiry can halve the number of rows.
const MIN_COMPARED_ROWS: u64 = 1_000;
const MAX_MANIFEST_BYTES: u64 = 4 << 20;

/// The facts that the rotation needs. The server cannot decrypt older backups, so it stores this beside an encrypted one.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Manifest {
    domains: BTreeSet<String>,
    has_files: bool,
    totals: Totals,
    /// Uploaded files that the rows describe, but no node had.
    lost_files: u64,
}

impl Manifest {
    pub(super) fn new(head: &Head, has_files: bool, totals: Totals, lost_files: u64) -> Self {
        Manifest { domains: head.domains.iter().cloned().collect(), has_files, totals, lost_files }
    }

    fn of_reader(reader: &Reader<impl Read>) -> Self {
        Manifest::new(reader.head(), reader.has_files(), reader.totals(), 0)
    }

    fn is_same_series(&self, other: &Manifest) -> bool {
        self.domains == other.domains && self.has_files == other.has_files
    }

    /// Files also disappear by expiry, which leaves no rows behind.
    fn misses_most_files(&self) -> bool {
        self.lost_files > self.totals.files
    }

    /// PURE: describes the loss, if this backup has less than half of the content of an older one.
    fn loss(&self, old: Totals) -> Option<String> {
        let measures = [
            ("accounts", self.totals.accounts, old.accounts, true),
            ("rows", self.totals.rows, old.rows, old.rows >= MIN_COMPARED_ROWS),
            ("uploaded files", self.totals.files, old.files, self.misses_most_files()),
        ];
        let (noun, new, old, _) =
            measures.into_iter().find(|&(_, new, old, applies)| applies && new * 2 < old)?;
        Some(format!("the number of {noun} has dropped from {old} to {new}"))
    }

    /// The loss compared with an unencrypted backup. Its files are read only if they matter, and it counts up to any damage.
    pub(super) fn loss_since(&self, old: &mut dyn Read) -> std::io::Result<Option<String>> {
        let mut totals = Totals::default();
        let count = Reader::open(BufReader::new(old)).and_then(|mut reader| {
            while reader.next_rows()?.is_some()
                || (self.misses_most_files() && reader.next_piece()?.is_some())
            {
                totals = reader.totals();
            }
            Ok(())
        });
        match count {
            Err(BackupError::Io(error)) => Err(error),
            _ => Ok(self.loss(totals)),
        }
    }
}

/// The result of a rotation.
#[derive(Debug, Default)]
pub struct Rotation {
    /// A line for each backup that was deleted, or kept beyond the limit.
    pub notes: Vec<String>,
    /// The warning for the operator, if a backup was kept because the new one has lost most of its content.
    pub loss: Option<String>,
}

impl Rotation {
    /// Deletes the oldest backups in the series of the new one, called `name`, so that `keep` stay.
    pub(super) fn run(
        &mut self,
        destination: &Destination,
        name: &str,
        new: &Manifest,
        keep: usize,
    ) -> anyhow::Result<()> {
        let (entries, mut older) = (destination.list()?, Vec::new());
        for entry in entries.iter().filter(|entry| is_dated(&entry.name) && entry.name != name) {
            match describe(destination, entry, &entries) {
                Ok(old) if old.is_same_series(new) => older.push((entry, old.totals)),
                Ok(_) => {}
                Err(error) => {
                    self.notes.push(format!("kept {}: {error:#}", destination.location(&entry.name)))
                }
            }
        }
        // Names after the new one come from a wrong clock. They go first, or they would count as the newest forever.
        older.sort_by_key(|(entry, _)| entry.name.as_str() < name);
        older.truncate((older.len() + 1).saturating_sub(keep));
        // One locked or unreadable backup must not keep all later ones from being deleted.
        let mut result = Ok(());
        for (entry, totals) in older {
            let retired = self.retire(destination, entry, totals, new);
            result = result.and(retired.with_context(|| destination.location(&entry.name)));
        }
        result
    }

    /// Deletes the backup `old`, unless the new one has lost most of its content.
    fn retire(
        &mut self,
        destination: &Destination,
        old: &Entry,
        totals: Totals,
        new: &Manifest,
    ) -> anyhow::Result<()> {
        let location = destination.location(&old.name);
        let loss = match old.name.ends_with(ENCRYPTED_SUFFIX) {
            true => new.loss(totals),
            false => new.loss_since(&mut destination.read(old)?)?,
        };
        if let Some(loss) = loss {
            self.notes.push(format!("kept {location}: {loss}"));
            self.loss = Some(format!(
                "{loss}, so {location} was kept. If this is intended, delete the backups from before the drop"
            ));
        } else {
            destination.delete(&old.name)?;
            self.notes.push(format!("deleted {location}"));
        }
        Ok(())
    }
}

/// Reads the manifest of an encrypted backup. For an unencrypted one it reads only the header, so the totals are unknown.
fn describe(destination: &Destination, backup: &Entry, entries: &[Entry]) -> anyhow::Result<Manifest> {
    if !backup.name.ends_with(ENCRYPTED_SUFFIX) {
        return Ok(Manifest::of_reader(&Reader::open(destination.read(backup)?)?));
    }
    let name = format!("{}{MANIFEST_SUFFIX}", backup.name);
    let manifest =
        entries.iter().find(|entry| entry.name == name).with_context(|| format!("{name} is missing"))?;
    serde_json::from_reader(BufReader::new(destination.read(manifest)?.take(MAX_MANIFEST_BYTES)))
        .context(name)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use althing_proto::time::Timestamp;

    use super::super::destination::dated_name;
    use super::super::file::Writer;
    use super::super::partial::PartialFile;
    use super::*;

    fn day(day: u64) -> String {
        dated_name(Timestamp::from_millis(day * 86_400_000))
    }

    #[test]
    fn a_folder_keeps_the_last_backups_and_everything_else() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        assert_eq!(day(1), "althing-19700102T000000Z.backup");
        let write = |name: &str, domain: &str, has_files: bool| {
            let head = Head { domains: vec![domain.to_owned()], ..Head::default() };
            let begin = if has_files { Writer::<File>::begin_with_files } else { Writer::<File>::begin };
            let (_, totals) = begin(File::create(path(name)).unwrap(), &head).unwrap().finish().unwrap();
            Manifest::new(&head, has_files, totals, 0)
        };
        write("althing-before-upgrade.backup", "d", true);
        write(&day(1), "other", true);
        write(&day(2), "d", false);
        fs::write(path(&day(3)), "no backup").unwrap();
        let [new, ..] = [4, 5, 6, 7].map(|number| write(&day(number), "d", true));
        fs::write(path(&(day(8) + ".part")), "left by a crash").unwrap();
        let _running = PartialFile::make(&path(&day(9)), false).unwrap();
        let folder = Destination::Folder(dir.path().to_owned());
        let rotate = |number| {
            folder.prepare().unwrap();
            Rotation::default().run(&folder, &day(number), &new, 2).unwrap();
            Vec::from_iter((1..=7).filter(|number| path(&day(*number)).exists()))
        };
        // The clock was set back, so the new backup has the oldest name.
        assert_eq!(rotate(4), [1, 2, 3, 4, 7]);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 7);
        assert!(path(&(day(9) + ".part")).exists());
        write(&day(5), "d", true);
        assert_eq!(rotate(5), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn expired_uploads_are_no_loss_but_missing_ones_are() {
        let old = Totals { accounts: 10, rows: 5_000, files: 20, bytes: 1 << 30 };
        let is_loss = |totals, lost| Manifest::new(&Head::default(), true, totals, lost).loss(old).is_some();
        assert!(!is_loss(Totals { accounts: 5, rows: 2_500, files: 0, bytes: 1 }, 0));
        assert!(is_loss(Totals { files: 1, ..old }, 20));
        assert!(is_loss(Totals { accounts: 4, ..old }, 0));
        assert!(is_loss(Totals { rows: 100, ..old }, 0));
    }
}
