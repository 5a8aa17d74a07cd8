//! PURE: the health conditions of a reachable database.

use std::time::Duration;

use tokio::time::Instant;

use althing_storage::postgres::Status;

use crate::conditions::{Condition, Severity, Topic};

/// A full disk accepts some writes after each vacuum, so the condition must outlast the gaps between rejections.
const FULL_PERIOD: Duration = Duration::from_mins(1);
/// How long lost commits are listed.
const LOSS_PERIOD: Duration = Duration::from_hours(1);

/// The recent incidents of the database.
#[derive(Default)]
pub(super) struct Trouble {
    full_at: Option<Instant>,
    lost_at: Option<Instant>,
    losses: u64,
}

impl Trouble {
    /// Records `status`, and returns the current conditions.
    pub(super) fn update(&mut self, status: &Status, now: Instant) -> Vec<Condition> {
        if status.is_full {
            self.full_at = Some(now);
        }
        let losses = status.losses + u64::from(status.has_lost_before_start);
        if std::mem::replace(&mut self.losses, losses) < losses {
            self.lost_at = Some(now);
        }

        let mut found = Vec::new();
        if self.full_at.is_some_and(|at| now < at + FULL_PERIOD) {
            let summary = "The database's disk is full, so new messages are being rejected.";
            let fix = "Enlarge the disk of the PostgreSQL server.";
            found.push(Condition::new(Topic::Database, Severity::Critical, summary, fix).about("full"));
        }
        if self.lost_at.is_some_and(|at| now < at + LOSS_PERIOD) {
            let summary = "The database was rolled back and has lost acknowledged changes.";
            let fix = "Repeat recent account changes, and check durability with `althing check database`.";
            found.push(Condition::new(Topic::Database, Severity::Warning, summary, fix).about("rollback"));
        }
        let risks: Vec<&str> = status.durability.iter().flat_map(|settings| settings.warnings()).collect();
        if !risks.is_empty() {
            let summary = "The database's settings do not make commits durable.";
            let fix = format!("In PostgreSQL, {}.", risks.join("; "));
            found.push(Condition::new(Topic::Database, Severity::Warning, summary, fix).about("durability"));
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brief_incidents_stay_listed_and_then_clear() {
        let mut trouble = Trouble::default();
        let start = Instant::now();
        let mut subjects = |is_full: bool, elapsed: Duration| -> Vec<String> {
            let status = Status { is_full, losses: 1, ..Status::default() };
            trouble.update(&status, start + elapsed).into_iter().filter_map(|found| found.subject).collect()
        };
        assert_eq!(subjects(true, Duration::ZERO), ["full", "rollback"]);
        assert_eq!(subjects(false, FULL_PERIOD / 2), ["full", "rollback"]);
        assert_eq!(subjects(false, FULL_PERIOD), ["rollback"]);
        assert!(subjects(false, LOSS_PERIOD).is_empty());
    }
}
