//! PURE: the sparse index of a log in segments. Its size depends on the bytes of the log, not on the number of entries.

use std::collections::VecDeque;
use std::ops::Range;

use serde::{Deserialize, Serialize};

/// A block of this size takes no more entries. Reading any entry reads its whole block.
const BLOCK_BYTES: u64 = if cfg!(test) { 4 << 10 } else { 64 << 10 };

/// A part of a segment that starts with the records of consecutive entries. Flush records may lie between them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Block {
    pub(super) entries: Range<u64>,
    pub(super) segment: u64,
    pub(super) bytes: Range<u64>,
}

/// Locates the entries of a log.
#[derive(Debug, Default)]
pub(super) struct Index {
    /// The entries that the log must have.
    entries: Range<u64>,
    /// Sorted by entry, and therefore also by segment.
    blocks: VecDeque<Block>,
    /// Whether truncated entries follow the last block, which must not grow across them.
    is_truncated: bool,
}

impl Index {
    /// Makes the entries of `block` the last ones.
    pub(super) fn push(&mut self, block: Block) {
        self.truncate(block.entries.start);
        match self.blocks.back_mut() {
            Some(last)
                if !self.is_truncated
                    && last.segment == block.segment
                    && last.entries.end == block.entries.start
                    && last.bytes.end - last.bytes.start < BLOCK_BYTES =>
            {
                last.entries.end = block.entries.end;
                last.bytes.end = block.bytes.end;
            }
            _ => self.blocks.push_back(block),
        }
        self.is_truncated = false;
    }

    /// Adds the saved blocks of a segment. They are not merged, because truncated entries may lie between them.
    pub(super) fn restore(&mut self, blocks: Vec<Block>) {
        for block in blocks {
            self.truncate(block.entries.start);
            self.blocks.push_back(block);
        }
    }

    /// Removes the entry `from` and all later ones.
    pub(super) fn truncate(&mut self, from: u64) {
        while let Some(last) = self.blocks.back_mut().filter(|last| last.entries.end > from) {
            self.is_truncated = true;
            last.entries.end = from;
            if last.entries.is_empty() {
                self.blocks.pop_back();
            }
        }
    }

    /// Removes everything outside `entries`.
    pub(super) fn retain(&mut self, entries: Range<u64>) {
        self.truncate(entries.end);
        while self.blocks.pop_front_if(|first| first.entries.end <= entries.start).is_some() {}
        self.entries = entries;
    }

    /// The part of `range` that the log must have.
    pub(super) fn clamp(&self, range: &Range<u64>) -> Range<u64> {
        range.start.max(self.entries.start)..range.end.min(self.entries.end)
    }

    /// The block with this entry.
    pub(super) fn find(&self, index: u64) -> Option<&Block> {
        let at = self.blocks.partition_point(|block| block.entries.end <= index);
        self.blocks.get(at).filter(|block| block.entries.start <= index)
    }

    /// The first entry from `index` on that the log must have, and that is in no block.
    pub(super) fn first_gap(&self, mut index: u64) -> Option<u64> {
        while let Some(block) = self.find(index) {
            index = block.entries.end;
        }
        (index < self.entries.end).then_some(index)
    }

    /// The oldest segment that is still needed.
    pub(super) fn first_segment(&self) -> Option<u64> {
        self.blocks.front().map(|block| block.segment)
    }

    /// The last entry in this segment or an earlier one.
    pub(super) fn last_through(&self, segment: u64) -> Option<u64> {
        let after = self.blocks.partition_point(|block| block.segment <= segment);
        Some(self.blocks.get(after.checked_sub(1)?)?.entries.end - 1)
    }

    /// The blocks of this segment and of later ones.
    pub(super) fn blocks_from(&self, segment: u64) -> Vec<Block> {
        self.blocks.range(self.blocks.partition_point(|block| block.segment < segment)..).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_entries_share_their_blocks() {
        let mut index = Index::default();
        for entry in 0..100_000 {
            index.push(Block { entries: entry..entry + 1, segment: 0, bytes: entry * 32..(entry + 1) * 32 });
        }
        assert_eq!(index.blocks.len() as u64, 3_200_000_u64.div_ceil(BLOCK_BYTES));
        assert!(index.find(54_321).unwrap().bytes.contains(&(54_321 * 32)));
    }
}
