//! The thread that looks after a fjall database while no change arrives: it notices a failed compaction, and frees disk
//! space and memory.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use althing_cluster::disk::Room;

use super::fault::Fault;
use super::lsm::{HeldMemoryTables, Lsm};
use super::rows::Rows;
use crate::space::DiskSpace;

/// Time between two rounds.
const INTERVAL: Duration = Duration::from_secs(1);

/// After all tables were rewritten, the next time waits this many times as long as it took.
const RECLAIM_PAUSE_FACTOR: u32 = 10;

/// Runs until the sender of `stop` is dropped, or the database fails.
pub(super) fn run(rows: &Rows, space: &DiskSpace, stop: &Receiver<()>) {
    let Some(lsm) = rows.lsm() else { return };
    let (mut next_reclaim, mut held) = (Instant::now(), HeldMemoryTables::default());
    held.update(lsm);
    while stop.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
        held.update(lsm);
        if let Err(fault) = round(lsm, space, &mut next_reclaim) {
            let _remembered = rows.fail(fault);
            return;
        }
    }
}

fn round(lsm: &Lsm, space: &DiskSpace, next_reclaim: &mut Instant) -> Result<(), Fault> {
    lsm.check()?;
    lsm.delete_replaced_tables()?;
    space.set_compaction_bytes(lsm.compaction_bytes());
    let began = Instant::now();
    if began >= *next_reclaim
        && space.admit(Room::Enough).is_err()
        && lsm.reclaim(space.free_for_compaction())?
    {
        tracing::info!("the store was compacted to free the space of deleted data");
        *next_reclaim = Instant::now() + began.elapsed() * RECLAIM_PAUSE_FACTOR;
    }
    Ok(())
}
