//! PURE: a hash of all entries that a replica has applied. A stale disk can reuse a term, so equal log ids do not prove equal entries.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

/// Number of entries whose hashes are remembered. Other replicas ask about an entry that is a few seconds old.
const REMEMBERED_ENTRIES: usize = 1 << 16;

/// The hash after the entry at `index`, given the hash before it.
pub(super) fn extend(previous: u32, index: u64, commands: &[Bytes]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(previous);
    hasher.update(&index.to_be_bytes());
    for command in commands {
        hasher.update(command);
    }
    hasher.finalize()
}

/// The hash of a log up to an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub(crate) index: u64,
    pub(crate) hash: u32,
}

/// The latest checkpoints of this replica. Clones share one state.
#[derive(Clone, Default)]
pub(crate) struct Checkpoints(Arc<Mutex<Recent>>);

/// The hashes of consecutive entries.
#[derive(Default)]
struct Recent {
    first_index: u64,
    hashes: VecDeque<u32>,
}

impl Checkpoints {
    pub(super) fn record(&self, Checkpoint { index, hash }: Checkpoint) {
        let mut recent = self.0.lock();
        // A snapshot skips entries.
        if index != recent.first_index + recent.hashes.len() as u64 {
            *recent = Recent { first_index: index, hashes: VecDeque::new() };
        }
        if recent.hashes.len() == REMEMBERED_ENTRIES {
            recent.hashes.pop_front();
            recent.first_index += 1;
        }
        recent.hashes.push_back(hash);
    }

    /// `None` until the hash has started.
    pub(crate) fn latest(&self) -> Option<Checkpoint> {
        let recent = self.0.lock();
        let hash = *recent.hashes.back()?;
        Some(Checkpoint { index: recent.first_index + recent.hashes.len() as u64 - 1, hash })
    }

    /// `None` if the entry is not applied yet, or too old.
    pub(crate) fn hash_at(&self, index: u64) -> Option<u32> {
        let recent = self.0.lock();
        let position = usize::try_from(index.checked_sub(recent.first_index)?).ok()?;
        recent.hashes.get(position).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_different_command_changes_all_later_hashes() {
        let after = |first: &'static str| extend(extend(0, 1, &[first.into()]), 2, &["same".into()]);
        assert_ne!(after("ben"), after("cleo"));
        assert_eq!(extend(7, 1, &["ab".into()]), 0xdfce_43aa, "replicas of all releases must agree");
    }

    #[test]
    fn only_the_latest_consecutive_entries_are_remembered() {
        let checkpoints = Checkpoints::default();
        let last = REMEMBERED_ENTRIES as u64 + 5;
        for index in 5..=last {
            checkpoints.record(Checkpoint { index, hash: index as u32 });
        }
        assert_eq!([5, 6, last + 1].map(|index| checkpoints.hash_at(index)), [None, Some(6), None]);

        let snapshot = Checkpoint { index: last + 100, hash: 1 };
        checkpoints.record(snapshot);
        assert_eq!((checkpoints.latest(), checkpoints.hash_at(last)), (Some(snapshot), None));
    }
}
