//! The restores in the history of a server. Each one may have lost messages that clients have seen.
//!
//! A restore adds its row to those of the backup, so later backups have it too. Earlier releases keep the row, and never read it.

use althing_cluster::wire;
use althing_proto::stanza_id::StanzaId;
use bytes::Bytes;

use super::OWNERS;
use crate::concern::prelude::*;
use crate::embedded::backup::changes::encode_row;

/// The number of restores that are considered.
const RECENT_RESTORES: usize = 16;

/// A restore of the whole server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastRestore {
    /// When the restore began.
    pub time: Timestamp,
    /// When its backup was made.
    pub backup_time: Timestamp,
}

fn key(time: u64) -> Vec<u8> {
    let hash = StanzaId::derived(b"restores", &[]);
    [&[OWNERS.kind()], hash.as_bytes().as_slice(), &time.to_be_bytes()].concat()
}

impl PastRestore {
    /// The restore that a row of a backup records, if it is such a row.
    pub fn from_row(row_key: &[u8], value: &[u8]) -> Option<Self> {
        if !OWNERS.has(row_key) {
            return None;
        }
        let restore: PastRestore = wire::decode(value).ok()?;
        (key(restore.time.as_millis()) == row_key).then_some(restore)
    }

    /// Whether all such rows come before the row with this key.
    pub fn precede(row_key: &[u8]) -> bool {
        row_key.first().is_some_and(|kind| *kind > OWNERS.kind())
    }

    /// Its row, for [`RestoreRows`](crate::RestoreRows).
    ///
    /// # Errors
    /// It cannot be encoded.
    pub fn to_row(self) -> Result<Bytes, String> {
        let value = wire::encode(&self).map_err(|error| error.to_string())?;
        let mut row = Vec::new();
        encode_row(&mut row, &key(self.time.as_millis()), &value);
        Ok(row.into())
    }
}

/// The most recent restores, the newest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListPastRestores;

impl Lookup for ListPastRestores {
    type Answer = Vec<PastRestore>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let found = rows.tree().range(key(0)..=key(u64::MAX)).expecting(RECENT_RESTORES);
        found
            .rev()
            .take(RECENT_RESTORES)
            .map(|row| row.and_then(|(key, value)| decode(&key, &value)))
            .collect()
    }
}
