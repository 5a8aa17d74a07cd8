//! Reads the files that operators write. A tidy rule keeps other code from reading them directly.

use std::io;
use std::path::Path;

use althing_proto::text;

/// Reads a text file, without its byte-order mark.
///
/// # Errors
/// What the system reports; [`io::ErrorKind::InvalidData`] for a file in another encoding.
pub fn read_text(path: &Path) -> io::Result<String> {
    decode_text(std::fs::read(path)?)
}

/// PURE: text without its byte-order mark.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`]: it is in another encoding; names the line, where it is known.
pub fn decode_text(bytes: Vec<u8>) -> io::Result<String> {
    text::decode_text(bytes)
}

/// Reads a file with certificates or keys.
///
/// # Errors
/// As [`read_text`].
pub fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    text::decode_pem(std::fs::read(path)?)
}
