//! The options of an embedded store.

/// The options of an embedded store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EmbeddedOptions {
    /// Size of the engine's cache in bytes. Rows in the cache are read without access to the disk.
    pub cache_bytes: u64,
    /// Number of reader threads; at least one.
    pub readers: usize,
    /// Maximum number of waiting writes, and of waiting reads per reader thread. Beyond it requests fail with
    /// [`StorageError::Busy`](crate::StorageError::Busy).
    pub queue: usize,
    /// Bytes of the disk that should stay free.
    pub reserve_bytes: u64,
}

impl Default for EmbeddedOptions {
    fn default() -> Self {
        EmbeddedOptions { cache_bytes: 128 << 20, readers: 2, queue: 16_384, reserve_bytes: 0 }
    }
}
