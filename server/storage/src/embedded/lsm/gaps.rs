//! PURE: ranges of keys without rows.
//!
//! fjall keeps a tombstone for each deleted row until a compaction removes it, and a scan steps over each tombstone.
//! Queues, such as inboxes and archives that expire, begin with a long run of them. A scan that has stepped over such a
//! run records it here, and later scans skip it. The ranges only change how long a scan takes, never its result.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::time::Duration;

use bytes::Bytes;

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
            (cost, end) = (cost + gap.cost, end.max(gap.end.clone()));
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

    /// Ends the range that contains `key` before it, because a row is written there. The rest of the range is
    /// forgotten: queues grow at their end, and would split it with each row.
    pub(super) fn fill(&mut self, key: &[u8]) {
        let Some((start, gap)) = self.containing(key) else { return };
        let (start, cost) = (start.clone(), gap.cost);
        self.remove(&start);
        if *start < *key {
            self.insert(start, Gap { end: Bytes::copy_from_slice(key), cost });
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
        let (mut end, mut previous) = (end, before.next_back());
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
        assert_eq!(gaps.first_part(&key(0), None), Some((key(500), None)));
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
