//! Counts sent, executed and refused tasks by kind.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::task::{ClusterTask, TaskRow};

/// The counters of a node, by the number of the kind.
#[derive(Debug)]
pub(crate) struct Counts(BTreeMap<u16, Row>);

#[derive(Debug, Default)]
struct Row {
    sent: AtomicU64,
    done: AtomicU64,
    refused: AtomicU64,
}

/// The counts of one kind of task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TaskCount {
    /// The name of the kind.
    pub label: &'static str,
    /// Tasks for other nodes.
    pub sent: u64,
    /// Tasks executed on this node, for any node.
    pub done: u64,
    /// Tasks refused on this node.
    pub refused: u64,
}

impl Default for Counts {
    fn default() -> Self {
        Counts(ClusterTask::ROWS.iter().map(|kind| (kind.tag, Row::default())).collect())
    }
}

impl Counts {
    pub(crate) fn sent(&self, kind: TaskRow) {
        if let Some(row) = self.0.get(&kind.tag) {
            row.sent.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn ran(&self, kind: TaskRow, done: bool) {
        if let Some(row) = self.0.get(&kind.tag) {
            let count = if done { &row.done } else { &row.refused };
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The counts of all kinds, in the table's order.
    pub(crate) fn all(&self) -> impl Iterator<Item = TaskCount> {
        ClusterTask::ROWS.iter().filter_map(|kind| {
            self.0.get(&kind.tag).map(|row| TaskCount {
                label: kind.label,
                sent: row.sent.load(Ordering::Relaxed),
                done: row.done.load(Ordering::Relaxed),
                refused: row.refused.load(Ordering::Relaxed),
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_a_row_of_its_own() {
        let counts = Counts::default();
        for kind in ClusterTask::ROWS {
            counts.sent(*kind);
            counts.ran(*kind, true);
        }
        let expected = ClusterTask::ROWS.iter().map(|kind| TaskCount {
            label: kind.label,
            sent: 1,
            done: 1,
            refused: 0,
        });
        assert_eq!(Vec::from_iter(counts.all()), Vec::from_iter(expected));
    }
}
