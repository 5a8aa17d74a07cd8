//! The threads that look after a fjall database: they notice a failed compaction, free disk space and memory, and sync its files.

mod reclaiming;

use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use althing_cluster::disk::Disk as _;
use althing_cluster::disk::SpaceLevel;

use super::fault::Fault;
use super::lsm::{HeldTables, Lsm};
use super::rows::Rows;
use crate::space::DiskSpace;

/// Time between two rounds.
const INTERVAL: Duration = Duration::from_secs(1);

/// Fewer bytes than this are no change of the free space, and are too few to write anything.
const NEGLIGIBLE_BYTES: u64 = 1 << 20;

/// Runs until the sender of `stop` is dropped, or the database fails.
pub(super) fn run(rows: &Rows, space: &DiskSpace, stop: &Receiver<()>) {
    let Some(lsm) = rows.lsm() else { return };
    std::thread::scope(|scope| {
        // A merge takes seconds, during which the rounds must continue.
        let (_running, stopped) = mpsc::channel();
        let reclaim = move || reclaiming::run(lsm, space, &stopped).map_err(|fault| rows.fail(fault));
        match std::thread::Builder::new().name("store-reclaim".to_owned()).spawn_scoped(scope, reclaim) {
            Ok(_) => run_rounds(rows, lsm, space, stop),
            Err(error) => {
                let _remembered = rows.fail(error.into());
            }
        }
    });
}

fn run_rounds(rows: &Rows, lsm: &Lsm, space: &DiskSpace, stop: &Receiver<()>) {
    let mut held = HeldTables::default();
    let mut has_leftovers = false;
    held.update(lsm);
    while stop.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
        held.update(lsm);

        // This can fail on a full disk, and is then repeated without further warnings.
        let failure = rows.delete_leftovers().err().map(|fault| rows.explain(fault, "clean up"));
        if !has_leftovers && let Some(error) = &failure {
            tracing::warn!(%error, "cannot delete the leftovers of a snapshot yet");
        }
        has_leftovers = failure.is_some();

        if let Err(fault) = rows.catch_up_snapshots().and_then(|()| round(lsm, space)) {
            let _remembered = rows.fail(fault);
            return;
        }
    }
}

/// Runs [`Lsm::write_back`]. After a failed sync it is unknown what the disk contains, so the store refuses all further writes.
pub(super) fn write_back(rows: &Rows, wake: &Receiver<()>) {
    if let Some(Err(fault)) = rows.lsm().map(|lsm| lsm.write_back(wake)) {
        let _remembered = rows.fail(fault);
    }
}

fn round(lsm: &Lsm, space: &DiskSpace) -> Result<(), Fault> {
    lsm.check()?;
    if lsm.has_replaced_tables() && space.spare(SpaceLevel::Nothing) >= NEGLIGIBLE_BYTES {
        lsm.delete_replaced_tables()?;
    }
    space.set_compaction_bytes(lsm.compaction_bytes());
    Ok(())
}
