//! Reads the files that operators write. A tidy rule keeps other code from reading them directly.

use std::io;
use std::path::Path;

use althing_proto::text::{decode_pem, decode_secret, decode_text};

/// Reads a text file, without its byte-order mark.
///
/// # Errors
/// An error of the file system; [`io::ErrorKind::InvalidData`] for a file in another encoding.
pub fn read_text(path: &Path) -> io::Result<String> {
    decode_text(std::fs::read(path)?)
}

/// Reads a file with a password or another secret, without the whitespace around it.
///
/// # Errors
/// Those of [`read_text`]; [`io::ErrorKind::InvalidData`] also for an empty file.
pub fn read_secret(path: &Path) -> io::Result<String> {
    decode_secret(std::fs::read(path)?)
}

/// Reads a file with certificates or keys.
///
/// # Errors
/// An error of the file system.
pub fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    std::fs::read(path).map(decode_pem)
}
