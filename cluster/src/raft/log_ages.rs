//! PURE: the ages of the entries in a log, which have no timestamps.
//!
//! Entries are grouped into periods by their arrival on this node. They age by the monotonic clock, so a jump of the wall clock
//! neither keeps them longer nor deletes them early. The wall clock only measures the time between two processes.

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Period {
    /// The index of its last entry.
    last: u64,
    /// The time since it began.
    age: Duration,
}

/// An upper bound for the age of each entry. An outdated copy is still valid: all later entries belong to its current period.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LogAges {
    /// Oldest first.
    closed: VecDeque<Period>,
    /// The time since the current period began.
    pub(super) current: Duration,
    /// The wall clock at the last update.
    wall: Duration,
}

impl LogAges {
    /// Lets time pass, after which the wall clock shows `wall`.
    pub(super) fn advance(&mut self, elapsed: Duration, wall: Duration) {
        for period in &mut self.closed {
            period.age = period.age.saturating_add(elapsed);
        }
        self.current = self.current.saturating_add(elapsed);
        self.wall = wall;
    }

    /// Adds the time since an earlier process saved these ages.
    pub(super) fn resume(&mut self, wall: Duration) {
        self.advance(wall.saturating_sub(self.wall), wall);
    }

    /// Ends the current period with the entry `last`.
    pub(super) fn close_period(&mut self, last: u64) {
        let age = std::mem::take(&mut self.current);
        if self.closed.back().is_none_or(|period| period.last < last) {
            self.closed.push_back(Period { last, age });
        }
    }

    /// Forgets the entries through `purged`.
    pub(super) fn forget(&mut self, purged: u64) {
        self.closed.retain(|period| period.last > purged);
    }

    /// The last entry of the closed periods that have reached this age.
    pub(super) fn last_older_than(&self, age: Duration) -> Option<u64> {
        self.closed.iter().rfind(|period| period.age >= age).map(|period| period.last)
    }

    /// The age of the oldest entry.
    pub(super) fn oldest(&self) -> Duration {
        self.closed.front().map_or(self.current, |period| period.age)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    #[test]
    fn downtime_counts_and_clock_jumps_do_not() {
        let mut ages = LogAges::default();
        for (last, wall) in [(10, 1_000), (20, 9_000), (20, 500)] {
            ages.advance(HOUR, wall * HOUR);
            ages.close_period(last);
        }
        assert_eq!(ages.oldest(), 3 * HOUR);
        ages.resume(100 * HOUR);
        assert_eq!(ages.oldest(), 3 * HOUR, "the clock was set back while the node was down");
        ages.resume(121 * HOUR);
        assert_eq!(ages.last_older_than(24 * HOUR), Some(10));
        ages.forget(10);
        assert_eq!(ages.oldest(), 23 * HOUR);
        ages.forget(20);
        assert_eq!(ages.oldest(), 21 * HOUR, "entries may have arrived right after the last save");
    }
}
