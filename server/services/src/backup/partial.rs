//! Where a backup is written: a file that appears when it is complete, or a folder that keeps the last backups.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, BufReader, ErrorKind, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};

use althing_base::runtime::clock;
use althing_cluster::durable::create_private;
use althing_proto::time::Timestamp;
use althing_services::backup::file::{BackupError, Reader};

/// The form of the names in a folder: each `0` stands for a digit of the time in UTC.
const DATED_NAME: &str = "althing-00000000T000000Z.backup";

/// PURE: the name of a backup that begins at `now`.
pub(super) fn dated_name(now: Timestamp) -> String {
    let time = now.to_xep0082().replace(['-', ':'], "");
    format!("althing-{}Z.backup", time.split('.').next().unwrap_or_default())
}

/// PURE: whether [`dated_name`] makes such a name.
pub(super) fn is_dated(name: &str) -> bool {
    let fits = |(found, form): (u8, u8)| if form == b'0' { found.is_ascii_digit() } else { found == form };
    name.len() == DATED_NAME.len() && name.bytes().zip(DATED_NAME.bytes()).all(fits)
}

/// The path for a new backup in `folder`, which is created if it does not exist.
pub(super) fn dated_path(folder: &Path) -> anyhow::Result<PathBuf> {
    create_private(folder)
        .with_context(|| format!("--keep needs a folder, and {} cannot be one", folder.display()))?;
    loop {
        let path = folder.join(dated_name(clock::now()));
        if !path.exists() {
            return Ok(path);
        }
        // The previous backup began in the same second.
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Opens a backup. If `path` is a folder or does not exist, the error lists the dated backups there.
pub(in crate::cli) fn open_backup(path: &Path) -> anyhow::Result<File> {
    let (folder, error) = match File::open(path) {
        Ok(_) if path.is_dir() => (path, io::Error::from(ErrorKind::IsADirectory)),
        Ok(file) => return Ok(file),
        Err(error) if error.kind() == ErrorKind::NotFound => (path.parent().unwrap_or(path), error),
        Err(error) => return Err(error.into()),
    };
    // The list is only a hint, so the first error is the one to report.
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let dated = entries.filter(|entry| entry.file_name().to_str().is_some_and(is_dated));
    let mut backups: Vec<String> = dated.map(|entry| entry.path().display().to_string()).collect();
    ensure!(!backups.is_empty(), error);
    backups.sort();
    bail!("there is no such file. Name one of these backups; the newest is the last:\n{}", backups.join("\n"))
}

/// The domains of a backup, and whether it has uploaded files. A backup takes the place only of those of its kind.
#[derive(PartialEq, Eq)]
pub(super) struct Kind {
    domains: Vec<String>,
    has_files: bool,
}

impl Kind {
    /// `None` if the file is no backup that this release can read.
    fn of(path: &Path) -> Option<Kind> {
        Kind::read(BufReader::new(File::open(path).ok()?)).ok()
    }

    /// Reads the head of a backup.
    pub(super) fn read(backup: impl Read) -> Result<Kind, BackupError> {
        let reader = Reader::open(backup)?;
        let mut domains = reader.head().domains.clone();
        domains.sort_unstable();
        Ok(Kind { domains, has_files: reader.has_files() })
    }
}

/// Deletes the oldest backups in `folder`, so that `keep` of the kind of `new` stay, and the remains of interrupted ones. `new`
/// stays whatever the clock says. Returns the backups that were deleted.
pub(super) fn delete_old(folder: &Path, new: &Path, keep: usize) -> io::Result<Vec<PathBuf>> {
    let Some(kind) = Kind::of(new) else { return Err(io::Error::other("the new backup cannot be read")) };
    let mut old = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
        if !entry.file_type()?.is_file() || path == new {
            continue;
        }
        if is_dated(&name) && Kind::of(&path).as_ref() == Some(&kind) {
            old.push(path);
        } else if name.strip_suffix(".part").is_some_and(is_dated)
            && File::open(&path).is_ok_and(|part| part.try_lock().is_ok())
        {
            fs::remove_file(&path)?;
        }
    }
    old.sort_unstable();
    old.truncate((old.len() + 1).saturating_sub(keep));
    old.iter().try_for_each(fs::remove_file)?;
    Ok(old)
}

/// A file that gets its final name when it is complete. Until then it has another name, and it is removed if this value is
/// dropped.
pub(in crate::cli) struct PartialFile {
    path: PathBuf,
    part: PathBuf,
    /// Locked, so that another backup does not remove it as the remains of a crash.
    pub(in crate::cli) file: File,
    /// Whether it takes the place of a file that exists.
    pub(super) replaces: bool,
    kept: bool,
}

impl PartialFile {
    pub(in crate::cli) fn make(path: &Path, may_replace: bool) -> anyhow::Result<Self> {
        let name = path.display();
        let replaces = match path.symlink_metadata() {
            Err(_) => false,
            Ok(_) if path.is_dir() => bail!("{name} is a folder. Use --keep N, or name a file in it."),
            Ok(found) if !found.is_file() => {
                bail!("{name} exists and is not a regular file. Use another name.")
            }
            Ok(_) if !may_replace => bail!("{name} exists. Use --replace, or another name."),
            Ok(_) => true,
        };
        let mut part = path.as_os_str().to_owned();
        part.push(".part");
        let part = PathBuf::from(part);
        let cannot = || format!("{} cannot be written", part.display());
        match File::open(&part) {
            Ok(left) => {
                let is_locked = matches!(left.try_lock(), Err(TryLockError::WouldBlock));
                ensure!(!is_locked, "{} is being written by another backup", part.display());
                fs::remove_file(&part).with_context(cannot)?;
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(cannot),
        }
        // The file contains the keys by which passwords are checked.
        let file =
            OpenOptions::new().write(true).create_new(true).mode(0o600).open(&part).with_context(cannot)?;
        // Some file systems have no locks. The backup continues without one.
        let _ = file.try_lock();
        Ok(PartialFile { path: path.to_owned(), part, file, replaces, kept: false })
    }

    pub(in crate::cli) fn finish(mut self) -> anyhow::Result<()> {
        let rename = || {
            self.file.sync_all()?;
            match fs::hard_link(&self.part, &self.path) {
                Ok(()) => fs::remove_file(&self.part)?,
                // Some file systems have no hard links.
                Err(_) if self.replaces || !self.path.exists() => fs::rename(&self.part, &self.path)?,
                // A file that was created in the meantime is not replaced.
                Err(error) => return Err(error),
            }
            let folder = self.path.parent().filter(|folder| !folder.as_os_str().is_empty());
            File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
        };
        rename().with_context(|| format!("{} cannot be written", self.path.display()))?;
        self.kept = true;
        Ok(())
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if !self.kept {
            // If this fails, the incomplete file stays.
            let _ = fs::remove_file(&self.part);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::PermissionsExt;

    use althing_services::backup::file::{Head, Writer};

    use super::*;

    #[test]
    fn a_file_is_replaced_only_by_a_complete_one() {
        let dir = tempfile::tempdir().unwrap();
        let (path, link) = (dir.path().join("b"), dir.path().join("link"));
        fs::write(&path, "old").unwrap();
        drop(PartialFile::make(&path, true).unwrap());
        let mut new = PartialFile::make(&path, true).unwrap();
        new.file.write_all(b"new").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"old");
        new.finish().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        assert!(PartialFile::make(&link, true).err().unwrap().to_string().contains("not a regular file"));
        assert!(PartialFile::make(dir.path(), true).err().unwrap().to_string().contains("--keep"));
    }

    #[test]
    fn a_wrong_name_lists_the_backups_of_the_folder() {
        let folder = tempfile::tempdir().unwrap();
        let backup = dated_path(folder.path()).unwrap();
        fs::write(&backup, "").unwrap();
        for wrong in [folder.path(), &folder.path().join("latest")] {
            let error = open_backup(wrong).unwrap_err().to_string();
            assert!(error.ends_with(backup.to_str().unwrap()), "{error}");
        }
        assert!(open_backup(&backup).is_ok());
    }

    #[test]
    fn a_folder_keeps_the_last_backups_and_everything_else() {
        let dir = tempfile::tempdir().unwrap();
        let day = |day: u64| dir.path().join(dated_name(Timestamp::from_millis(day * 86_400_000)));
        assert!(day(1).ends_with("althing-19700102T000000Z.backup"));
        let write = |path: &Path, domain: &str, has_files: bool| {
            let (made, release, node) = (String::new(), String::new(), String::new());
            let head = Head { made, release, node, domains: vec![domain.to_owned()], format: 1, index: None };
            let begin = if has_files { Writer::<File>::begin_with_files } else { Writer::<File>::begin };
            begin(File::create(path).unwrap(), &head).unwrap().finish().unwrap();
        };
        write(&dir.path().join("althing-before-upgrade.backup"), "d", true);
        write(&day(1), "other", true);
        write(&day(2), "d", false);
        fs::write(day(3), "no backup").unwrap();
        (4..=7).for_each(|number| write(&day(number), "d", true));
        fs::write(day(8).with_extension("backup.part"), "left by a crash").unwrap();
        let _running = PartialFile::make(&day(9), false).unwrap();
        // The clock was set back, so the new backup has the oldest name.
        assert_eq!(delete_old(dir.path(), &day(4), 2).unwrap(), [day(5), day(6)]);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 7);
        assert!(day(9).with_extension("backup.part").exists());
    }

    #[test]
    fn a_file_is_whole_or_not_there_and_its_owners() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("b");
        let names =
            || fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect::<Vec<_>>();
        drop(PartialFile::make(&path, false).unwrap());
        assert!(names().is_empty());
        PartialFile::make(&path, false).unwrap().finish().unwrap();
        assert_eq!(names(), ["b"]);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(PartialFile::make(&path, false).is_err());
    }

    #[test]
    fn a_backup_that_is_being_written_is_left_alone_and_what_a_crash_has_left_goes() {
        let dir = tempfile::tempdir().unwrap();
        let (path, part) = (dir.path().join("b"), dir.path().join("b.part"));
        fs::write(&part, "left by a crash").unwrap();
        let mut first = PartialFile::make(&path, false).unwrap();
        first.file.write_all(b"first").unwrap();
        let second = format!("{:#}", PartialFile::make(&path, false).err().unwrap());
        assert!(second.contains("is being written by another backup"), "{second}");
        first.finish().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"first");
        assert!(!part.exists());
    }
}
