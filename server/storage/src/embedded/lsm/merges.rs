//! PURE: the merges that carry tombstones down to the last level, where they free the space of deleted rows.
//!
//! fjall can neither compact a range of keys nor use a foreign strategy. But its leveled strategy performs one small merge from the
//! level that is the furthest above its size. So each merge gets a strategy in which only the wanted level is too large. Any such strategy
//! keeps the rows correct.

use fjall::Slice;
use fjall::compaction::Leveled;

/// fjall merges with at most this many tables of the strategy's size.
const MAX_TABLES_IN_MERGE: u64 = 50;

/// Above the last level, merges write small tables, because a table of tombstones covers many times its size in rows. But fjall's search
/// for a merge slows down with the number of tables, so there are about this many.
const UPPER_TABLES: u64 = 128;
const MIN_TABLE_BYTES: u64 = 64 << 10;

/// A ratio between two levels that no store reaches.
const HUGE_RATIO: f32 = 1e4;

/// A file with sorted rows.
#[derive(Debug, Clone)]
pub(super) struct Table {
    pub(super) first: Slice,
    pub(super) last: Slice,
    pub(super) bytes: u64,
}

/// A merge from one level into the next.
pub(super) struct Merge {
    /// The size of its input, which its output does not exceed.
    pub(super) bytes: u64,
    pub(super) strategy: Leveled,
}

/// The smallest merge from the level `source`; `None` if it has none. The last level gets tables of `table_bytes`.
pub(super) fn next(levels: &[Vec<Table>], source: usize, table_bytes: u64) -> Option<Merge> {
    let (_, upper) = levels.split_last()?;
    let tables = upper.get(source).filter(|tables| !tables.is_empty())?;
    let upper_bytes: u64 = upper.iter().map(|tables| size(tables)).sum();
    let small_bytes = (upper_bytes / UPPER_TABLES).max(MIN_TABLE_BYTES).min(table_bytes);
    // fjall counts levels from the first that has tables.
    let Some(top) = (1..upper.len()).find(|level| !upper[*level].is_empty()) else {
        // A threshold of zero makes every level too large. fjall then adds one, instead of rewriting the last.
        return Some(Merge { bytes: size(tables), strategy: strategy(small_bytes, 0, vec![HUGE_RATIO]) });
    };

    if source == 0 {
        // Level 0 is chosen only if it has more tables than the next level would. Rather than write large ones, shrink that level first.
        let least_bytes = size(&upper[top]) / tables.len() as u64 + 1;
        let merge = Merge {
            bytes: size(tables) + size(&upper[top]),
            strategy: strategy(small_bytes.max(least_bytes), 1, vec![HUGE_RATIO]),
        };
        if least_bytes > table_bytes {
            return next(levels, top, table_bytes).or(Some(merge));
        }
        return Some(merge);
    }

    let lower = &levels[source + 1];
    let input =
        tables.iter().filter_map(|table| input(table, tables, lower)).min_by_key(|input| input.bytes)?;
    // fjall gives up at the first run of as many tables that is above its limit.
    let limit = lower.windows(input.lower_tables.max(1)).map(size).max().unwrap_or(0);
    let is_final = source + 1 == upper.len();
    let table_bytes =
        if is_final { table_bytes } else { small_bytes }.max(limit.div_ceil(MAX_TABLES_IN_MERGE));

    let mut ratios = vec![1.0; source - top];
    if let Some(ratio) = ratios.last_mut() {
        *ratio = HUGE_RATIO.powi(-3);
        ratios.push(HUGE_RATIO.powi(4));
    }
    ratios.push(HUGE_RATIO);
    // Of levels that are all too large, fjall takes the deepest.
    Some(Merge { bytes: input.bytes, strategy: strategy(table_bytes, u8::from(!is_final), ratios) })
}

fn strategy(table_bytes: u64, level_0_tables: u8, ratios: Vec<f32>) -> Leveled {
    Leveled::default()
        .with_table_target_size(table_bytes)
        .with_l0_threshold(level_0_tables)
        .with_level_ratio_policy(ratios)
}

/// The tables that a merge reads.
#[derive(Default)]
struct Input {
    bytes: u64,
    lower_tables: usize,
}

/// The input of the smallest merge that includes `table`. fjall has none for a table that reaches beyond an end of the lower level.
fn input(table: &Table, upper: &[Table], lower: &[Table]) -> Option<Input> {
    let before = lower.partition_point(|other| other.last < table.first);
    if lower.get(before).is_none_or(|other| other.first > table.last) {
        // The table is moved as it is.
        return Some(Input::default());
    }
    let start = lower.partition_point(|other| other.first <= table.first).checked_sub(1)?;
    let end = lower.partition_point(|other| other.last < table.last);
    let covering = lower.get(start..=end)?;
    let covered =
        upper.iter().filter(|other| other.first >= lower[start].first && other.last <= lower[end].last);
    let bytes = size(covering) + covered.map(|other| other.bytes).sum::<u64>();
    Some(Input { bytes, lower_tables: covering.len() })
}

fn size(tables: &[Table]) -> u64 {
    tables.iter().map(|table| table.bytes).sum()
}
