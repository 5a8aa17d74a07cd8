//! PURE: counts the archived messages that are not posts, such as markers and reactions. They have their own quota, so that they
//! displace no posts.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

/// The archive's limit is divided into this many runs. A run is subtracted only when all of it has left the archive.
const RUNS_PER_LIMIT: u64 = 64;

/// The count is saved after this many additions, and when the room becomes empty. A crash can lose the others.
const MAX_UNSAVED: u64 = 64;

/// The numbers of such messages in consecutive parts of the archive, oldest first.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct NonPosts {
    runs: VecDeque<Run>,
    #[serde(skip)]
    unsaved: u64,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Run {
    /// The numbers of its messages are below this one.
    end: u64,
    count: u64,
}

impl NonPosts {
    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    pub(super) fn count(&self) -> u64 {
        self.runs.iter().map(|run| run.count).sum()
    }

    /// Counts the message with this number, in an archive that keeps `limit` posts.
    pub(super) fn add(&mut self, number: u64, limit: u64) {
        match self.runs.back_mut() {
            Some(run) if number < run.end => run.count += 1,
            _ => self.runs.push_back(Run { end: number + (limit / RUNS_PER_LIMIT).max(1), count: 1 }),
        }
        self.unsaved += 1;
    }

    /// Forgets the runs before the message with this number.
    pub(super) fn remove_before(&mut self, number: u64) {
        let ended = self.runs.partition_point(|run| run.end <= number);
        self.runs.drain(..ended);
    }

    /// Returns whether the count is due to be saved, and then takes it for saved.
    pub(super) fn take_unsaved(&mut self, is_room_empty: bool) -> bool {
        let is_due = self.unsaved >= if is_room_empty { 1 } else { MAX_UNSAVED };
        if is_due {
            self.unsaved = 0;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_is_never_too_low_and_its_size_is_bounded() {
        let mut counted = NonPosts::default();
        let limit = 640;
        for number in (0..2 * limit).step_by(2) {
            counted.add(number, limit);
        }
        assert_eq!(counted.count(), limit);
        assert!(counted.runs.len() as u64 <= 2 * RUNS_PER_LIMIT);

        for start in 0..=2 * limit {
            counted.remove_before(start);
            let exact = limit - start.div_ceil(2);
            assert!((exact..=exact + limit / RUNS_PER_LIMIT).contains(&counted.count()), "from {start}");
        }
    }
}
