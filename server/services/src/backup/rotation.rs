//! Decides which older backups a new one replaces. The schedule makes one backup per interval and counts only its own, so
//! `keep` is an age that manual backups cannot shorten. Backups are counted and not aged, so a series of failures cannot delete
//! them all. A clock that has jumped makes an extra backup, which therefore does not count.

use std::collections::BTreeSet;
use std::io::{BufReader, Read};

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

use althing_proto::time::Timestamp;

use super::destination::{Destination, ENCRYPTED_SUFFIX, Entry, MANIFEST_SUFFIX, dated_name, is_dated};
use super::file::{BackupError, Head, Reader, Totals, Trigger};

/// In a smaller store, ordinary expiry can halve the number of rows.
const MIN_COMPARED_ROWS: u64 = 1_000;
const MAX_MANIFEST_BYTES: u64 = 4 << 20;

/// The facts that the rotation needs. The server cannot decrypt older backups, so it stores this beside an encrypted one.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Manifest {
    domains: BTreeSet<String>,
    has_files: bool,
    pub(super) totals: Totals,
    /// Uploaded files that the rows describe, but no node had.
    lost_files: u64,
    #[serde(default)]
    trigger: Option<Trigger>,
}

impl Manifest {
    pub(super) fn new(head: &Head, has_files: bool, totals: Totals, lost_files: u64) -> Self {
        let domains = head.domains.iter().cloned().collect();
        Manifest { domains, has_files, totals, lost_files, trigger: head.trigger }
    }

    fn of_reader(reader: &Reader<impl Read>) -> Self {
        Manifest::new(reader.head(), reader.has_files(), reader.totals(), 0)
    }

    fn is_same_series(&self, other: &Manifest) -> bool {
        self.domains == other.domains && self.has_files == other.has_files
    }

    /// Whether `old` counts towards the limit of this backup. One from an earlier release may have been scheduled.
    fn is_counted_with(&self, old: &Manifest) -> bool {
        old.trigger == self.trigger || (old.trigger.is_none() && self.trigger != Some(Trigger::Request))
    }

    /// Files also disappear by expiry, which leaves no rows behind.
    fn misses_most_files(&self) -> bool {
        self.lost_files > self.totals.files
    }

    /// PURE: describes the loss, if this backup has less than half of the content of an older one.
    pub(super) fn loss(&self, old: Totals) -> Option<String> {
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
    /// The locations of the deleted backups.
    pub deleted: Vec<String>,
    /// The warning for the operator, if a backup beyond the limit was kept because its header cannot be read.
    pub unreadable: Option<String>,
}

/// How many backups stay.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limit {
    pub(super) keep: usize,
    /// While the clock is in doubt: backups with a later date neither count nor are deleted.
    pub(super) trusted_until: Option<Timestamp>,
}

impl Limit {
    /// The limit while the clock is not in doubt.
    pub(super) fn of(keep: usize) -> Self {
        Limit { keep, trusted_until: None }
    }

    fn counts(self, name: &str) -> bool {
        self.trusted_until.is_none_or(|time| name < dated_name(time).as_str())
    }
}

/// An older backup in the series of the new one.
struct Older<'a> {
    entry: &'a Entry,
    manifest: Manifest,
}

/// PURE: the backups that the new one, called `name`, replaces. `older` is sorted by name.
fn surplus<'a>(mut older: Vec<Older<'a>>, name: &str, new: &Manifest, limit: Limit) -> Vec<Older<'a>> {
    older.retain(|old| limit.counts(&old.entry.name));
    let places = limit.keep.saturating_sub(usize::from(limit.counts(name)));

    // Names after the new one come from a wrong clock. They go first, or they would count as the newest forever.
    older.sort_by_key(|old| old.entry.name.as_str() < name);
    let (mut counted, others): (Vec<_>, Vec<_>) =
        older.into_iter().partition(|old| new.is_counted_with(&old.manifest));
    let Some(excess) = counted.len().checked_sub(places) else { return Vec::new() };
    let kept = counted.split_off(excess);
    if new.trigger == Some(Trigger::Schedule) {
        // Manual backups expire with the scheduled ones of their age.
        let oldest = kept.iter().map(|old| old.entry.name.as_str()).fold(name, Ord::min);
        counted.extend(others.into_iter().filter(|old| old.entry.name.as_str() < oldest));
    }
    counted
}

impl Rotation {
    /// The reason why a backup was kept beyond the limit.
    pub fn warning(&self) -> Option<&str> {
        self.loss.as_deref().or(self.unreadable.as_deref())
    }

    /// Deletes the oldest backups in the series of the new one, called `name`, so that `limit.keep` with its trigger stay.
    pub(super) fn run(
        &mut self,
        destination: &Destination,
        name: &str,
        new: &Manifest,
        limit: Limit,
    ) -> anyhow::Result<()> {
        let entries = destination.list()?;
        let mut older = Vec::new();
        let mut newer = 1;
        for entry in entries.iter().rev().filter(|entry| is_dated(&entry.name) && entry.name != name) {
            match describe(destination, entry, &entries) {
                Ok(manifest) if manifest.is_same_series(new) => older.push(Older { entry, manifest }),
                Ok(_) => continue,
                Err(error) => {
                    let location = destination.location(&entry.name);
                    self.notes.push(format!("kept {location}: {error:#}"));
                    if newer >= limit.keep {
                        self.unreadable = Some(format!(
                            "{location} cannot be rotated, because it cannot be read. Delete it, or make it \
                             readable, for example by moving it out of an archive storage class ({error:#})"
                        ));
                    }
                }
            }
            newer += 1;
        }
        older.reverse();

        // One locked or unreadable backup must not keep all later ones from being deleted.
        let mut result = Ok(());
        for Older { entry, manifest } in surplus(older, name, new, limit) {
            let retired = self.retire(destination, entry, manifest.totals, new);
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
            self.deleted.push(location);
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
            let writer =
                Writer::begin(File::create(path(name)).unwrap(), &head.clone().into(), has_files).unwrap();
            let (_, totals) = writer.finish().unwrap();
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
            Rotation::default().run(&folder, &day(number), &new, Limit::of(2)).unwrap();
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
    fn manual_backups_never_replace_scheduled_ones_but_expire_with_them() {
        let manifest = |letter: char| {
            let trigger = match letter {
                's' => Some(Trigger::Schedule),
                'r' => Some(Trigger::Request),
                'c' => Some(Trigger::Command),
                _ => None,
            };
            Manifest::new(&Head { trigger, ..Head::default() }, true, Totals::default(), 0)
        };
        // A letter for each day's backup, with `-` for an earlier release. The last one is new, and two are kept.
        for (backups, deleted) in [
            ("ssrrr", vec![2]),
            ("--rr", vec![]),
            ("ssccc", vec![2]),
            ("--c", vec![0]),
            ("-ss", vec![0]),
            ("rrccs", vec![]),
            ("srcsrcs", vec![0, 1, 2]),
        ] {
            let entries =
                Vec::from_iter((0..backups.len() as u64).map(|it| Entry { name: day(it), size: it }));
            let older = entries.iter().zip(backups.chars());
            let mut older =
                Vec::from_iter(older.map(|(entry, letter)| Older { entry, manifest: manifest(letter) }));
            let new = older.pop().unwrap();
            let found = surplus(older, &new.entry.name, &new.manifest, Limit::of(2));
            assert_eq!(Vec::from_iter(found.iter().map(|old| old.entry.size)), deleted, "{backups}");
        }
    }

    #[test]
    fn a_backup_after_a_jump_replaces_none_until_the_expiry_time_has_reached_it() {
        let head = Head { trigger: Some(Trigger::Schedule), ..Head::default() };
        let manifest = Manifest::new(&head, true, Totals::default(), 0);
        let entries = [1, 2, 10, 11].map(|number| Entry { name: day(number), size: number });
        for (trusted_day, deleted) in [(3, vec![]), (11, vec![1])] {
            let older =
                Vec::from_iter(entries.iter().map(|entry| Older { entry, manifest: manifest.clone() }));
            let limit =
                Limit { keep: 2, trusted_until: Some(Timestamp::from_millis(trusted_day * 86_400_000)) };

            let found = surplus(older, &day(12), &manifest, limit);
            assert_eq!(Vec::from_iter(found.iter().map(|old| old.entry.size)), deleted);
        }
    }

    #[test]
    fn an_unreadable_backup_is_a_warning_once_it_is_beyond_the_limit() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(day(1)), "no backup").unwrap();
        let new = Manifest::new(&Head::default(), true, Totals::default(), 0);
        for (keep, is_warning) in [(2, false), (1, true)] {
            let mut rotation = Rotation::default();
            rotation
                .run(&Destination::Folder(dir.path().to_owned()), &day(2), &new, Limit::of(keep))
                .unwrap();
            assert_eq!(rotation.warning().is_some(), is_warning);
        }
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
