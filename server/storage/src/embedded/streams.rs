//! Records of streams in the embedded store: changes, queries, rows.

use althing_cluster::disk::Room;
use althing_proto::jid::FullJid;
use serde::{Deserialize, Serialize};

use super::fault::Fault;
use super::keys;
use super::messages::Scope;
use super::rows::Rows;
use super::tx::{Tx, decode};
use crate::StorageError;
use crate::concern::{Change, Question, Refusal};
use crate::keyspace::Keyspace;
use crate::messages::{Kept, StoreMessage, check_keep};
use crate::streams::{Handled, MAX_CHANGES, StreamChange, StreamKey, StreamRecord, StreamRow, check_changes};

pub(crate) const ROWS: &[Keyspace] = &[keys::STREAMS];

/// Stores a message, and in the same change updates the number of handled stanzas of the sender's stream.
///
/// If the stream is closed, nothing is stored and the result is [`Kept::Closed`] for each owner. If a message with this
/// position was already stored, it is not stored again. If it was delivered and deleted since then, the result is
/// [`Kept::Not`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreStreamMessage {
    /// The message.
    pub message: StoreMessage,
    /// The number of handled stanzas, and the position of the message.
    pub handled: Handled,
}

/// Changes several records at once, in this order. Records of users without an account are skipped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeStreams {
    /// The changes; at most [`MAX_CHANGES`].
    pub changes: Vec<StreamChange>,
}

/// The record of the last stream of an address, if there is one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetStream {
    /// The full JID.
    pub jid: FullJid,
}

/// The records of all streams, sorted by key; at most [`MAX_CHANGES`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListStreams {
    /// The last address of the previous page; `None` for the first page.
    pub after: Option<FullJid>,
    /// Maximum number of records.
    pub limit: u32,
}

impl Change for StoreStreamMessage {
    type Outcome = Vec<Kept>;

    fn check(&self) -> Result<(), StorageError> {
        check_keep(&self.message)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Vec<Kept>, Refusal> {
        let StoreStreamMessage { message, handled } = self;
        let StreamKey { jid, hash } = &handled.key;
        let key = keys::stream(jid);
        let row: Option<StreamRow> = rows.read(&key)?;
        if let Some(row) = &row {
            if row.has_kept(&handled) {
                return Scope::of(rows, |scope| scope.kept_before(&message));
            }
            if row.is_closed(hash) {
                return Ok(vec![Kept::Closed; message.owners.len()]);
            }
        }
        let kept = Scope::of(rows, |scope| scope.store_message(&message))?;
        if let Some(row) = StreamRow::changed(row, &StreamChange::Handled(handled)) {
            rows.put(key, &row)?;
        }
        Ok(kept)
    }
}

impl Change for ChangeStreams {
    type Outcome = ();

    fn check(&self) -> Result<(), StorageError> {
        check_changes(&self.changes)
    }

    fn room(&self) -> Room {
        Room::Routes
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        Ok(self.changes.iter().try_for_each(|changed| change(rows, changed))?)
    }
}

fn change(rows: &mut Tx<'_, '_>, change: &StreamChange) -> Result<(), Fault> {
    let jid = &change.key().jid;
    let key = keys::stream(jid);
    let before: Option<StreamRow> = rows.read(&key)?;
    if matches!(change, StreamChange::Began(_)) && !rows.has_account(&jid.to_bare())? {
        return Ok(());
    }
    match StreamRow::changed(before.clone(), change) {
        after if after == before => {}
        Some(row) => rows.put(key, &row)?,
        None => rows.remove(key),
    }
    Ok(())
}

/// The secret from which the ids of messages are derived. All nodes use the same one, permanently. The given secret is
/// stored if there is none yet. Returns the stored one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MakeStreamSecret(pub [u8; 32]);

impl Change for MakeStreamSecret {
    type Outcome = [u8; 32];

    fn room(&self) -> Room {
        Room::Routes
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<[u8; 32], Refusal> {
        let known: Option<[u8; 32]> = rows.read(keys::STREAM_SECRET)?;
        if known.is_none() {
            rows.put(keys::STREAM_SECRET.to_vec(), &self.0)?;
        }
        Ok(known.unwrap_or(self.0))
    }
}

impl Question for GetStream {
    type Answer = Option<StreamRecord>;

    fn read(&self, rows: &Rows) -> Result<Option<StreamRecord>, Fault> {
        let row: Option<StreamRow> = rows.read(&keys::stream(&self.jid))?;
        Ok(row.map(|row| row.record))
    }
}

impl Question for ListStreams {
    type Answer = Vec<StreamRecord>;

    fn read(&self, rows: &Rows) -> Result<Vec<StreamRecord>, Fault> {
        let limit = usize::try_from(self.limit).unwrap_or(usize::MAX).min(MAX_CHANGES);
        let after = self.after.as_ref().map(keys::stream);
        rows.scan(&[keys::STREAMS.kind()], after.as_deref(), limit, |key, value| {
            Ok(decode::<StreamRow>(&key, &value)?.record)
        })
    }
}

/// Generates random commands for the streams of `user`.
#[cfg(test)]
pub(crate) fn any_command(user: &'static str) -> impl proptest::strategy::Strategy<Value = crate::Command> {
    use super::super::conformance::messages::message;
    use super::super::conformance::streams::{began, stream};
    use super::super::streams::CommitPosition;
    use althing_cluster::routes::BindIndex;
    use althing_proto::stream::management::Count;
    use althing_proto::time::Timestamp;
    use proptest::prelude::*;
    (0..2_u8, 0..5_u32, 0..7_u8).prop_map(move |(seed, number, what)| {
        let key = stream(user, "r", seed);
        let position = |earlier: u32| CommitPosition {
            bind: BindIndex(2),
            epoch: u32::from(seed),
            number: u64::from(earlier),
        };
        let handled = Handled {
            key: key.clone(),
            number: Count(number),
            position: number.checked_sub(1).map(position),
        };
        let change = match what {
            0 => StreamChange::Began(began(key, u64::from(number % 3), number)),
            1 => StreamChange::Handled(handled),
            2 => StreamChange::Ended(key),
            3 => StreamChange::Gone(key, Timestamp::from_millis(u64::from(number) * 4_000)),
            4 => {
                let at = Timestamp::from_millis(u64::from(number) * 4_000);
                StreamChange::GoneOf(key, BindIndex(2), at)
            }
            5 => StreamChange::Closed(key),
            _ => {
                let message = message(u64::from(number), 0);
                return crate::Command::StoreStreamMessage(StoreStreamMessage { message, handled });
            }
        };
        crate::Command::ChangeStreams(ChangeStreams { changes: vec![change] })
    })
}

#[cfg(test)]
mod tests {
    use althing_cluster::routes::BindIndex;
    use althing_proto::stanza_id::StanzaId;
    use althing_proto::stream::management::Count;
    use althing_proto::time::Timestamp;

    use super::super::super::streams::CommitPosition;
    use super::*;
    use crate::tagged::assert_golden;
    use crate::{Answer, Command, Query, Reply};

    fn record() -> StreamRecord {
        let key = StreamKey { jid: FullJid::new("j@d/r").unwrap(), hash: [1; 32] };
        StreamRecord { key, bind: BindIndex(300), handled: Count(7), seconds: 9 }
    }

    #[test]
    fn golden_bytes() {
        let (record, key) = (record(), record().key);
        let golden = |text: &str| -> &'static str {
            Box::leak(text.replace("KEY", &format!("056a40642f72{}", "01".repeat(32))).into_boxed_str())
        };
        let handled = Handled { key: key.clone(), number: Count(8), position: None };
        let position = CommitPosition { bind: BindIndex(300), epoch: 2, number: 3 };
        let placed = Handled { position: Some(position), ..handled.clone() };
        let message = StoreMessage {
            name: None,
            id: StanzaId::from_bytes([0xee; 16]),
            stamp: Timestamp::from_millis(5),
            xml: bytes::Bytes::from_static(b"<m/>"),
            owners: Vec::new(),
        };
        let changes = vec![
            StreamChange::Began(record.clone()),
            StreamChange::Handled(handled),
            StreamChange::Ended(key.clone()),
            StreamChange::Gone(key.clone(), Timestamp::from_millis(6)),
            StreamChange::GoneOf(key.clone(), BindIndex(300), Timestamp::from_millis(6)),
            StreamChange::Closed(key),
        ];
        let keep = format!("0050{}05043c6d2f3e0000KEY0801fb2c010203", "ee".repeat(16));
        let commands = [
            (golden(&keep), Command::StoreStreamMessage(StoreStreamMessage { message, handled: placed })),
            (
                golden("00510600KEYfb2c01070901KEY080002KEY03KEY0604KEYfb2c010605KEY"),
                Command::ChangeStreams(ChangeStreams { changes }),
            ),
            (
                golden(&format!("0052{}", "02".repeat(32))),
                Command::MakeStreamSecret(MakeStreamSecret([2; 32])),
            ),
        ];
        assert_golden!(Command, commands);
        assert_golden!(Reply, [(golden(&format!("0050{}", "02".repeat(32))), Reply::Secret([2; 32]))]);
        let jid = || FullJid::new("j@d/r").unwrap();
        let queries = [
            (golden("0050056a40642f72"), Query::GetStream(GetStream { jid: jid() })),
            (
                golden("005101056a40642f7203"),
                Query::ListStreams(ListStreams { after: Some(jid()), limit: 3 }),
            ),
        ];
        assert_golden!(Query, queries);
        let answers = [
            (golden("005001KEYfb2c010709"), Answer::GetStream(Some(record.clone()))),
            (golden("005101KEYfb2c010709"), Answer::ListStreams(vec![record.clone()])),
        ];
        assert_golden!(Answer, answers);
        let row = StreamRow::changed(None, &StreamChange::Began(record)).unwrap();
        let hex: String =
            althing_cluster::wire::encode(&row).unwrap().iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, golden("KEYfb2c0107090000000000"));
    }
}
