//! Requests a backup to the configured destination.

use althing_services::deployment::BackupJob;
use althing_storage::ChangeBackupHistory;

use crate::operations::prelude::*;

/// Make a backup now
///
/// The backup goes to `backup.destination` and replaces no scheduled one: manual backups count towards `backup.keep` separately. It
/// begins within seconds, or after the one that is in progress. In the history, its `request` is at least the number in the
/// response.
///
/// With continuous backups, the server writes a point at once, or a base if it needs one.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StartBackup {}

/// A backup request.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
pub struct RequestedBackup {
    /// Its number.
    pub request: u32,
}

impl Operation for StartBackup {
    type Output = RequestedBackup;

    // Repeated calls rotate out the older manual backups, so no narrower scope allows them.
    const SPEC: Spec = Spec::post("start_backup", "/v1/backups", Scope::All).errors(&[ErrorKind::Conflict]);

    async fn run(self, call: &Call<'_>) -> Result<RequestedBackup, Error> {
        if call.node.config().backup.destination.is_none() {
            return Err(Error::conflict(match BackupJob::from_environment() {
                Some(job) => format!("a CronJob makes this server's backups: run `{}`", job.start_command()),
                None => "backup.destination is not set: set it, or run `althing backup FILE`".to_owned(),
            }));
        }
        Ok(RequestedBackup { request: call.node.storage.run(ChangeBackupHistory::Request).await? })
    }
}
