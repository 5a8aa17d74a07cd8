//! PURE: when each condition was present, and when anybody was watching.
//!
//! Every node has a journal of the whole cluster's conditions, so the history outlives any one node. Journals overlap, and merge to
//! the same periods in any order.

use std::cmp::Reverse;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use althing_proto::time::Timestamp;
use althing_services::conditions::Condition;

/// How long a condition is remembered after its end.
pub(super) const RETENTION: Duration = Duration::from_hours(7 * 24);
/// Sightings that are at most this far apart belong to one period. That covers a restart, and a change of the notifier.
const MAX_PAUSE: Duration = Duration::from_mins(1);
/// Beyond this number, the least severe episodes go first, so a stream of notices cannot displace an outage.
const MAX_EPISODES: usize = 500;
/// Beyond this number, the oldest watched periods go, and appear as a gap.
const MAX_WATCHED_PERIODS: usize = 500;

/// The time from one sighting to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Period {
    pub(super) first: Timestamp,
    pub(super) last: Timestamp,
}

impl Period {
    /// Whether `later`, which does not begin before this period, is a part or a continuation of it.
    fn is_continued_by(self, later: Period) -> bool {
        later.first.since(self.last) <= MAX_PAUSE
    }

    pub(super) fn overlaps(self, other: Period) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

/// A period in which one condition had one severity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Episode {
    /// As it was first seen, which says more about the cause than its last wording.
    pub(super) condition: Condition,
    pub(super) period: Period,
}

impl Episode {
    pub(super) fn is_about(&self, condition: &Condition) -> bool {
        self.condition.severity == condition.severity && self.condition.key() == condition.key()
    }
}

/// Nodes exchange and save it as JSON, to which later releases can add optional fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Journal {
    pub(super) episodes: Vec<Episode>,
    /// The periods in which the conditions were known, in ascending order.
    watched: Vec<Period>,
    /// The latest end among the episodes for which there was no room.
    pub(super) incomplete_until: Option<Timestamp>,
}

impl Journal {
    /// Records that exactly these `conditions` were present at `time`.
    pub(super) fn record(&mut self, conditions: &[Condition], time: Timestamp) {
        let period = Period { first: time, last: time };
        let episodes = conditions.iter().map(|found| Episode { condition: found.clone(), period }).collect();
        self.merge(Journal { episodes, watched: vec![period], incomplete_until: None });
    }

    /// Adds what another journal knows.
    pub(super) fn merge(&mut self, other: Journal) {
        self.incomplete_until = self.incomplete_until.max(other.incomplete_until);

        let mut episodes = std::mem::take(&mut self.episodes);
        episodes.extend(other.episodes);
        episodes.sort_by_cached_key(|it| (it.condition.key(), it.condition.severity, it.period.first));
        for next in episodes {
            match self.episodes.last_mut() {
                Some(last) if last.is_about(&next.condition) && last.period.is_continued_by(next.period) => {
                    last.period.last = last.period.last.max(next.period.last);
                }
                _ => self.episodes.push(next),
            }
        }

        let mut watched = std::mem::take(&mut self.watched);
        watched.extend(other.watched);
        watched.sort_by_key(|period| period.first);
        for next in watched {
            match self.watched.last_mut() {
                Some(last) if last.is_continued_by(next) => last.last = last.last.max(next.last),
                _ => self.watched.push(next),
            }
        }
    }

    /// Forgets what is too old at the time `now`, and what exceeds the limits.
    pub(super) fn expire(&mut self, now: Timestamp) {
        self.episodes.retain(|episode| now.since(episode.period.last) <= RETENTION);
        self.watched.retain(|period| now.since(period.last) <= RETENTION);
        self.watched.drain(..self.watched.len().saturating_sub(MAX_WATCHED_PERIODS));

        if self.episodes.len() > MAX_EPISODES {
            self.episodes.sort_by_key(|episode| Reverse((episode.condition.severity, episode.period.last)));
            let latest_dropped = self.episodes.drain(MAX_EPISODES..).map(|episode| episode.period.last).max();
            self.incomplete_until = self.incomplete_until.max(latest_dropped);
        }
    }

    /// The parts of `window` in which nobody was watching. The journal must have a record for the window's end.
    pub(super) fn gaps(&self, window: Period) -> Vec<Period> {
        let mut gaps = Vec::new();
        let mut known = Period { first: window.first, last: window.first };
        for period in self.watched.iter().filter(|period| period.overlaps(window)) {
            if !known.is_continued_by(*period) {
                gaps.push(Period { first: known.last, last: period.first });
            }
            known = *period;
        }
        gaps
    }
}

#[cfg(test)]
mod tests {
    use althing_services::conditions::{Severity, Topic};

    use super::*;

    fn minute(number: u64) -> Timestamp {
        Timestamp::from_millis(number * 60_000)
    }

    fn period(first: u64, last: u64) -> Period {
        Period { first: minute(first), last: minute(last) }
    }

    /// One character for each minute: `c`ritical, `w`arning, `.` healthy, or a space while the node is down.
    fn journal(minutes: &str) -> Journal {
        let mut journal = Journal::default();
        for (number, state) in (0..).zip(minutes.chars()) {
            let severity = match state {
                'c' => Some(Severity::Critical),
                'w' => Some(Severity::Warning),
                '.' => None,
                _ => continue,
            };
            let found = severity.map(|it| Condition::new(Topic::Disk, it, format!("minute {number}"), ""));
            journal.record(found.as_slice(), minute(number));
        }
        journal
    }

    fn episodes(journal: &Journal) -> Vec<(&str, Period)> {
        journal.episodes.iter().map(|it| (it.condition.summary.as_str(), it.period)).collect()
    }

    #[test]
    fn each_return_and_each_severity_is_an_episode_with_its_first_wording() {
        let expected = [("minute 1", period(1, 2)), ("minute 7", period(7, 7)), ("minute 3", period(3, 4))];
        assert_eq!(episodes(&journal(".wwcc..w.")), expected);
    }

    #[test]
    fn the_nodes_fill_each_others_gaps() {
        let first = journal(".www      ...");
        let second = journal("   www.     .");
        assert_eq!(first.gaps(period(0, 12)), [period(3, 10)]);

        for (mut merged, other) in [(first.clone(), second.clone()), (second, first)] {
            merged.merge(other);
            assert_eq!(episodes(&merged), [("minute 1", period(1, 5))]);
            assert_eq!(merged.gaps(period(0, 12)), [period(6, 10)]);
            assert_eq!(merged.gaps(period(8, 12)), [period(8, 10)]);
        }
    }

    #[test]
    fn many_notices_displace_no_outage_and_everything_expires() {
        let mut journal = journal("c");
        let notice = |number: usize| {
            Condition::new(Topic::Federation, Severity::Notice, "", "").about(number.to_string())
        };
        journal.record(&Vec::from_iter((0..MAX_EPISODES).map(notice)), minute(9));
        journal.expire(minute(9));
        assert_eq!(episodes(&journal)[0], ("minute 0", period(0, 0)));
        assert_eq!(journal.episodes.len(), MAX_EPISODES);
        assert_eq!(journal.incomplete_until, Some(minute(9)));

        journal.expire(minute(10).after(RETENTION));
        assert!(journal.episodes.is_empty() && journal.watched.is_empty());
    }
}
