//! PURE: the condition for a log that is losing lines.

use std::time::Duration;

use althing_services::conditions::{Condition, Severity, Topic};

use crate::telemetry::queue::WriteStatus;

/// A reader that has taken no line for this long has stalled.
const STALLED_AFTER: Duration = Duration::from_secs(10);
/// How long a loss is listed after the log has recovered.
const LOSS_LIFETIME: Duration = Duration::from_hours(1);

/// The condition of the node called `node`, whose log has this status.
pub(super) fn condition(status: &WriteStatus, node: &str) -> Option<Condition> {
    let (severity, problem, fix) = if let Some(error) = &status.error {
        (
            Severity::Warning,
            format!("cannot write its log: {error}"),
            "Free space on the log's disk. If the program that reads the log has exited, restart it and the node.",
        )
    } else if status.blocked_for >= STALLED_AFTER {
        (
            Severity::Warning,
            format!("has been unable to write its log for {} s", status.blocked_for.as_secs()),
            "Check the program or the disk that receives the node's standard error.",
        )
    } else if status.has_unreported_gap {
        (
            Severity::Warning,
            "is dropping log lines, because they are read too slowly".to_owned(),
            "Check the program or the disk that receives the node's standard error, or log less with `althing log-level`.",
        )
    } else if status.since_last_drop.is_some_and(|age| age < LOSS_LIFETIME) {
        (
            Severity::Notice,
            "has dropped log lines in the last hour, and is writing its log again".to_owned(),
            "Search the node's log for \"log lines were dropped\" to find the gaps.",
        )
    } else {
        return None;
    };

    Some(Condition::new(Topic::Log, severity, format!("{node} {problem}."), fix).on(node))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_is_a_warning_before_lines_are_lost_and_an_old_loss_is_forgotten() {
        let severity = |status| condition(&status, "node-0").map(|found| found.severity);
        let blocked = |blocked_for| WriteStatus { blocked_for, ..WriteStatus::default() };
        assert_eq!(severity(blocked(Duration::from_secs(1))), None);
        assert_eq!(severity(blocked(STALLED_AFTER)), Some(Severity::Warning));

        let lost = |age| WriteStatus { dropped: 1, since_last_drop: Some(age), ..WriteStatus::default() };
        assert_eq!(severity(lost(Duration::from_secs(60))), Some(Severity::Notice));
        assert_eq!(severity(lost(LOSS_LIFETIME)), None);
    }
}
