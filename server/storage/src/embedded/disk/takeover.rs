//! Converts a sled store of an earlier release to fjall. After a crash at any point, the next start continues.
//!
//! | folders after a crash           | the next start         |
//! |---------------------------------|------------------------|
//! | `store`, `store-fjall.new`      | copies all rows again  |
//! | `store`, `store-fjall`          | renames the sled store |
//! | `store-sled.old`, `store-fjall` | has nothing to do      |
//!
//! The copy has its temporary name until it is complete and on disk. The sled store is renamed before the first change, so that no
//! release opens it by mistake.
//!
//! Rows are copied as they are. That includes the marks of an interrupted deletion, restore or snapshot installation, which
//! `recovery.rs` then finds in the copy.

use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, Instant};

use althing_cluster::durable;

use super::sled_store::{Row, SledStore};
use super::{guarded, io, open_database, write_format};
use crate::StorageError;
use crate::embedded::batch::Batch;
use crate::embedded::fault::Fault;
use crate::embedded::keys::{COPY, DIRECTORY, OLD, SLED_DIRECTORY};
use crate::format::{Ladder, Step};

/// A batch of the copy is written when it has this many bytes.
const BATCH_BYTES: usize = 1 << 20;

/// Time between two log messages about the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Converts the sled store below `dir`, if there is one. `was_used` says whether the lock file records the use of a store.
pub(super) fn convert(
    dir: &Path,
    was_used: bool,
    cache_bytes: u64,
    ladder: Ladder,
) -> Result<(), StorageError> {
    let old = dir.join(SLED_DIRECTORY);
    if !old.exists() {
        return Ok(());
    }

    if !dir.join(DIRECTORY).exists() {
        let store = SledStore::open(&old, was_used, cache_bytes, ladder)?;
        if let Err(error) = copy(dir, store.rows(), store.step, cache_bytes) {
            // The copy may have filled the disk. If it cannot be removed, the next start tries again.
            let _left = durable::remove_folder(&dir.join(COPY));
            return Err(error);
        }
        rename(dir, COPY, DIRECTORY)?;
    }

    rename(dir, SLED_DIRECTORY, OLD)?;
    tracing::info!(
        directory = %dir.join(OLD).display(),
        "the store now uses fjall; the old store is kept as a backup until you remove it"
    );
    Ok(())
}

/// Writes `rows` to a new database in the folder [`COPY`]. It is on disk and closed when this returns.
fn copy(
    dir: &Path,
    rows: impl Iterator<Item = Result<Row, Fault>>,
    step: Step,
    cache_bytes: u64,
) -> Result<(), StorageError> {
    let path = dir.join(COPY);
    durable::remove_folder(&path).map_err(|error| io(&path, "remove", &error))?;
    let lsm = open_database(&path, cache_bytes)?;

    guarded(&dir.join(SLED_DIRECTORY), "copy", || {
        let mut batch = Batch::new();
        let mut batch_bytes = 0;
        let mut count = 0_u64;
        let mut reported = Instant::now();
        for row in rows {
            let (key, value) = row?;
            count += 1;
            batch_bytes += key.len() + value.len();
            batch.insert(key.into(), Some(value.into()));
            if batch_bytes >= BATCH_BYTES {
                lsm.apply(&std::mem::take(&mut batch), || ())?;
                batch_bytes = 0;
            }

            if reported.elapsed() >= PROGRESS_INTERVAL {
                tracing::info!(rows = count, "migrating the store from sled");
                reported = Instant::now();
            }
        }

        lsm.apply(&batch, || ())?;
        write_format(&lsm, step.embedded)?;
        tracing::info!(rows = count, "store migrated from sled");
        Ok(())
    })
}

/// Durably renames a folder of `dir`.
fn rename(dir: &Path, from: &str, to: &str) -> Result<(), StorageError> {
    let to = dir.join(to);
    fs::rename(dir.join(from), &to)
        .and_then(|()| File::open(dir)?.sync_all())
        .map_err(|error| io(&to, "create", &error))
}

#[cfg(test)]
mod tests;
