//! PURE: who has caused how many of a pool's records, and which record has to make room.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};

/// The place of a record in the share of its cause. A cause's claims are ordered by age.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Claim {
    /// The hash of whoever has caused the record.
    pub(super) cause: u64,
    /// When its last event happened. Whole seconds spare a flood of equal events the reordering.
    pub(super) second: u64,
    /// The record's number.
    pub(super) number: u64,
}

/// The order in which shares lose records: the largest first, and of equal ones that with the oldest record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    size: Reverse<usize>,
    oldest_second: u64,
    oldest_number: u64,
}

/// The shares of one pool.
#[derive(Debug, Default)]
pub(super) struct Shares {
    claims: BTreeSet<Claim>,
    rank_of: HashMap<u64, Rank>,
    ranking: BTreeSet<Rank>,
}

impl Shares {
    /// The number of records in the pool.
    pub(super) fn len(&self) -> usize {
        self.claims.len()
    }

    pub(super) fn insert(&mut self, claim: Claim) {
        self.claims.insert(claim);
        self.rank(claim.cause, 1);
    }

    pub(super) fn remove(&mut self, claim: Claim) {
        self.claims.remove(&claim);
        self.rank(claim.cause, -1);
    }

    /// The number of the oldest record in the largest share.
    pub(super) fn next_to_discard(&self) -> Option<u64> {
        self.ranking.first().map(|rank| rank.oldest_number)
    }

    /// Updates the rank of a share that has grown by `growth`.
    fn rank(&mut self, cause: u64, growth: isize) {
        let mut size = 0;
        if let Some(before) = self.rank_of.remove(&cause) {
            self.ranking.remove(&before);
            size = before.size.0;
        }

        let first = self.claims.range(Claim { cause, second: 0, number: 0 }..).next();
        let Some(oldest) = first.filter(|claim| claim.cause == cause) else { return };
        let rank = Rank {
            size: Reverse(size.saturating_add_signed(growth)),
            oldest_second: oldest.second,
            oldest_number: oldest.number,
        };
        self.rank_of.insert(cause, rank);
        self.ranking.insert(rank);
    }
}
