//! A file that appears only when it is complete.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};

/// A file that gets its final name when it is complete. Until then it has another name, and it is removed if this value is
/// dropped.
pub struct PartialFile {
    path: PathBuf,
    part: PathBuf,
    /// Locked, so that another backup does not remove it as the remains of a crash.
    pub file: File,
    /// Whether it takes the place of a file that exists.
    pub(super) replaces: bool,
    kept: bool,
}

impl PartialFile {
    /// Creates the file, readable only by its owner.
    ///
    /// # Errors
    /// `path` exists and may not be replaced, is being written, or cannot be written.
    pub fn make(path: &Path, may_replace: bool) -> anyhow::Result<Self> {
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
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&part)
            .map_err(explain_read_only)
            .with_context(cannot)?;
        // Some file systems have no locks. The backup continues without one.
        let _ = file.try_lock();
        Ok(PartialFile { path: path.to_owned(), part, file, replaces, kept: false })
    }

    /// Flushes the file and gives it its name.
    ///
    /// # Errors
    /// An error of the file system.
    pub fn finish(mut self) -> anyhow::Result<()> {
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

/// Adds the usual cause to an error about a read-only file system.
pub(super) fn explain_read_only(error: std::io::Error) -> anyhow::Error {
    match error.kind() {
        ErrorKind::ReadOnlyFilesystem => {
            let advice = "Under systemd, add the folder to ReadWritePaths with `systemctl edit althing`";
            anyhow!(std::io::Error::new(error.kind(), format!("{error}. {advice}")))
        }
        _ => error.into(),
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

    use super::*;

    #[test]
    fn a_file_is_replaced_only_by_a_complete_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("b");
        let link = dir.path().join("link");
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
        let path = dir.path().join("b");
        let part = dir.path().join("b.part");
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
