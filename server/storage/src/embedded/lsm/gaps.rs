//! PURE: ranges of keys without rows.
//!
//! fjall keeps a tombstone for each deleted row until a compaction removes it, and a scan steps over each tombstone.
//! Queues, such as inboxes and archives that expire, begin with a long run of them. A scan that has stepped over such a
//! run records it here, and later scans skip it. The ranges only change how long a scan takes, never its result.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::time::Duration;

use bytes::Bytes;

/// A step of a scan that takes longer is worth a range. fjall does not tell how many tombstones it has passed; this is the
/// time for about a thousand.
pub(super) const SLOW_STEP: Duration = Duration::from_micros(500);

/// Upper limit of the cost of a range, which would otherwise grow each time that it is split and merged.
const MAX_COST: Duration = Duration::from_secs(1);

/// Maximum memory of all ranges in bytes. Beyond it, the half that saves the least time is forgotten.
const MAX_BYTES: usize = 4 << 20;

/// Approximate memory of a range besides its keys, in bytes.
const OVERHEAD_BYTES: usize = 160;

/// Ranges that neither overlap nor touch, by their first key.
#[derive(Debug, Default)]
pub(super) struct Gaps {
    ranges: BTreeMap<Bytes, Gap>,
    bytes: usize,
}

#[derive(Debug)]
struct Gap {
    /// The first key after the range.
    end: Bytes,
    /// The time that scans have taken to find it.
    cost: Duration,
}

impl Gaps {
    /// Records that there is no row from `start` to before `end`.
    pub(super) fn add(&mut self, mut start: Bytes, mut end: Bytes, mut cost: Duration) {
        if start >= end {
            return;
        }
        while let Some((first, gap)) = self.last_from(&end).filter(|(_, gap)| gap.end >= start) {
            (cost, end) = ((cost + gap.cost).min(MAX_COST), end.max(gap.end.clone()));
            let first = first.clone();
            self.remove(&first);
            start = start.min(first);
        }
        self.insert(start, Gap { end, cost });
        if self.bytes > MAX_BYTES {
            let mut by_cost: Vec<_> =
                self.ranges.iter().map(|(start, gap)| (gap.cost, start.clone())).collect();
            by_cost.sort_unstable();
            by_cost.iter().take(by_cost.len().div_ceil(2)).for_each(|(_, start)| self.remove(start));
        }
    }

    /// Splits the range that contains `key`, because a row is written there. The part after it counts half as much, and is
    /// forgotten after a few splits: queues grow at their end, and would leave a range for each row.
    pub(super) fn fill(&mut self, key: &[u8]) {
        let Some((start, gap)) = self.containing(key) else { return };
        let start = start.clone();
        let end = gap.end.clone();
        let cost = gap.cost;
        self.remove(&start);
        self.add(start, Bytes::copy_from_slice(key), cost);
        if cost >= SLOW_STEP {
            self.add(successor(key), end, cost / 2);
        }
    }

    /// The first part of the keys from `start` to before `end` that can have rows. `None` as an end is no limit.
    pub(super) fn first_part(&self, start: &Bytes, end: Option<&Bytes>) -> Option<(Bytes, Option<Bytes>)> {
        let start = self.containing(start).map_or(start, |(_, gap)| &gap.end);
        let next =
            self.ranges.range::<[u8], _>((Excluded(&**start), Unbounded)).next().map(|(start, _)| start);
        let end = next.into_iter().chain(end).min();
        end.is_none_or(|end| start < end).then(|| (start.clone(), end.cloned()))
    }

    /// As [`first_part`](Self::first_part), for the last part.
    pub(super) fn last_part(&self, start: &Bytes, end: Option<&Bytes>) -> Option<(Bytes, Option<Bytes>)> {
        let mut before =
            self.ranges.range::<[u8], _>((Unbounded, end.map_or(Unbounded, |end| Excluded(&**end))));
        let mut end = end;
        let mut previous = before.next_back();
        if let Some((first, gap)) = previous
            && end.is_some_and(|end| gap.end >= *end)
        {
            (end, previous) = (Some(first), before.next_back());
        }
        let start = previous.map_or(start, |(_, gap)| start.max(&gap.end));
        end.is_none_or(|end| start < end).then(|| (start.clone(), end.cloned()))
    }

    /// The last range that begins at or before `key`.
    fn last_from(&self, key: &[u8]) -> Option<(&Bytes, &Gap)> {
        self.ranges.range::<[u8], _>((Unbounded, Included(key))).next_back()
    }

    fn containing(&self, key: &[u8]) -> Option<(&Bytes, &Gap)> {
        self.last_from(key).filter(|(_, gap)| *key < *gap.end)
    }

    fn insert(&mut self, start: Bytes, gap: Gap) {
        self.bytes += start.len() + gap.end.len() + OVERHEAD_BYTES;
        self.ranges.insert(start, gap);
    }

    fn remove(&mut self, start: &Bytes) {
        if let Some(gap) = self.ranges.remove(start) {
            self.bytes -= start.len() + gap.end.len() + OVERHEAD_BYTES;
        }
    }
}

/// The lowest key after `key`.
pub(super) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u32) -> Bytes {
        Bytes::copy_from_slice(&number.to_be_bytes())
    }

    #[test]
    fn a_queue_that_is_emptied_in_steps_has_one_range() {
        let mut gaps = Gaps::default();
        for step in 0..100 {
            gaps.add(key(step * 10), key(step * 10 + 10), Duration::from_millis(1));
        }
        assert_eq!(gaps.first_part(&key(0), None), Some((key(1_000), None)));
        assert_eq!(gaps.last_part(&key(0), Some(&key(1_000))), None);
        gaps.fill(&key(500));
        assert_eq!(gaps.first_part(&key(0), None), Some((key(500), Some(successor(&key(500))))));
        (501..900).for_each(|number| gaps.fill(&key(number)));
        assert!(gaps.ranges.len() < 20, "appended rows leave no ranges between them");
    }

    #[test]
    fn memory_is_bounded_and_expensive_ranges_stay() {
        let mut gaps = Gaps::default();
        gaps.add(key(0), key(1), Duration::from_secs(1));
        for number in 1..100_000 {
            gaps.add(key(number * 2), key(number * 2 + 1), Duration::from_millis(1));
            assert!(gaps.bytes <= MAX_BYTES);
        }
        assert_eq!(gaps.first_part(&key(0), Some(&key(1))), None);
    }
}
