//! Rules for the source tree, each with its reason. `tests/lint/tidy.rs` checks them.
//!
//! A new rule is a line in [`table`], or a function in [`checks`] if it needs code.

pub mod accounts;
pub mod blocking;
pub mod checks;
pub mod drops;
pub mod imports;
pub mod jobs;
pub mod layers;
pub mod modules;
pub mod queues;
pub mod races;
pub mod reads;
pub mod references;
pub mod sizes;
pub mod table;
pub mod tasks;
pub mod tree;
pub mod versions;

pub use tree::Tree;

/// A violation of a rule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    /// The path relative to the root of the tree, with the line number if there is one: `proto/src/jid.rs:12`.
    pub place: String,
    /// The problem and its solution.
    pub what: String,
}

impl Finding {
    fn new(place: impl Into<String>, what: impl Into<String>) -> Finding {
        Finding { place: place.into(), what: what.into() }
    }
}

/// Checks all rules and returns the violations.
pub fn inspect(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    checks::first_lines(tree, &mut findings);
    checks::lengths(tree, table::MAX_LINES, table::LONG_FILES, &mut findings);
    checks::words(tree, table::WORDS, &mut findings);
    checks::named_paths(tree, table::TOP_LEVEL, &mut findings);
    sizes::crate_sizes(tree, table::CODE, table::MAX_CRATE_LINES, &mut findings);
    sizes::crate_sizes(tree, &["server/node/src/"], table::MAX_NODE_LINES, &mut findings);
    for (folder, order) in table::LAYERS {
        layers::layers(tree, folder, order, &mut findings);
    }
    for folder in table::CODE {
        imports::cycles(tree, folder, table::MAX_CYCLE_FILES, &mut findings);
    }
    jobs::declared(tree, table::OTHER_JOBS, &mut findings);
    modules::registered(tree, &mut findings);
    queues::queues(tree, table::NOT_QUEUES, &mut findings);
    races::unawaited_reads(tree, &mut findings);
    reads::direct_reads(tree, table::DIRECT_READS, &mut findings);
    blocking::blocking_calls(tree, table::BLOCKING_CALLS, &mut findings);
    tasks::supervised(tree, table::UNSUPERVISED, &mut findings);
    versions::raw_comparisons(tree, table::VERSION_PLACES, &mut findings);
    accounts::raw_predicates(tree, table::ACCOUNT_PREDICATE_OWNERS, &mut findings);
    drops::unrecorded(tree, table::ROUTINE_DROPS, &mut findings);
    references::log_fields(tree, &mut findings);
    references::metrics(tree, &mut findings);
    findings.sort();
    findings
}
