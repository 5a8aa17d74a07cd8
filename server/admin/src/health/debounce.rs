//! PURE: decides when a change has lasted long enough for a notification.
//!
//! Delays are counted in polls, so neither a clock step nor a paused process shortens them.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_services::conditions::{Condition, Severity, Topic};

use super::ledger::{Entry, Ledger, Step};
use super::report::Survey;

/// The delay between two polls.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Longer than a leader election.
const CRITICAL_POLLS: u32 = 4;
/// Longer than the restart of a node.
const WARNING_POLLS: u32 = 60;
/// The absence after which a condition is resolved.
const CLEAR_POLLS: u32 = 6;
/// The same for a flapping condition.
const FLAPPING_CLEAR_POLLS: u32 = 180;
/// The same for a job. After a restart or failover, a cleanup job needs two rounds of 10 minutes to be seen failing again.
const JOB_CLEAR_POLLS: u32 = 300;

/// The recent polls of one condition, at one severity or above.
#[derive(Default)]
struct Streak {
    /// Short gaps do not reset it, or an intermittent problem would never be announced.
    present: u32,
    /// Consecutive polls without it.
    absent: u32,
}

/// The notifier's memory of recent polls.
#[derive(Default)]
pub(super) struct Debounce(BTreeMap<(String, Severity), Streak>);

impl Debounce {
    /// Counts a poll, and returns the changes to announce. A server that `is_starting` gets more time to form a quorum.
    pub(super) fn observe(
        &mut self,
        survey: &Survey,
        ledger: &Ledger,
        is_starting: bool,
    ) -> Vec<(Condition, Step)> {
        let current: BTreeMap<String, &Condition> =
            survey.report.conditions.iter().map(|found| (found.key(), found)).collect();
        let announced: BTreeMap<String, &Entry> =
            ledger.active().map(|(key, entry)| (key.clone(), entry)).collect();
        for key in current.keys().chain(announced.keys()) {
            for level in [Severity::Warning, Severity::Critical] {
                self.0.entry((key.clone(), level)).or_default();
            }
        }

        let mut due: BTreeMap<String, Severity> = BTreeMap::new();
        for ((key, level), mut streak) in std::mem::take(&mut self.0) {
            let entry = announced.get(&key).copied().filter(|entry| entry.condition.severity >= level);
            if current.get(&key).is_some_and(|found| found.severity >= level) {
                streak = Streak { present: streak.present.saturating_add(1), absent: 0 };
            } else if entry.is_none_or(|entry| is_observable(&entry.condition, survey)) {
                streak.absent += 1;
            }

            let clear_polls = match entry {
                Some(entry) if entry.condition.is(Topic::Job) => JOB_CLEAR_POLLS,
                Some(entry) if entry.is_flapping => FLAPPING_CLEAR_POLLS,
                _ => CLEAR_POLLS,
            };
            if streak.absent >= clear_polls {
                continue;
            }

            let raise_polls =
                if level == Severity::Critical && !is_starting { CRITICAL_POLLS } else { WARNING_POLLS };
            if entry.is_some() || (streak.absent == 0 && streak.present >= raise_polls) {
                // The higher level comes later, and replaces the lower one.
                due.insert(key.clone(), level);
            }
            self.0.insert((key, level), streak);
        }

        let mut changes = Vec::new();
        for (key, found) in &current {
            let before = announced.get(key).map(|entry| entry.condition.severity);
            if due.get(key) == Some(&found.severity) && before != Some(found.severity) {
                let step = if before < Some(found.severity) { Step::Raised } else { Step::Lowered };
                changes.push((Condition::clone(found), step));
            }
        }
        for (key, entry) in &announced {
            // A condition that has passed through a warning on its way out is resolved in one step.
            let is_fading = !current.contains_key(key) && due.get(key) < Some(&entry.condition.severity);
            if is_fading || !due.contains_key(key) {
                changes.push((entry.condition.clone(), Step::Resolved));
            }
        }
        changes
    }
}

/// Whether the absence of `condition` means anything. A node that has died of its full disk no longer reports it.
fn is_observable(condition: &Condition, survey: &Survey) -> bool {
    let is_silent = condition.node.as_ref().is_some_and(|node| survey.report.silent_nodes.contains(node));
    // A missing replica is reported by the other nodes.
    survey.is_serving && (!is_silent || condition.is(Topic::Replicas))
}

#[cfg(test)]
mod tests {
    use althing_proto::time::Timestamp;

    use super::super::report::{NodeHealth, combine};
    use super::Step::{Lowered, Raised, Resolved};
    use super::*;

    fn changes(polls: &str) -> Vec<(usize, Step)> {
        changes_of(Topic::Disk, polls)
    }

    /// The changes and their positions for one poll per character: `c`ritical, `w`arning, `n`otice, `.` healthy, `?` silent.
    /// `!` is critical, and seen by a new notifier.
    fn changes_of(topic: Topic, polls: &str) -> Vec<(usize, Step)> {
        let mut debounce = Debounce::default();
        let mut ledger = Ledger::default();
        let mut all = Vec::new();
        for (index, poll) in polls.chars().enumerate() {
            let severity = match poll {
                'c' | '!' => Some(Severity::Critical),
                'w' => Some(Severity::Warning),
                'n' => Some(Severity::Notice),
                _ => None,
            };
            if poll == '!' {
                debounce = Debounce::default();
            }
            let found = severity.map(|it| Condition::new(topic, it, format!("{index} MiB"), "").on("a"));
            let name = String::from(if poll == '?' { "b" } else { "a" });
            let node =
                NodeHealth { name, has_lease: true, is_serving: true, conditions: Vec::from_iter(found) };
            for (condition, step) in
                debounce.observe(&combine(vec![node], vec!["a".to_owned()]), &ledger, false)
            {
                ledger.record(condition, step, Default::default(), Timestamp::from_millis(0));
                all.push((index, step));
            }
        }
        all
    }

    #[test]
    fn notices_elections_and_restarts_are_not_announced() {
        assert!(changes(&"n".repeat(100)).is_empty());
        assert!(changes(&"ccc......".repeat(30)).is_empty());
        assert!(changes(&"w".repeat(59)).is_empty());
    }

    #[test]
    fn each_lasting_change_is_announced_once() {
        assert_eq!(changes("cccc!cccc........."), [(3, Raised), (14, Resolved)]);
        assert_eq!(changes("ccccw........."), [(3, Raised), (9, Resolved)]);
        let polls = "w".repeat(60) + "ccccwwwwwwnnnnnn";
        assert_eq!(changes(&polls), [(59, Raised), (63, Raised), (69, Lowered), (75, Resolved)]);
    }

    #[test]
    fn intermittent_and_flapping_problems_cause_few_notifications() {
        assert_eq!(changes(&"c..".repeat(100)), [(9, Raised)]);
        assert_eq!(changes(&"cccc......".repeat(100)), [(3, Raised), (9, Resolved), (13, Raised)]);
    }

    #[test]
    fn recovery_is_announced_once_the_flapping_ends() {
        let polls = "cccc......cccc".to_owned() + &".".repeat(200);
        assert_eq!(changes(&polls).last(), Some(&(193, Resolved)));
    }

    #[test]
    fn a_job_that_has_not_run_since_a_restart_has_not_recovered() {
        let polls = "w".repeat(60) + &".".repeat(240) + "w" + &".".repeat(300);
        assert_eq!(changes_of(Topic::Job, &polls), [(59, Raised), (600, Resolved)]);
    }

    #[test]
    fn a_silent_node_has_not_recovered() {
        assert_eq!(changes("cccc??????????......"), [(3, Raised), (19, Resolved)]);
    }
}
