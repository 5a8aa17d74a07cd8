//! Decides when the space of deleted rows is freed, and how much of the disk that may use.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use althing_cluster::disk::{Disk as _, SpaceLevel};

use super::{INTERVAL, NEGLIGIBLE_BYTES};
use crate::embedded::fault::Fault;
use crate::embedded::lsm::{Lsm, Reclaim, ReclaimStep};
use crate::space::DiskSpace;

/// After a pass, the next one waits this many times as long as it took, up to [`MAX_PAUSE`].
const PAUSE_FACTOR: u32 = 10;
const MAX_PAUSE: Duration = Duration::from_mins(5);

/// A nearly full disk is used only if its free space has not shrunk for this long. While something else fills it, a merge could run
/// out of space, which would end the node.
const STEADY_TIME: Duration = Duration::from_secs(5);

/// Time between two log lines of a pass.
const REPORT_INTERVAL: Duration = Duration::from_mins(1);

/// Runs until the sender of `stop` is dropped.
pub(super) fn run(lsm: &Lsm, space: &DiskSpace, stop: &Receiver<()>) -> Result<(), Fault> {
    let mut watch = DiskWatch { not_before: Instant::now(), free: u64::MAX };
    let mut pause = INTERVAL;
    while stop.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
        let is_low = watch.is_steadily_low(space);
        if let Some(reclaim) = lsm.begin_reclaim(is_low, usable_bytes(space, is_low))? {
            let busy = finish(lsm, reclaim, space, &mut watch, is_low, stop)?;
            pause = (busy * PAUSE_FACTOR).clamp(INTERVAL, MAX_PAUSE);
        } else {
            pause = INTERVAL;
        }
    }
    Ok(())
}

/// Runs the steps of a pass. Returns the time that they took.
fn finish(
    lsm: &Lsm,
    mut reclaim: Reclaim<'_>,
    space: &DiskSpace,
    watch: &mut DiskWatch,
    mut was_low: bool,
    stop: &Receiver<()>,
) -> Result<Duration, Fault> {
    let total = lsm.size()?;
    let mut reported = Instant::now();
    let mut busy = Duration::ZERO;

    loop {
        // A pass that has ended a shortage keeps its allowance, or it would stop just above the reserve.
        was_low |= watch.is_steadily_low(space);
        let began = Instant::now();
        let step = reclaim.step(usable_bytes(space, was_low))?;
        busy += began.elapsed();
        if step == ReclaimStep::Done {
            tracing::info!(
                bytes = lsm.size()?,
                total,
                "the store was compacted to free the space of deleted data"
            );
            return Ok(busy);
        }

        if reported.elapsed() >= REPORT_INTERVAL {
            reported = Instant::now();
            if let ReclaimStep::NeedsSpace(bytes) = step {
                tracing::warn!(bytes, "the disk is too full to free the space of deleted data: enlarge it");
            } else {
                tracing::info!(
                    bytes = lsm.size()?,
                    total,
                    "compacting the store to free the space of deleted data"
                );
            }
        }

        let pause = if step == ReclaimStep::Continue { Duration::ZERO } else { INTERVAL };
        if stop.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
            return Ok(busy);
        }
    }
}

/// The bytes that one merge may write. Only to end a shortage does it use the reserve, and the space for other compactions.
fn usable_bytes(space: &DiskSpace, is_low: bool) -> u64 {
    // This also measures the free space again.
    let spare = space.spare(SpaceLevel::Enough);
    if is_low { space.free_for_compaction() } else { spare }
}

/// Tells when a nearly full disk has stopped filling.
struct DiskWatch {
    not_before: Instant,
    /// The free bytes in the previous round.
    free: u64,
}

impl DiskWatch {
    fn is_steadily_low(&mut self, space: &DiskSpace) -> bool {
        self.is_due(Instant::now(), space.free_for_compaction(), space.admit(SpaceLevel::Enough).is_err())
    }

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
    fn the_reserve_is_used_only_on_a_nearly_full_disk_that_has_stopped_filling() {
        let start = Instant::now();
        let mut timer = DiskWatch { not_before: start, free: u64::MAX };
        let mut due = |second, mib: u64, is_low| timer.is_due(start + INTERVAL * second, mib << 20, is_low);
        assert!((0..10).all(|second| !due(second, 900, false)));
        assert!((10..20).all(|second| !due(second, 200 - u64::from(second) * 5, true)));
        assert_eq!((20..30).find(|second| due(*second, 105, true)), Some(24));
    }
}
