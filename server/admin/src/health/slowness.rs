//! The conditions for a node that makes chats wait, or whose disk is slow (promise 32).
//!
//! The node looks at each stage once in a round. Problems are counted in rounds, so that one stall of the machine, an election or a
//! restart raises nothing, however many chats it delays.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_base::metrics::{ChatMetrics, ChatStage, StageNumbers};
use althing_cluster::raft::FlushTimes;
use althing_cluster::tick;
use althing_engine::core::context::NodeContext;
use althing_engine::routing::failover;
use althing_services::conditions::{self, Condition, Severity, Topic};

use crate::operations::Operations;

const ROUND: Duration = Duration::from_secs(5);
/// A round is slow if at least one of this many operations is.
const SLOW_ONE_IN: u64 = 4;
/// Of the rounds with any operations, this many of the latest are judged.
const JUDGED_ROUNDS: usize = 6;
/// A problem needs this many slow rounds among them, with this many slow operations in all.
const MIN_SLOW_ROUNDS: usize = 4;
const MIN_SLOW_OPERATIONS: u64 = 5;
/// A round is forgotten after this many others, which is two minutes.
const REMEMBERED_ROUNDS: u64 = 24;
/// A stage is stuck if it has an operation of this age in two consecutive rounds.
const STUCK_AFTER: Duration = Duration::from_secs(10);

/// Keeps the conditions of this node current. Runs until it is dropped.
pub(super) async fn watch(node: &NodeContext) {
    let Ok(operations) = Operations::of(node) else { return };
    let name = node.config().node.name.clone();
    let has_database = operations.members.database.is_some();
    let mut stages = BTreeMap::<&str, History>::new();
    let mut disk = History::default();

    loop {
        tick::wait(ROUND).await;
        let mut found = Vec::new();

        // An outage has its own condition, and says nothing about the speed afterwards.
        let is_serving = node.lease.holds() && !failover::is_active(node) && !*node.stopping.borrow();
        for numbers in node.metrics.chats.numbers() {
            let history = stages.entry(numbers.name).or_default();
            history.add(Reading { count: numbers.count, slow: numbers.slow, oldest: numbers.oldest });
            if !is_serving {
                history.forget();
            }
            found.extend(history.problem().map(|problem| of_stage(&numbers, problem, &name, has_database)));
        }

        disk.add(read_flushes(&operations));
        found.extend(disk.problem().map(|problem| of_disk(problem, &name)));

        conditions::set(node, Topic::Slowness, found);
    }
}

/// Whether `condition` says that chats are waiting for commits. The subject is the stage's stable name.
pub(super) fn is_about_commits(condition: &Condition) -> bool {
    condition.is(Topic::Slowness) && condition.subject.as_deref() == Some("commit")
}

/// The logs of both groups are on the same disk, so their flushes are added up.
fn read_flushes(operations: &Operations) -> Reading {
    let mut reading = Reading::default();
    for (_, times) in operations.members.cluster.iter().flat_map(|cluster| cluster.flush_times()) {
        let numbers = times.numbers();
        reading.count += numbers.count;
        reading.slow += numbers.slow;
        reading.oldest = reading.oldest.max(numbers.running);
    }
    reading
}

/// The operations of a stage or a disk since the node started, and the age of the oldest unfinished one.
#[derive(Debug, Clone, Copy, Default)]
struct Reading {
    count: u64,
    slow: u64,
    oldest: Duration,
}

/// A round in which operations have ended.
#[derive(Debug)]
struct Round {
    number: u64,
    count: u64,
    slow: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Problem {
    /// `slow` of `count` recent operations were slow.
    Slow { slow: u64, count: u64 },
    /// An operation has been running for this long.
    Stuck(Duration),
}

/// PURE: the recent rounds of a stage or a disk.
#[derive(Debug, Default)]
struct History {
    last: Reading,
    round_number: u64,
    /// At most [`JUDGED_ROUNDS`], the latest first.
    rounds: Vec<Round>,
    stuck_rounds: u32,
}

impl History {
    fn add(&mut self, reading: Reading) {
        let count = reading.count.saturating_sub(self.last.count);
        let slow = reading.slow.saturating_sub(self.last.slow).min(count);
        self.last = reading;
        self.round_number += 1;

        if count > 0 {
            self.rounds.insert(0, Round { number: self.round_number, count, slow });
        }
        self.rounds.truncate(JUDGED_ROUNDS);
        self.rounds.retain(|round| self.round_number - round.number < REMEMBERED_ROUNDS);

        self.stuck_rounds =
            if reading.oldest >= STUCK_AFTER { self.stuck_rounds.saturating_add(1) } else { 0 };
    }

    fn forget(&mut self) {
        self.rounds.clear();
        self.stuck_rounds = 0;
    }

    fn problem(&self) -> Option<Problem> {
        if self.stuck_rounds >= 2 {
            return Some(Problem::Stuck(self.last.oldest));
        }

        let slow_rounds = Vec::from_iter(self.rounds.iter().filter(|it| it.slow * SLOW_ONE_IN >= it.count));
        let slow: u64 = slow_rounds.iter().map(|round| round.slow).sum();
        let count: u64 = slow_rounds.iter().map(|round| round.count).sum();
        let is_lasting = slow_rounds.len() >= MIN_SLOW_ROUNDS && slow >= MIN_SLOW_OPERATIONS;
        is_lasting.then_some(Problem::Slow { slow, count })
    }
}

fn of_stage(numbers: &StageNumbers, problem: Problem, node: &str, has_database: bool) -> Condition {
    let (cause, fix) = match numbers.stage {
        ChatStage::Filters => (
            "the filters",
            "Check the services at the URLs in [[filters.rules]]. The metric althing_filter_question_duration_seconds has their response times.",
        ),
        ChatStage::Plugins => (
            "plug-ins",
            "The metric althing_plugin_call_duration_seconds names the slow plug-in. Check the services that it calls, or run `althing plugin disable NAME`.",
        ),
        ChatStage::Admission => (
            "admission to the store",
            "Check the account directory and the load on the store. The metric althing_admission_wait_seconds tells them apart.",
        ),
        ChatStage::Commit if has_database => (
            "the database to commit",
            "Run `althing check database` on that node, and check the database's load, disk and standbys.",
        ),
        ChatStage::Commit => (
            "the store to commit",
            "Check the disk and the CPU of each node that has the store, and the network between them. `althing stats --top` lists the busiest accounts.",
        ),
        ChatStage::Handover => (
            "the nodes of their recipients",
            "Run `althing cluster status` on that node, and check the CPU of the other nodes and the network between them.",
        ),
    };

    let summary = match problem {
        Problem::Slow { slow, count } => {
            let limit = ChatMetrics::SLOW.as_millis();
            format!(
                "Chats on {node} are slow: {slow} of {count} recently waited over {limit} ms for {cause}."
            )
        }
        Problem::Stuck(age) => {
            format!("Chats on {node} are stuck: one has been waiting {} s for {cause}.", age.as_secs())
        }
    };
    Condition::new(Topic::Slowness, Severity::Warning, summary, fix).on(node).about(numbers.name)
}

fn of_disk(problem: Problem, node: &str) -> Condition {
    let finding = match problem {
        Problem::Slow { slow, count } => {
            format!("{slow} of {count} recent flushes took over {} ms", FlushTimes::SLOW.as_millis())
        }
        Problem::Stuck(age) => format!("a flush has been running for {} s", age.as_secs()),
    };

    let summary =
        format!("The disk of {node} is slow: {finding}. Users wait whenever the quorum needs this node.");
    let fix = "Check that disk's health, its I/O limits and its other users, or replace it. Do this before you restart another replica.";
    Condition::new(Topic::Slowness, Severity::Warning, summary, fix).on(node).about("disk")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds `rounds` rounds, in each of which `slow` of `count` operations are slow.
    fn run(history: &mut History, rounds: u64, slow: u64, count: u64) -> Option<Problem> {
        for _ in 0..rounds {
            let last = history.last;
            history.add(Reading {
                count: last.count + count,
                slow: last.slow + slow,
                oldest: Duration::ZERO,
            });
        }
        history.problem()
    }

    /// Promise 32.
    #[test]
    fn a_stall_a_few_outliers_or_too_few_chats_are_no_problem() {
        assert_eq!(run(&mut History::default(), 3, 10_000, 10_000), None);
        assert_eq!(run(&mut History::default(), 100, 10, 100), None);
        assert_eq!(run(&mut History::default(), 4, 1, 1), None);
    }

    #[test]
    fn a_lasting_problem_clears_when_chats_are_fast_or_have_ceased() {
        let mut history = History::default();
        assert_eq!(run(&mut history, 100, 0, 10_000), None);
        assert_eq!(run(&mut history, 4, 2, 3), Some(Problem::Slow { slow: 8, count: 12 }));
        assert_eq!(run(&mut history, 3, 0, 1), None);

        assert!(run(&mut history, 6, 2, 2).is_some());
        assert_eq!(run(&mut history, REMEMBERED_ROUNDS, 0, 0), None);
    }

    #[test]
    fn a_stage_is_stuck_only_if_it_still_is_in_the_next_round() {
        let mut history = History::default();
        let stuck = Reading { oldest: STUCK_AFTER, ..Reading::default() };
        history.add(stuck);
        assert_eq!(history.problem(), None);
        history.add(stuck);
        assert_eq!(history.problem(), Some(Problem::Stuck(STUCK_AFTER)));
        assert_eq!(run(&mut history, 1, 1, 1), None);
    }
}
