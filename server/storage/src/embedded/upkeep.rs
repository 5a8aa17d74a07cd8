//! The threads that look after a fjall database: they notice a failed compaction, free disk space and memory, and sync its files.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use althing_cluster::disk::Disk as _;
use althing_cluster::disk::SpaceLevel;

use super::fault::Fault;
use super::lsm::{HeldTables, Lsm};
use super::rows::Rows;
use crate::space::DiskSpace;

/// Time between two rounds.
const INTERVAL: Duration = Duration::from_secs(1);

/// After all tables were rewritten, the next time waits this many times as long as it took.
const RECLAIM_PAUSE_FACTOR: u32 = 10;

/// The tables are rewritten only if the free space has not shrunk for this long. While something else fills the disk, the
/// copy could run out of space, which would end the node.
const STEADY_TIME: Duration = Duration::from_secs(5);

/// Fewer bytes than this are no change of the free space, and are too few to write anything.
const NEGLIGIBLE_BYTES: u64 = 1 << 20;

/// Runs until the sender of `stop` is dropped, or the database fails.
pub(super) fn run(rows: &Rows, space: &DiskSpace, stop: &Receiver<()>) {
    let Some(lsm) = rows.lsm() else { return };
    let mut held = HeldTables::default();
    let mut reclaim = ReclaimTimer { not_before: Instant::now(), free: u64::MAX };
    held.update(lsm);
    while stop.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
        held.update(lsm);
        if let Err(fault) = round(lsm, space, &mut reclaim) {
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

fn round(lsm: &Lsm, space: &DiskSpace, reclaim: &mut ReclaimTimer) -> Result<(), Fault> {
    lsm.check()?;
    if lsm.has_replaced_tables() && space.spare(SpaceLevel::Nothing) >= NEGLIGIBLE_BYTES {
        lsm.delete_replaced_tables()?;
    }
    space.set_compaction_bytes(lsm.compaction_bytes());
    let (began, free) = (Instant::now(), space.free_for_compaction());
    if reclaim.is_due(began, free, space.admit(SpaceLevel::Enough).is_err()) && lsm.reclaim(free)? {
        tracing::info!("the store was compacted to free the space of deleted data");
        reclaim.not_before = Instant::now() + began.elapsed() * RECLAIM_PAUSE_FACTOR;
    }
    Ok(())
}

/// PURE: when the tables may be rewritten.
struct ReclaimTimer {
    not_before: Instant,
    /// The free bytes in the previous round.
    free: u64,
}

impl ReclaimTimer {
    /// Records the state of the disk. Returns whether it has been nearly full, and steady, for long enough.
    fn is_due(&mut self, now: Instant, free: u64, is_low: bool) -> bool {
        let lost = std::mem::replace(&mut self.free, free).saturating_sub(free);
        if !is_low || lost >= NEGLIGIBLE_BYTES {
            self.not_before = self.not_before.max(now + STEADY_TIME);
        }
        now >= self.not_before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_rewritten_only_on_a_nearly_full_disk_that_has_stopped_filling() {
        let start = Instant::now();
        let mut timer = ReclaimTimer { not_before: start, free: u64::MAX };
        let mut due = |second, mib: u64, is_low| timer.is_due(start + INTERVAL * second, mib << 20, is_low);
        assert!((0..10).all(|second| !due(second, 900, false)));
        assert!((10..20).all(|second| !due(second, 200 - u64::from(second) * 5, true)));
        assert_eq!((20..30).find(|second| due(*second, 105, true)), Some(24));
    }
}
