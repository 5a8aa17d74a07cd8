//! All queues, buffers and tables that others can fill: their limits, what happens when they are full, and their metrics.
//!
//! `docs/reference/queues.md` is generated from this table (`althing reference queues`). The tidy test searches the sources for
//! code that creates a queue, and each of these places must be in a row here ([`Queue::held`]).

pub mod nodes;
pub mod strangers;

use std::fmt::Write as _;

/// One row. Its texts are Markdown.
#[derive(Debug, Clone, Copy)]
pub struct Queue {
    /// What can be filled.
    pub what: &'static str,
    /// The limit, and where it is defined.
    pub bound: &'static str,
    /// What happens when the limit is reached.
    pub full: &'static str,
    /// The metric for the queue, or the reason why there is none.
    pub metric: &'static str,
    /// Where the queue is: a source file, and a word in the line that creates it or declares its field.
    pub held: &'static [(&'static str, &'static str)],
}

/// A row without a place in the sources, for a limit on something that is not a queue.
const fn queue(what: &'static str, bound: &'static str, full: &'static str, metric: &'static str) -> Queue {
    Queue { what, bound, full, metric, held: &[] }
}

impl Queue {
    /// Adds the places in the sources to the row.
    const fn held(mut self, held: &'static [(&'static str, &'static str)]) -> Queue {
        self.held = held;
        self
    }
}

/// All rows.
pub fn all() -> impl Iterator<Item = &'static Queue> {
    strangers::STRANGERS.iter().chain(nodes::NODES)
}

/// The text of `docs/reference/queues.md`.
#[must_use]
pub fn markdown() -> String {
    let mut out = "# Queues and limits\n\n\
         Made by `althing reference queues`; do not edit.\n\n\
         Each queue, buffer and table that others can fill, its bound, and what happens when it is full.\n\n"
        .to_owned();
    push_table(&mut out, strangers::STRANGERS);
    out.push_str("\nBetween the nodes of a cluster:\n\n");
    push_table(&mut out, nodes::NODES);
    out
}

fn push_table(out: &mut String, rows: &[Queue]) {
    out.push_str("| what fills | bound | when full | metric |\n|---|---|---|---|\n");
    for Queue { what, bound, full, metric, .. } in rows {
        // Writing to a string cannot fail.
        let _ = writeln!(out, "| {what} | {bound} | {full} | {metric} |");
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use althing_base::metrics::{CLUSTER_METRICS, METRICS};

    use super::*;

    fn read(path: &str) -> String {
        let root = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
        std::fs::read_to_string(root.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    #[test]
    fn the_tables_are_up_to_date() {
        assert_eq!(read("docs/reference/queues.md"), markdown(), "run `make fix`");
    }

    #[test]
    fn each_row_is_whole_and_stands_once() {
        let mut seen = BTreeSet::new();
        for row in all() {
            for text in [row.what, row.bound, row.full, row.metric] {
                assert!(!text.is_empty() && !text.contains(['|', '\n']), "{row:?}");
            }
            assert!(seen.insert(row.what), "twice: {}", row.what);
        }
    }

    #[test]
    fn each_metric_of_a_row_exists() {
        let known: BTreeSet<&str> = METRICS.iter().chain(CLUSTER_METRICS).map(|metric| metric.name).collect();
        for row in all() {
            let names = row.metric.split('`').skip(1).step_by(2);
            for name in names.filter(|name| name.starts_with("althing_")) {
                assert!(known.contains(name), "{name}, of: {}", row.what);
            }
        }
    }

    #[test]
    fn each_place_is_where_its_row_says() {
        for (path, word) in all().flat_map(|row| row.held) {
            assert!(read(path).contains(word), "{path} has no {word}");
        }
    }
}
