//! Reaches a Unix socket in a deep folder. A socket address holds only 107 bytes on Linux, and 103 on macOS.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

/// A path that fits into a socket address. It is valid until it is dropped.
pub(super) struct ShortPath {
    path: PathBuf,
    /// A private directory with a link to the socket's folder, if the socket's own path is too long.
    _link_dir: Option<TempDir>,
}

impl ShortPath {
    /// A path to `socket`, which need not exist.
    pub(super) fn to(socket: &Path) -> io::Result<Self> {
        if SocketAddr::from_pathname(socket).is_ok() {
            return Ok(ShortPath { path: socket.to_owned(), _link_dir: None });
        }
        // `TMPDIR` can be a deep folder too.
        Self::linked(socket, &std::env::temp_dir()).or_else(|_| Self::linked(socket, Path::new("/tmp")))
    }

    fn linked(socket: &Path, temp_dir: &Path) -> io::Result<Self> {
        let socket = std::path::absolute(socket)?;
        let (folder, name) = socket.parent().zip(socket.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        let link_dir =
            tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir_in(temp_dir)?;
        let link = link_dir.path().join("link");
        symlink(folder, &link)?;
        let path = link.join(name);
        SocketAddr::from_pathname(&path)?;
        Ok(ShortPath { path, _link_dir: Some(link_dir) })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}
