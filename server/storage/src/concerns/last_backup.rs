//! The time of the last complete backup, so that all nodes know it, also after a restart.

use althing_cluster::disk::SpaceLevel;
use althing_proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::concern::{Apply, Fault, Lookup, Refusal, Rows, Tx};
use crate::keyspace::{Holds, Keyspace};

/// `_`: the time. A restore keeps it, so that the alert fires if the new server gets no backups.
const LAST_BACKUP: Keyspace = Keyspace::of_nobody(b'_', Holds::Data);
pub(crate) const ROWS: &[Keyspace] = &[LAST_BACKUP];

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::on_every_backend;
    use crate::tagged::assert_golden;
    use crate::{Answer, Command, Storage};

    on_every_backend!(the_last_record_is_returned);

    async fn the_last_record_is_returned(storage: Storage) {
        assert_eq!(storage.ask(GetLastBackup).await, Ok(None));
        for time in [9, 5].map(Timestamp::from_millis) {
            assert_eq!(storage.run(RecordBackup { time }).await, Ok(()));
            assert_eq!(storage.ask(GetLastBackup).await, Ok(Some(time)));
        }
    }

    #[test]
    fn golden_bytes() {
        let time = Timestamp::from_millis(7);
        assert_golden!(Command, [("020d07", Command::from(RecordBackup { time }))]);
        assert_golden!(Answer, [("020d0107", Answer::GetLastBackup(Some(time)))]);
    }
}
