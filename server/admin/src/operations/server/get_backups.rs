//! Describes the backup schedule and recent backups.

use althing_services::backup::continuous;
use althing_services::backup::last::{self, Results};
use althing_services::backup::schedule::next_due;
use althing_storage::BackupRun;

use crate::operations::prelude::*;

/// Get the backup schedule and history
///
/// The history has the last 30 attempts. It includes backups that have been deleted since. With continuous backups, it has the
/// bases and the requested points, but not the point of each minute.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetBackups {}

/// The schedule and the history.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Backups {
    /// Null unless `backup.destination` is set.
    pub schedule: Option<BackupSchedule>,
    /// When the last complete backup ended, or the newest restorable point if that is later. Null if there is none.
    pub last_success: Option<Time>,
    /// Recent attempts, the newest first.
    pub runs: Vec<ListedBackup>,
}

/// The settings for scheduled backups.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct BackupSchedule {
    /// The folder or bucket.
    pub destination: String,
    /// Hours between backups.
    pub interval_hours: u32,
    /// The number of scheduled backups that are kept. Manual ones are counted separately.
    pub keep: usize,
    /// Whether they are encrypted.
    pub is_encrypted: bool,
    /// When the next one is due; with continuous backups, the next base.
    pub next: Option<Time>,
}

/// The result of a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BackupStatus {
    /// It has not ended yet.
    Running,
    /// It succeeded.
    Complete,
    /// It can be restored, but lacks data or has not replaced older backups.
    Warning,
    /// It produced no verified backup.
    Failed,
}

/// An attempt to make a backup.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ListedBackup {
    /// Its result.
    pub status: BackupStatus,
    /// The number of the last request before it began. Null if `althing backup FILE` made it.
    pub request: Option<u32>,
    /// The node that made or reported it.
    pub node: String,
    /// When it began.
    pub began: Time,
    /// When it ended. Null while it is running.
    pub ended: Option<Time>,
    /// Its path or URL, or only the destination if it is running or has failed. Empty for standard output.
    pub location: String,
    /// The number of accounts in it.
    pub accounts: u64,
    /// The number of uploaded files in it.
    pub files: u64,
    /// Its size before encryption.
    pub bytes: u64,
    /// Whether it is encrypted.
    pub is_encrypted: bool,
    /// The reason for a warning or failure.
    pub problem: Option<String>,
}

impl From<BackupRun> for ListedBackup {
    fn from(run: BackupRun) -> Self {
        let status = match (run.ended, &run.error, &run.warning) {
            (None, ..) => BackupStatus::Running,
            (_, Some(_), _) => BackupStatus::Failed,
            (_, None, Some(_)) => BackupStatus::Warning,
            (_, None, None) => BackupStatus::Complete,
        };
        ListedBackup {
            status,
            request: run.request,
            node: run.node,
            began: Time(run.began),
            ended: run.ended.map(Time),
            location: run.location,
            accounts: run.accounts,
            files: run.files,
            bytes: run.bytes,
            is_encrypted: run.is_encrypted,
            problem: run.error.or(run.warning),
        }
    }
}

impl Operation for GetBackups {
    type Output = Backups;

    const SPEC: Spec = Spec::get("get_backups", "/v1/backups", Scope::ServerRead);

    async fn run(self, call: &Call<'_>) -> Result<Backups, Error> {
        let Results { last_success, history } = last::refresh(call.node).await?;
        let config = call.node.config().backup.clone();
        let now = call.node.now();
        let next = match continuous::state(call.node).await? {
            Some(state) => state.next_base(&config, now),
            None => next_due(&config, &history, now),
        };
        let schedule = config.destination.as_ref().map(|destination| BackupSchedule {
            destination: destination.display().to_string(),
            interval_hours: config.interval_hours,
            keep: config.keep,
            is_encrypted: !config.recipients.is_empty(),
            next: Some(Time(next)),
        });
        let runs = history.runs.into_iter().map(ListedBackup::from).collect();
        Ok(Backups { schedule, last_success: last_success.map(Time), runs })
    }
}
