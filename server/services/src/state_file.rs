//! JSON files for a node's own state that is harmless to lose. They are replaced atomically, but not synced.

use std::io::{self, ErrorKind};
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::fs;

/// Reads a file. A missing one has the default value.
///
/// # Errors
/// The file is unreadable or damaged.
pub async fn load<T: DeserializeOwned + Default>(path: &Path) -> io::Result<T> {
    match fs::read(path).await {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
        bytes => Ok(serde_json::from_slice(&bytes?)?),
    }
}

/// Replaces a file.
///
/// # Errors
/// It cannot be written, and keeps its previous content.
pub async fn save<T: Serialize>(path: &Path, value: &T) -> io::Result<()> {
    let temporary = path.with_extension("new");
    let bytes = serde_json::to_vec(value)?;
    fs::write(&temporary, bytes).await?;
    fs::rename(temporary, path).await
}
