//! Finds and reads the files of a site, without leaving its directory. All functions that touch a file block.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use data_encoding::BASE64URL_NOPAD;
use ring::digest::{Context, SHA256};
use rustix::fs::{Mode, OFlags, open, openat};
use rustix::io::Errno;

use super::PIECE_BYTES;
use super::path::{INDEX, is_visible_target};

/// The result of looking for a path in a site's directory.
pub(super) enum Found {
    File(SiteFile),
    /// A directory that has an index page.
    Directory,
    Nothing,
    /// A link that leads out of the directory, or to a hidden file.
    ForbiddenLink,
}

/// A regular file, as it was when it was found. It is not kept open, because the client decides how long a download takes.
pub(super) struct SiteFile {
    root: PathBuf,
    /// The path below `root`, without links.
    target: PathBuf,
    pub(super) size: u64,
    /// Changes whenever the content does. Copies on other nodes have other versions.
    pub(super) version: String,
}

/// Looks for `file` in `directory`.
pub(super) fn find(directory: &Path, file: &Path) -> io::Result<Found> {
    // The directory may be a link that a deployment replaces.
    let root = directory.canonicalize()?;
    let resolved = match root.join(file).canonicalize() {
        Err(error) if is_absence(&error) => return Ok(Found::Nothing),
        resolved => resolved?,
    };
    let target = match resolved.strip_prefix(&root) {
        Ok(target) if is_visible_target(target) => target.to_owned(),
        _ => return Ok(Found::ForbiddenLink),
    };

    let metadata = open_below(&root, &target)?.metadata()?;
    Ok(if metadata.is_file() {
        Found::File(SiteFile { root, target, size: metadata.len(), version: version_of(&metadata) })
    } else if resolved.join(INDEX).is_file() {
        Found::Directory
    } else {
        Found::Nothing
    })
}

impl SiteFile {
    /// The absolute path, without links.
    pub(super) fn path(&self) -> PathBuf {
        self.root.join(&self.target)
    }

    /// The SHA-256 hash of the content, in Base64.
    pub(super) fn digest(&self) -> io::Result<String> {
        let mut hash = Context::new(&SHA256);
        for position in (0..self.size).step_by(PIECE_BYTES as usize) {
            let length = u32::try_from(self.size - position).unwrap_or(u32::MAX).min(PIECE_BYTES);
            hash.update(&self.read(position, length)?);
        }
        Ok(BASE64URL_NOPAD.encode(hash.finish().as_ref()))
    }

    /// Reads a piece. Fails if the file has changed, so that no client gets a mixture of two versions.
    pub(super) fn read(&self, position: u64, length: u32) -> io::Result<Bytes> {
        let file = open_below(&self.root, &self.target)?;
        let mut piece = vec![0; length as usize];
        file.read_exact_at(&mut piece, position)?;

        if version_of(&file.metadata()?) != self.version {
            return Err(io::Error::other("the file has changed during the download"));
        }
        Ok(piece.into())
    }
}

fn is_absence(error: &io::Error) -> bool {
    Errno::from_io_error(error)
        .is_some_and(|errno| [Errno::NOENT, Errno::NOTDIR, Errno::NAMETOOLONG].contains(&errno))
}

/// Opens `target` name by name and follows no link, since a name may have become one after the path was checked.
fn open_below(root: &Path, target: &Path) -> io::Result<File> {
    // Without `NONBLOCK`, a named pipe would hold the thread.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut opened = open(root, flags, Mode::empty())?;
    for name in target {
        opened = openat(&opened, name, flags, Mode::empty())?;
    }
    Ok(File::from(opened))
}

/// Uses the time of the last status change. The modification time is not enough: npm gives all files of all releases the same one.
fn version_of(metadata: &Metadata) -> String {
    format!("{:x}-{:x}-{:x}", metadata.ctime(), metadata.ctime_nsec(), metadata.len())
}
