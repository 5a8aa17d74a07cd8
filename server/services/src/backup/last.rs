//! The results of recent backups: in the store, in the metrics, and as health conditions.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use althing_base::config::{Backend, Config};
use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_proto::time::Timestamp;
use althing_storage::{
    BackupHistory, BackupRun, ChangeBackupHistory, GetBackupHistory, GetDeletedBackups, GetLastBackup,
    PutDeletedBackups, RecordBackup, StorageError,
};

use super::continuous;
use super::repository::{ForeignChains, Relation, State};
use super::space::would_store_uploads_twice;
use crate::conditions::{self, Condition, Severity, Topic};
use crate::deployment::BackupJob;

/// Interval at which a node looks for backups that were made through other nodes.
const READ_INTERVAL: Duration = Duration::from_mins(1);
/// The same with a schedule. Until every node has read a new result, the health list still has the old problem.
const SCHEDULE_READ_INTERVAL: Duration = Duration::from_secs(5);
/// The same limit as in the alert `AlthingBackupOld`.
const MAX_AGE: Duration = Duration::from_hours(2 * 24);
/// The age at which the newest point is overdue, if each minute should have one.
const MAX_POINT_AGE: Duration = Duration::from_mins(5);
/// Maximum number of deleted backups that the store lists.
const MAX_DELETED: usize = 30;

/// The stored results.
#[derive(Debug, Default)]
pub struct Results {
    /// The time of the last complete backup.
    pub last_success: Option<Timestamp>,
    /// The recent runs, and the state of the schedule.
    pub history: BackupHistory,
}

/// Records that a backup is complete now.
pub async fn record(node: &NodeContext) -> Result<(), StorageError> {
    node.storage.run(RecordBackup { time: node.now() }).await?;
    refresh(node).await.map(drop)
}

/// Adds a backup to the history, or updates it.
pub async fn record_run(node: &NodeContext, run: BackupRun) -> Result<(), StorageError> {
    node.storage.run(ChangeBackupHistory::Record(Box::new(run))).await?;
    refresh(node).await.map(drop)
}

/// The backups that the server has deleted, each with the time and its location. The last deletion comes first.
pub async fn deleted(node: &NodeContext) -> Result<Vec<(Timestamp, String)>, StorageError> {
    node.storage.ask(GetDeletedBackups).await
}

/// Adds to the [`deleted`] backups. Only the node with the schedule calls this.
pub(super) async fn record_deleted(
    node: &NodeContext,
    locations: &[String],
    time: Timestamp,
) -> Result<(), StorageError> {
    if locations.is_empty() {
        return Ok(());
    }
    let earlier = deleted(node).await?;
    let all = locations.iter().rev().map(|location| (time, location.clone())).chain(earlier);
    let change = PutDeletedBackups(all.take(MAX_DELETED).collect());
    node.storage.run(change).await
}

/// Reads the results, and updates this node's metric and conditions.
pub async fn refresh(node: &NodeContext) -> Result<Results, StorageError> {
    let last_success = node.storage.ask(GetLastBackup).await?;
    let history = node.storage.ask(GetBackupHistory).await?;
    let mut results = Results { last_success, history };

    let config = node.config();
    let state = continuous::state(node).await?;
    let mut restorable = results.last_success;
    let mut max_age = MAX_AGE;
    if let Some(state) = &state {
        restorable = state.restorable_at;
        results.last_success = results.last_success.max(restorable);
        max_age = if state.has_pieces() { MAX_POINT_AGE } else { MAX_AGE };
    }
    let seconds = |time: Option<Timestamp>| time.map_or(0, |time| (time.as_millis() / 1000).cast_signed());
    let metrics = &node.metrics.upkeep;
    metrics.last_backup.set(seconds(results.last_success));
    metrics.restorable_point.set(seconds(restorable));
    metrics
        .restorable_max_age
        .set(config.backup.destination.as_ref().map_or(0, |_| max_age.as_secs().cast_signed()));
    let job = BackupJob::from_environment();
    conditions::set(
        node,
        Topic::Backup,
        results.conditions(&config, job.as_ref(), state.as_ref(), node.now()),
    );
    Ok(results)
}

/// Keeps the metric and the conditions up to date. Never returns.
pub async fn follow(node: Arc<NodeContext>) {
    let round = async || {
        if !node.lease.holds() {
            return Ok(Next::NotReady);
        }
        let is_enabled = refresh(&node).await?.history.enabled_at.is_some();
        let has_schedule =
            node.config().backup.destination.is_some() || BackupJob::from_environment().is_some();
        // The node that runs the schedule may lack the setting. The missing backups must raise a warning then too.
        if !is_enabled && has_schedule {
            node.storage.run(ChangeBackupHistory::Enable(node.now())).await?;
        }
        Ok(if has_schedule { Next::After(SCHEDULE_READ_INTERVAL) } else { Next::Interval })
    };
    Job::new("last_backup", READ_INTERVAL, Scope::EveryNode).run(&node, round).await;
}

impl Results {
    /// PURE.
    fn conditions(
        &self,
        config: &Config,
        job: Option<&BackupJob>,
        continuous: Option<&State>,
        now: Timestamp,
    ) -> Vec<Condition> {
        let mut found = Vec::new();
        if let Some((foreign, destination)) =
            continuous.and_then(|state| state.foreign).zip(config.backup.destination.as_ref())
        {
            found.push(foreign_condition(foreign, destination));
            // The other conditions advise `althing backup`, which would end the wait.
            if foreign.relation == Relation::Awaited {
                return found;
            }
        }

        let mut add = |subject: &str, severity: Severity, summary: &str, fix: &str| {
            found.push(Condition::new(Topic::Backup, severity, summary, fix).about(subject));
        };
        let destination = config.backup.destination.as_ref();
        let by_job = job.map(|job| {
            format!("The CronJob {} makes the backups. To run it now: `{}`.", job.name, job.start_command())
        });
        let (start, retry) = match (destination, by_job.as_deref()) {
            (Some(_), _) => {
                ("Run `althing backup` to make one now.", "Fix the cause, then run `althing backup`.")
            }
            (None, Some(advice)) => (advice, advice),
            (None, None) => (
                "Set backup.destination to schedule backups, or check the timer or CronJob that makes them.",
                "Fix the cause, then make another backup.",
            ),
        };

        // A manual backup to another place does not hide a failing schedule.
        let scheduled = self.history.scheduled().find(|run| destination.is_some() && run.ended.is_some());
        let latest = self.history.runs.iter().find(|run| run.ended.is_some());
        let problem = scheduled.into_iter().chain(latest).find_map(|run| match (&run.error, &run.warning) {
            (Some(error), _) => Some(format!("The last backup to {} failed: {error}.", run.location)),
            (None, warning) => {
                warning.as_ref().map(|text| format!("The last backup needs attention: {text}."))
            }
        });
        // The writer retries within seconds, and most of its attempts are not in the history.
        let problem = continuous.map_or(problem, |state| continuous_problem(state, now));
        let is_enabled = destination.is_some() || job.is_some();
        let since = self.last_success.or(if is_enabled { self.history.enabled_at } else { None });
        if let Some(summary) = problem {
            add("result", Severity::Warning, &summary, retry);
        } else if since.is_some_and(|time| now.since(time) > MAX_AGE) {
            add("result", Severity::Warning, "No backup has succeeded for more than two days.", start);
        } else if self.last_success.is_none() && config.storage.backend != Backend::Memory {
            add("result", Severity::Notice, "This server has not made a backup yet.", start);
        }

        if destination.is_some_and(|path| path.starts_with(&config.node.data_dir))
            || scheduled.or(latest).is_some_and(|run| run.is_on_data_disk)
        {
            let mut summary = "Backups are on the data disk, and would be lost with it.".to_owned();
            if would_store_uploads_twice(config) {
                summary += " That disk also stores every upload twice.";
            }
            let fix = "Set backup.destination to a bucket or another disk, then run `althing reload` and `althing backup`.";
            add("location", Severity::Notice, &summary, fix);
        }
        found
    }
}

/// PURE: the condition about the chains of other servers in the destination.
fn foreign_condition(foreign: ForeignChains, destination: &Path) -> Condition {
    let destination = destination.display();
    let time = foreign.last_point.to_xep0082();
    let deletion = format!("delete {} there, and run `althing backup`", foreign.folders());
    let condition = |severity, summary: String, fix: String| {
        Condition::new(Topic::Backup, severity, summary, fix).about("servers")
    };

    match foreign.relation {
        Relation::Earlier => condition(
            Severity::Notice,
            format!(
                "{destination} still has the backups of an earlier server, up to {time}. They never expire."
            ),
            format!("Once you no longer need them, {deletion}."),
        ),
        Relation::Conflicting => condition(
            Severity::Warning,
            format!(
                "Another server has also written backups to {destination}, so a restore must name a chain. Its last point is \
                 {time}, in {}.",
                foreign.last_chain()
            ),
            format!(
                "If that server is still running, give it another backup.destination. Once you no longer need its backups, \
                 {deletion}."
            ),
        ),
        Relation::Awaited => condition(
            Severity::Warning,
            format!(
                "This server is unused and writes no backups, because {destination} has those of another server with its \
                 domain, up to {time}."
            ),
            format!(
                "To restore them, run `althing restore {destination}` (restore.at=latest in the chart). To start over \
                 without them, run `althing backup`."
            ),
        ),
    }
}

/// PURE: the summary of a warning about continuous backups, with the age of their newest point.
fn continuous_problem(state: &State, now: Timestamp) -> Option<String> {
    let age = state.restorable_at.or(state.active_at).map(|time| now.since(time));
    let newest = match state.restorable_at {
        Some(time) => format!("The newest restorable point is {}", time.to_xep0082()),
        None => "There is no restorable point".to_owned(),
    };
    let overdue = age.filter(|age| state.has_pieces() && *age > MAX_POINT_AGE);
    match (state.problem(), overdue) {
        (Some(problem), _) => Some(format!("{newest}. The continuous backups need attention: {problem}.")),
        (None, Some(age)) => Some(format!(
            "{newest}, and no backup has been written for {} minutes. The destination is slow or does not respond, or the leader \
             of the store lacks backup.continuous.",
            age.as_secs() / 60
        )),
        (None, None) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_that_is_old_or_never_ends_is_a_warning() {
        let start = Timestamp::from_millis(0);
        let mut config = Config::default();
        config.backup.destination = Some("s3://backups".into());
        let severities = |results: &Results| {
            [MAX_AGE, MAX_AGE * 2].map(|age| {
                results.conditions(&config, None, None, start.after(age)).first().map(|found| found.severity)
            })
        };
        let mut results = Results::default();
        results.history.enabled_at = Some(start);
        assert_eq!(severities(&results), [Some(Severity::Notice), Some(Severity::Warning)]);
        results.last_success = Some(start);
        assert_eq!(severities(&results), [None, Some(Severity::Warning)]);
    }

    #[test]
    fn a_cron_job_that_never_runs_is_a_warning() {
        let job =
            BackupJob { namespace: "chat".into(), name: "nightly".into(), schedule: "0 3 * * *".into() };
        let start = Timestamp::from_millis(0);
        let mut results = Results::default();
        results.history.enabled_at = Some(start);
        let found = results.conditions(&Config::default(), Some(&job), None, start.after(MAX_AGE * 2));
        assert_eq!(found[0].severity, Severity::Warning);
        assert!(found[0].fix.contains("--from=cronjob/nightly"), "{found:?}");
    }
}
