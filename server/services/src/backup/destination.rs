//! A folder or a prefix in a bucket, which holds backups with dated names. All functions block.

use std::fs::{self, File};
use std::io::{ErrorKind, Read, Seek, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};

use althing_base::config::bucket_address;
use althing_base::runtime::clock;
use althing_cluster::durable::create_private;
use althing_proto::time::Timestamp;

use super::bucket::Bucket;
use super::partial::PartialFile;
use super::s3_client::{PartSize, is_denied};
use super::s3_role::Variables;

/// The form of the names: each `0` stands for a digit of the time in UTC.
const DATED_NAME: &str = "althing-00000000T000000Z.backup";
/// Follows the name of an encrypted backup.
pub(super) const ENCRYPTED_SUFFIX: &str = ".age";
/// Follows that, for the file that describes the backup to the rotation.
pub(super) const MANIFEST_SUFFIX: &str = ".json";
/// A backup that is dated further ahead was made with a wrong clock.
pub(super) const MAX_CLOCK_SKEW: Duration = Duration::from_hours(1);

/// PURE: the name of a backup that begins at `now`.
pub(super) fn dated_name(now: Timestamp) -> String {
    format!("althing-{}.backup", now.to_basic())
}

/// PURE: whether this is the name of a backup, encrypted or not.
pub(super) fn is_dated(name: &str) -> bool {
    let name = name.trim_suffix(ENCRYPTED_SUFFIX);
    let fits = |(found, form): (u8, u8)| if form == b'0' { found.is_ascii_digit() } else { found == form };
    name.len() == DATED_NAME.len() && name.bytes().zip(DATED_NAME.bytes()).all(fits)
}

/// PURE: the sentence to append to an error about something that is missing at `location`; empty for a folder. It cannot be more
/// definite, because the credentials for backups need no permission to list versions.
pub fn versions_hint(location: &Path) -> &'static str {
    if bucket_address(location).is_none() {
        return "";
    }
    ". If the bucket has versioning or Object Lock, deleted objects may still exist behind delete markers: see \"Rescue deleted \
     versions\" in docs/operators/backup.md"
}

/// Whether the environment has a key or a role for buckets.
pub fn has_credentials_in_environment() -> bool {
    Variables::ENVIRONMENT.has_credentials()
}

/// An open backup.
pub trait Input: Read + Seek + Send {}

impl<T: Read + Seek + Send> Input for T {}

/// A file or an object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    pub(super) name: String,
    pub(super) size: u64,
}

/// The place of a series of backups.
pub enum Destination {
    /// A local folder.
    Folder(PathBuf),
    /// A prefix in a bucket.
    Bucket(Bucket),
}

impl Destination {
    /// A bucket uses the variables in `credentials_file`, or else the environment. No request is sent yet.
    ///
    /// # Errors
    /// The bucket's address or variables are invalid.
    pub fn new(path: &Path, credentials_file: Option<&Path>) -> anyhow::Result<Self> {
        Ok(match bucket_address(path) {
            Some(address) => Destination::Bucket(Bucket::new(address, &Variables::read(credentials_file)?)?),
            None => Destination::Folder(path.to_owned()),
        })
    }

    /// The path or URL of an entry.
    pub(super) fn location(&self, name: &str) -> String {
        match self {
            Destination::Folder(folder) => folder.join(name).display().to_string(),
            Destination::Bucket(bucket) => bucket.url(name),
        }
    }

    /// The backups and the files that belong to them, sorted by name.
    pub(super) fn list(&self) -> anyhow::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        match self {
            Destination::Bucket(bucket) => entries
                .extend(bucket.list()?.into_iter().map(|found| Entry { name: found.key, size: found.size })),
            Destination::Folder(folder) if folder.is_dir() => {
                for entry in fs::read_dir(folder)? {
                    let entry = entry?;
                    let name = entry.file_name().to_string_lossy().into_owned();
                    match entry.metadata() {
                        Ok(found) if found.is_file() => entries.push(Entry { name, size: found.len() }),
                        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error.into()),
                        _ => {}
                    }
                }
            }
            Destination::Folder(_) => {}
        }
        entries.retain(|entry| entry.name.get(..DATED_NAME.len()).is_some_and(is_dated));
        entries.sort_unstable();
        Ok(entries)
    }

    pub(super) fn backups(&self) -> anyhow::Result<Vec<Entry>> {
        Ok(self.list()?.into_iter().filter(|entry| is_dated(&entry.name)).collect())
    }

    /// Returns an unused dated name. Creates the folder, and frees the space of backups that a crash has interrupted.
    pub(super) fn prepare(&self) -> anyhow::Result<String> {
        let entries = self.list()?;
        if let Destination::Folder(folder) = self {
            create_private(folder)
                .with_context(|| format!("the folder {} cannot be created", folder.display()))?;
            for entry in entries.iter().filter(|entry| entry.name.strip_suffix(".part").is_some_and(is_dated))
            {
                if File::open(folder.join(&entry.name)).is_ok_and(|part| part.try_lock().is_ok()) {
                    self.delete(&entry.name)?;
                }
            }
        }
        loop {
            let name = dated_name(clock::now());
            if !entries.iter().any(|entry| entry.name.starts_with(&name)) {
                return Ok(name);
            }
            // The previous backup began in the same second.
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    pub(super) fn read(&self, entry: &Entry) -> anyhow::Result<Box<dyn Input>> {
        match self {
            Destination::Folder(folder) => Ok(Box::new(File::open(folder.join(&entry.name))?)),
            Destination::Bucket(bucket) => Ok(Box::new(bucket.download(&entry.name, entry.size))),
        }
    }

    /// Writes a small file.
    pub(super) fn put(&self, name: &str, bytes: &[u8]) -> anyhow::Result<()> {
        match self {
            Destination::Folder(folder) => {
                let mut partial = PartialFile::make(&folder.join(name), false)?;
                partial.file.write_all(bytes)?;
                partial.finish()
            }
            Destination::Bucket(bucket) => bucket
                .upload(name, PartSize::for_object(bytes.len() as u64), |out| Ok(out.write_all(bytes)?))
                .map(drop),
        }
    }

    /// Deletes a backup, and then its manifest.
    pub(super) fn delete(&self, name: &str) -> anyhow::Result<()> {
        match self {
            Destination::Folder(folder) => fs::remove_file(folder.join(name))?,
            Destination::Bucket(bucket) => bucket.delete(name)?,
        }
        if name.ends_with(ENCRYPTED_SUFFIX) {
            self.delete(&format!("{name}{MANIFEST_SUFFIX}"))
        } else {
            Ok(())
        }
    }

    fn choices(&self, backups: &[Entry]) -> String {
        let line =
            |entry: &Entry| format!("\n{}  {} MiB", self.location(&entry.name), entry.size.div_ceil(1 << 20));
        format!(
            "Name one of these backups; the newest is the last:{}",
            String::from_iter(backups.iter().map(line))
        )
    }
}

/// Opens a file or an object. `credentials_file` has the variables for a bucket.
///
/// # Errors
/// It cannot be read. If it does not exist, the error lists the backups that may be meant.
pub fn open_backup(path: &Path, credentials_file: Option<&Path>) -> anyhow::Result<Box<dyn Input>> {
    let destination = Destination::new(path, credentials_file)?;
    let (problem, parent) = match &destination {
        Destination::Bucket(bucket) => match bucket.open_object()? {
            Some(object) => return Ok(Box::new(object)),
            None => ("there is no such object", Destination::Bucket(bucket.parent())),
        },
        Destination::Folder(_) => match File::open(path) {
            Ok(file) if !path.is_dir() => return Ok(Box::new(file)),
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error.into()),
            found => (
                if found.is_ok() { "this is a folder" } else { "there is no such file" },
                Destination::Folder(path.parent().unwrap_or(path).to_owned()),
            ),
        },
    };

    for place in [destination, parent] {
        let backups = match place.backups() {
            // The key may be limited to the other place.
            Err(error) if is_denied(&error) => continue,
            backups => backups?,
        };
        ensure!(backups.is_empty(), "{problem}. {}", place.choices(&backups));
    }
    bail!("{problem}, and there is no backup in this location{}", versions_hint(path))
}

/// The newest backup in a folder or below a prefix. Any other `path` is returned as it is.
/// `credentials_file` has the variables for a bucket.
///
/// # Errors
/// The backups cannot be listed, or the operator has to choose one.
pub fn newest_backup(path: &Path, credentials_file: Option<&Path>) -> anyhow::Result<PathBuf> {
    let destination = Destination::new(path, credentials_file)?;
    let backups = match (destination.backups(), &destination) {
        // A policy that allows exactly one prefix denies a listing below an object.
        (Err(error), Destination::Bucket(bucket)) if is_denied(&error) && bucket.open_object()?.is_some() => {
            Vec::new()
        }
        (backups, _) => backups?,
    };
    let Some(newest) = backups.last() else { return Ok(path.to_owned()) };
    let choices = destination.choices(&backups);
    let has_shrunk = backups.iter().any(|older| older.size / 2 > newest.size);
    ensure!(!has_shrunk, "the newest backup is less than half the size of an older one. {choices}");
    ensure!(
        newest.name <= dated_name(clock::now().after(MAX_CLOCK_SKEW)),
        "the newest backup is dated in the future. {choices}"
    );
    Ok(destination.location(&newest.name).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_name_lists_the_backups_of_the_folder() {
        let folder = tempfile::tempdir().unwrap();
        let backup = folder.path().join(dated_name(clock::now()));
        fs::write(&backup, "").unwrap();
        for wrong in [folder.path(), &folder.path().join("latest")] {
            let error = open_backup(wrong, None).err().unwrap().to_string();
            assert!(error.contains(backup.to_str().unwrap()), "{error}");
        }
        assert!(open_backup(&backup, None).is_ok());
    }

    #[test]
    fn the_newest_backup_is_chosen_only_if_it_is_plausible() {
        let folder = tempfile::tempdir().unwrap();
        for (year, size, is_chosen) in
            [(2001, 10, true), (2002, 9, true), (2003, 1, false), (2999, 10, false)]
        {
            let backup = folder.path().join(format!("althing-{year}0101T000000Z.backup.age"));
            fs::write(&backup, vec![0_u8; size]).unwrap();
            assert_eq!(newest_backup(&backup, None).unwrap(), backup);
            assert_eq!(newest_backup(folder.path(), None).ok(), is_chosen.then_some(backup));
        }
    }
}
