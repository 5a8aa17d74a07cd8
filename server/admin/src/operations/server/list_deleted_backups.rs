//! Lists the backups that the server has deleted.

use althing_services::backup::last;

use crate::operations::prelude::*;

/// List the backups that the server has deleted
///
/// The list has the last 30 that were rotated out of `backup.destination`. Deletions by `althing backup --keep` are not included.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListDeletedBackups {}

/// Recently deleted backups.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct DeletedBackups {
    /// The backups, the last deletion first.
    pub backups: Vec<DeletedBackup>,
}

/// A backup that a newer one has replaced.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct DeletedBackup {
    /// Its former path or URL.
    pub location: String,
    /// When it was deleted: the `ended` time of the backup that replaced it.
    pub deleted: Time,
}

impl Operation for ListDeletedBackups {
    type Output = DeletedBackups;

    const SPEC: Spec = Spec::get("list_deleted_backups", "/v1/backups/deleted", Scope::ServerRead);

    async fn run(self, call: &Call<'_>) -> Result<DeletedBackups, Error> {
        let deleted = last::deleted(call.node).await?.into_iter();
        let backups =
            deleted.map(|(time, location)| DeletedBackup { location, deleted: Time(time) }).collect();
        Ok(DeletedBackups { backups })
    }
}
