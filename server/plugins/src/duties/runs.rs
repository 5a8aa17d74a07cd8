//! The timer runs that are in progress on this node. They outlast an update of their plug-in.

use tokio::sync::watch;

/// A run of a timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) plugin: u64,
    /// The revision of the plug-in that has started it.
    pub(super) revision: u64,
    /// The position of the timer's stored schedule.
    pub(super) slot: usize,
    pub(super) seconds: u64,
}

impl Run {
    /// Whether both may belong to the same timer. An update can exchange the slots of timers with equal intervals.
    fn conflicts_with(&self, other: &Run) -> bool {
        let may_have_moved = self.revision != other.revision && self.seconds == other.seconds;
        self.plugin == other.plugin && (self.slot == other.slot || may_have_moved)
    }
}

/// The runs of all plug-ins.
#[derive(Default)]
pub(crate) struct TimerRuns(watch::Sender<Vec<Run>>);

/// Marks a run as in progress until it is dropped.
pub(super) struct RunGuard {
    runs: watch::Sender<Vec<Run>>,
    run: Run,
}

impl Drop for RunGuard {
    fn drop(&mut self) {
        self.runs.send_modify(|runs| runs.retain(|run| *run != self.run));
    }
}

impl TimerRuns {
    /// `None` while another run of the timer is in progress.
    pub(super) fn try_begin(&self, run: Run) -> Option<RunGuard> {
        let has_begun = self.0.send_if_modified(|runs| {
            let is_free = !runs.iter().any(|other| run.conflicts_with(other));
            if is_free {
                runs.push(run);
            }
            is_free
        });
        has_begun.then(|| RunGuard { runs: self.0.clone(), run })
    }

    /// Waits until no other run of the timer is in progress.
    pub(super) async fn until_free(&self, run: Run) {
        let mut runs = self.0.subscribe();
        // `self` owns the sender, so the channel cannot be closed.
        drop(runs.wait_for(|runs| !runs.iter().any(|other| run.conflicts_with(other))).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_delays_only_what_may_be_the_same_timer() {
        let run = Run { plugin: 1, revision: 1, slot: 0, seconds: 60 };
        for (case, other, may_begin) in [
            ("the next run", run, false),
            ("a changed interval", Run { revision: 2, seconds: 5, ..run }, false),
            ("a moved timer", Run { revision: 2, slot: 1, ..run }, false),
            ("an equal interval", Run { slot: 1, ..run }, true),
            ("another timer", Run { revision: 2, slot: 1, seconds: 5, ..run }, true),
            ("another plug-in", Run { plugin: 2, ..run }, true),
        ] {
            let runs = TimerRuns::default();
            let guard = runs.try_begin(run).unwrap();
            assert_eq!(runs.try_begin(other).is_some(), may_begin, "{case}");
            drop(guard);
            assert!(runs.try_begin(other).is_some(), "{case}");
        }
    }
}
