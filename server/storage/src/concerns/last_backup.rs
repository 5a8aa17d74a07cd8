//! The results of recent backups, so that all nodes know them, also after a restart.

use crate::concern::prelude::*;
use crate::embedded::record::BACKUP_HEAD_KEY;
pub use crate::embedded::record::BackupHead;
use crate::keyspace::{Keyspace, RowContent};

/// `_`: the time. A restore keeps it, so that the alert fires if the new server gets no backups.
/// `_l`: the [`BackupHistory`]. A restore omits it, because it shows its own backup as running.
/// `_d`: the deleted backups.
/// `_c`: the [`BackupHead`]. A restore omits it, so the new server never extends or expires the chains of the old one.
const LAST_BACKUP: Keyspace = Keyspace::of_nobody(b'_', RowContent::Data).restored(restored);
pub(crate) const ROWS: &[Keyspace] = &[LAST_BACKUP];
const HISTORY_KEY: &[u8] = b"_l";
const DELETED_KEY: &[u8] = b"_d";

/// Maximum number of backups in the history.
const MAX_RUNS: usize = 30;
/// Longer texts are truncated.
const MAX_TEXT_CHARS: usize = 500;

fn restored(key: &[u8], value: &[u8], _: u64) -> Result<Option<Vec<u8>>, Fault> {
    Ok((!is_backup_state(key)).then(|| value.to_vec()))
}

/// Whether a row describes the running backups of this server.
pub(crate) fn is_backup_state(key: &[u8]) -> bool {
    key == HISTORY_KEY || key == BACKUP_HEAD_KEY
}

/// Records that a backup is complete. It also replaces a later time, which a wrong clock may have written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordBackup {
    /// When the backup was completed.
    pub time: Timestamp,
}

impl Apply for RecordBackup {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        Ok(rows.put(vec![LAST_BACKUP.kind()], &self.time)?)
    }
}

/// The time of the last complete backup; `None` if none was recorded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetLastBackup;

impl Lookup for GetLastBackup {
    type Answer = Option<Timestamp>;

    fn read(&self, rows: &Rows) -> Result<Option<Timestamp>, Fault> {
        rows.read(&[LAST_BACKUP.kind()])
    }
}

/// An attempt to make a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRun {
    /// A random number.
    pub id: u64,
    /// [`BackupHistory::requested`] when it began. `None` if a command wrote the backup.
    pub request: Option<u32>,
    /// The name of the node.
    pub node: String,
    /// When it began.
    pub began: Timestamp,
    /// `None` while it is running.
    pub ended: Option<Timestamp>,
    /// Its path or URL. Until it has succeeded, the destination.
    pub location: String,
    /// Number of accounts.
    pub accounts: u64,
    /// Number of uploaded files.
    pub files: u64,
    /// Size before encryption.
    pub bytes: u64,
    /// Whether it is encrypted.
    pub is_encrypted: bool,
    /// Whether it is on the node's data disk.
    pub is_on_data_disk: bool,
    /// The reason why there is no backup.
    pub error: Option<String>,
    /// A problem with a backup that can be restored.
    pub warning: Option<String>,
}

impl BackupRun {
    /// A running backup, without a request or a node.
    pub fn begin(id: u64, began: Timestamp, location: String, is_encrypted: bool) -> Self {
        BackupRun {
            id,
            request: None,
            node: String::new(),
            began,
            ended: None,
            location,
            accounts: 0,
            files: 0,
            bytes: 0,
            is_encrypted,
            is_on_data_disk: false,
            error: None,
            warning: None,
        }
    }
}

/// Recent backups, and the state of the schedule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHistory {
    /// The number of the last request for an immediate backup.
    pub requested: u32,
    /// When a node first found a schedule.
    pub enabled_at: Option<Timestamp>,
    /// The attempts, the newest first.
    pub runs: Vec<BackupRun>,
}

impl BackupHistory {
    /// The attempts of the nodes themselves, the newest first.
    pub fn scheduled(&self) -> impl Iterator<Item = &BackupRun> {
        self.runs.iter().filter(|run| run.request.is_some())
    }

    /// Adds an attempt, or stores its result.
    pub fn record(&mut self, mut run: BackupRun) {
        for text in
            [&mut run.node, &mut run.location].into_iter().chain(&mut run.error).chain(&mut run.warning)
        {
            *text = text.chars().take(MAX_TEXT_CHARS).collect();
        }
        match self.runs.iter().position(|known| known.id == run.id) {
            Some(index) if run.ended.is_some() => self.runs[index] = run,
            Some(_) => {}
            None => self.runs.insert(0, run),
        }
        if self.runs.len() > MAX_RUNS {
            // The schedule depends on its last attempt, however many manual ones follow.
            let is_needed = self.runs.iter().position(|run| run.request.is_some()) == Some(MAX_RUNS);
            self.runs.remove(MAX_RUNS - usize::from(is_needed));
        }
    }
}

/// Changes the [`BackupHistory`], and returns the number of the last request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeBackupHistory {
    /// Requests an immediate backup.
    Request,
    /// Starts the schedule at this time, unless it has started before.
    Enable(Timestamp),
    /// See [`BackupHistory::record`].
    Record(Box<BackupRun>),
}

impl Apply for ChangeBackupHistory {
    type Outcome = u32;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<u32, Refusal> {
        let mut history: BackupHistory = rows.read(HISTORY_KEY)?.unwrap_or_default();
        match self {
            ChangeBackupHistory::Request => history.requested = history.requested.saturating_add(1),
            ChangeBackupHistory::Enable(time) => history.enabled_at = history.enabled_at.or(Some(time)),
            ChangeBackupHistory::Record(run) => history.record(*run),
        }
        rows.put(HISTORY_KEY.to_vec(), &history)?;
        Ok(history.requested)
    }
}

/// Reads the [`BackupHistory`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetBackupHistory;

impl Lookup for GetBackupHistory {
    type Answer = BackupHistory;

    fn read(&self, rows: &Rows) -> Result<BackupHistory, Fault> {
        Ok(rows.read(HISTORY_KEY)?.unwrap_or_default())
    }
}

/// Replaces the list of deleted backups, each with its deletion time and location.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutDeletedBackups(pub Vec<(Timestamp, String)>);

impl Apply for PutDeletedBackups {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        Ok(rows.put(DELETED_KEY.to_vec(), &self.0)?)
    }
}

/// Reads the list of [`PutDeletedBackups`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetDeletedBackups;

impl Lookup for GetDeletedBackups {
    type Answer = Vec<(Timestamp, String)>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        Ok(rows.read(DELETED_KEY)?.unwrap_or_default())
    }
}

/// Replaces the [`BackupHead`] if it has the previous revision. Returns whether it now has this value, so a retry succeeds too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwapBackupHead(pub BackupHead);

impl Apply for SwapBackupHead {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let stored: BackupHead = rows.read(BACKUP_HEAD_KEY)?.unwrap_or_default();
        if stored.revision.checked_add(1) != Some(self.0.revision) {
            return Ok(stored == self.0);
        }
        rows.put(BACKUP_HEAD_KEY.to_vec(), &self.0)?;
        Ok(true)
    }
}

/// Reads the [`BackupHead`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetBackupHead;

impl Lookup for GetBackupHead {
    type Answer = BackupHead;

    fn read(&self, rows: &Rows) -> Result<BackupHead, Fault> {
        Ok(rows.read(BACKUP_HEAD_KEY)?.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::on_every_backend;
    use crate::tagged::assert_golden;
    use crate::{Answer, Command, Query, Storage};

    on_every_backend!(the_last_record_is_returned, only_one_successor_becomes_the_head);

    async fn only_one_successor_becomes_the_head(storage: Storage) {
        let head = |revision, state| BackupHead { revision, record_from: Some(1), state: vec![state] };
        for (revision, state, is_head) in
            [(2, 0, false), (1, 1, true), (1, 1, true), (1, 2, false), (2, 3, true)]
        {
            assert_eq!(storage.run(SwapBackupHead(head(revision, state))).await, Ok(is_head));
        }
        assert_eq!(storage.ask(GetBackupHead).await, Ok(head(2, 3)));
    }

    async fn the_last_record_is_returned(storage: Storage) {
        assert_eq!(storage.ask(GetLastBackup).await, Ok(None));
        for time in [9, 5].map(Timestamp::from_millis) {
            assert_eq!(storage.run(RecordBackup { time }).await, Ok(()));
            assert_eq!(storage.ask(GetLastBackup).await, Ok(Some(time)));
        }
    }

    #[test]
    fn a_scheduled_result_survives_late_retries_and_many_manual_backups() {
        let time = Timestamp::from_millis(7);
        let mut history = BackupHistory::default();
        let manual = |id| BackupRun::begin(id, time, String::new(), false);
        let ended = BackupRun { request: Some(0), ended: Some(time), ..manual(0) };
        history.record(ended.clone());
        history.record(BackupRun { ended: None, ..ended.clone() });
        (1..100).for_each(|id| history.record(manual(id)));
        assert_eq!((history.runs.len(), history.scheduled().next()), (MAX_RUNS, Some(&ended)));
    }

    #[test]
    fn golden_bytes() {
        let time = Timestamp::from_millis(7);
        assert_golden!(Command, [("020d07", Command::from(RecordBackup { time }))]);
        assert_golden!(Answer, [("020d0107", Answer::GetLastBackup(Some(time)))]);
        let record = ChangeBackupHistory::Record(Box::new(BackupRun::begin(1, time, "a".to_owned(), true)));
        assert_golden!(Command, [("020e020100000700016100000001000000", Command::from(record))]);
        assert_golden!(
            Command,
            [("03c001070161", Command::from(PutDeletedBackups(vec![(time, "a".into())])))]
        );
        let head = BackupHead { revision: 2, record_from: Some(1), state: vec![7] };
        assert_golden!(Command, [("053c0201010107", Command::from(SwapBackupHead(head.clone())))]);
        assert_golden!(Query, [("053c", Query::from(GetBackupHead))]);
        assert_golden!(Answer, [("053c0201010107", Answer::GetBackupHead(head))]);
        let history = BackupHistory { requested: 2, enabled_at: Some(time), runs: Vec::new() };
        assert_golden!(Answer, [("020e02010700", Answer::GetBackupHistory(history))]);
    }
}
