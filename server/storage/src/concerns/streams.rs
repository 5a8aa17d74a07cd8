//! Records of streams that can be resumed (XEP-0198 §5). A record says what is known of a stream whose node has failed.
//!
//! There is one small record per full JID, for its last stream. The number of handled stanzas is updated in the same
//! change that stores a message, so it is correct whenever a node fails. For all other stanzas it is updated later.

use althing_cluster::routes::BindIndex;
use althing_proto::jid::FullJid;
use althing_proto::stream::management::Count;

use super::messages::{MAX_PAGE, StoreMessage, number_of};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::embedded::keys;
use crate::keyspace::{Key, Keyspace, RowContent};
use crate::outcomes::OwnerOutcome;

/// `t` user resource: a [`StreamRow`]. A backup is restored without these rows, because their sessions are gone.
pub(crate) const STREAMS: Keyspace = Keyspace::of_users(b't', RowContent::Data).left_out().with_sessions();

pub(crate) const ROWS: &[Keyspace] = &[STREAMS];

/// The key of the record of a stream.
pub(crate) fn stream_key(jid: &FullJid) -> Key {
    STREAMS.key(jid).with_bytes(jid.resource().stored().as_bytes())
}

/// Maximum number of changes in one command.
pub const MAX_CHANGES: usize = MAX_PAGE;

/// Identifies a stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamKey {
    /// The full JID that is bound to the stream.
    pub jid: FullJid,
    /// The hash of the SM-ID of the stream.
    pub hash: [u8; 32],
}

/// The record of a stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamRecord {
    /// The stream.
    pub key: StreamKey,
    /// The bind index of its session.
    pub bind: BindIndex,
    /// The number of the last stanza of the client that is handled.
    pub handled: Count,
    /// How long the record is kept after the session is gone, in seconds.
    pub seconds: u64,
}

/// How many stanzas of a stream are handled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handled {
    /// The stream.
    pub key: StreamKey,
    /// The number of the last stanza that is handled.
    pub number: Count,
    /// The position of the message that is stored in the same change. `number` is valid only when all messages with
    /// earlier positions are stored too. `None`: `number` is valid at once.
    pub position: Option<CommitPosition>,
}

/// The position of a message in the order in which the messages of its stream are committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitPosition {
    /// The bind index of the session. Messages of an earlier session of the stream do not change the number of handled
    /// stanzas.
    pub bind: BindIndex,
    /// The epoch. If a message is not stored, later positions of its epoch no longer change the number of handled
    /// stanzas. The session continues with a new epoch.
    pub epoch: u32,
    /// The number in the epoch, from 1.
    pub number: u64,
}

/// A change of a record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamChange {
    /// The stream begins, or continues under another bind index. The record replaces that of an older stream with the
    /// same full JID.
    Began(StreamRecord),
    /// More stanzas are handled. A number lower than the stored one is ignored.
    Handled(Handled),
    /// The stream has ended normally and will not be resumed. The record is deleted.
    Ended(StreamKey),
    /// The session was found to be gone at this time. The record is deleted if the session has been gone for
    /// [`StreamRecord::seconds`].
    Gone(StreamKey, Timestamp),
    /// As [`Gone`](Self::Gone), but only if the record still has this bind index. If it has a later one, the stream was
    /// resumed.
    GoneOf(StreamKey, BindIndex, Timestamp),
    /// The client was told how many stanzas are handled, and sends the others on another stream. The number of handled
    /// stanzas no longer changes, and no further messages of the stream are stored, unless it begins again.
    Closed(StreamKey),
}

impl StreamChange {
    /// The stream that the change is about.
    pub fn key(&self) -> &StreamKey {
        match self {
            StreamChange::Began(record) => &record.key,
            StreamChange::Handled(handled) => &handled.key,
            StreamChange::Ended(key)
            | StreamChange::Gone(key, _)
            | StreamChange::GoneOf(key, ..)
            | StreamChange::Closed(key) => key,
        }
    }
}

/// A record as it is stored, with the data that only the store needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StreamRow {
    pub(crate) record: StreamRecord,
    gone: Option<Timestamp>,
    /// The hashes of the last closed streams of this full JID. A node that was cut off from the others may still try to
    /// store their messages.
    closed: Vec<[u8; 32]>,
    chain: CommitOrder,
}

/// Which messages of a stream are stored. The number of handled stanzas of a message is valid only if there is no gap
/// before it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct CommitOrder {
    epoch: u32,
    last: u64,
    /// Messages that were stored before an earlier one, sorted by number, with their numbers of handled stanzas. This
    /// can happen if the node of the session has no replica.
    early: Vec<(u64, Count)>,
}

/// Maximum length of `early`. Further messages are stored, but not recorded here.
const MAX_EARLY: usize = 1_024;

impl CommitOrder {
    /// Records that the message at `position` is stored. Returns the number of handled stanzas if it has changed: that of
    /// the last message without a gap before it.
    fn record_stored(&mut self, position: CommitPosition, handled: Count) -> Option<Count> {
        if position.epoch > self.epoch {
            *self = CommitOrder { epoch: position.epoch, ..CommitOrder::default() };
        }
        if position.epoch < self.epoch || position.number <= self.last {
            return None;
        }
        if position.number > self.last + 1 {
            let at = self.early.partition_point(|(number, _)| *number < position.number);
            let is_known = self.early.get(at).is_some_and(|(number, _)| *number == position.number);
            if !is_known && self.early.len() < MAX_EARLY {
                self.early.insert(at, (position.number, handled));
            }
            return None;
        }
        let mut last = position.number;
        let mut handled = handled;
        let next = |(number, reported): &(u64, Count)| {
            (*number == last + 1).then(|| (last, handled) = (*number, later(handled, *reported))).is_some()
        };
        let many = self.early.iter().map(next).take_while(|is_next| *is_next).count();
        self.early.drain(..many);
        self.last = last;
        Some(handled)
    }

    /// Whether the message at `position` is stored. This is only known for the current epoch.
    fn has(&self, position: CommitPosition) -> bool {
        let is_early = || self.early.binary_search_by_key(&position.number, |(number, _)| *number).is_ok();
        position.epoch == self.epoch && (position.number <= self.last || is_early())
    }
}

/// Maximum number of closed streams that are remembered for one full JID.
const MAX_CLOSED: usize = 4;

impl StreamRow {
    /// Applies a change to the row `before`. Returns the new row; `None` if there is none.
    pub(crate) fn changed(before: Option<StreamRow>, change: &StreamChange) -> Option<StreamRow> {
        let hash = change.key().hash;
        if let StreamChange::Began(record) = change {
            let mut record = record.clone();
            let mut closed = Vec::new();
            let mut chain = CommitOrder::default();
            if let Some(before) = before {
                if before.record.key.hash == hash {
                    record.handled = later(before.record.handled, record.handled);
                    if before.record.bind == record.bind {
                        chain = before.chain;
                    }
                }
                closed = before.closed;
                closed.retain(|of| *of != hash);
            }
            return Some(StreamRow { record, gone: None, closed, chain });
        }

        let mut row = before?;
        if row.record.key.hash != hash {
            return Some(row);
        }

        match change {
            StreamChange::Handled(_) if row.is_closed(&hash) => {}
            StreamChange::Handled(Handled { number, position, .. }) => {
                let number = match position {
                    Some(position) if position.bind == row.record.bind => {
                        row.chain.record_stored(*position, *number)
                    }
                    Some(_) => None,
                    None => Some(*number),
                };
                row.record.handled = number.map_or(row.record.handled, |it| later(row.record.handled, it));
            }
            StreamChange::GoneOf(_, bind, _) if *bind != row.record.bind => {}
            StreamChange::Gone(_, at) | StreamChange::GoneOf(_, _, at) => match row.gone {
                None => row.gone = Some(*at),
                Some(since) if at.since(since).as_secs() >= row.record.seconds => return None,
                Some(_) => {}
            },
            StreamChange::Ended(_) => return None,
            StreamChange::Closed(_) if row.is_closed(&hash) => {}
            StreamChange::Closed(_) => {
                row.closed.push(hash);
                if row.closed.len() > MAX_CLOSED {
                    row.closed.remove(0);
                }
            }
            StreamChange::Began(_) => {}
        }
        Some(row)
    }

    /// Whether the message with this position is already stored. This happens when a session repeats a command whose
    /// result was lost.
    pub(crate) fn has_stored(&self, handled: &Handled) -> bool {
        let position = handled.position.filter(|position| position.bind == self.record.bind);
        handled.key.hash == self.record.key.hash && position.is_some_and(|position| self.chain.has(position))
    }

    /// Whether the stream is closed, so that no more of its messages are stored.
    pub(crate) fn is_closed(&self, hash: &[u8; 32]) -> bool {
        self.closed.contains(hash)
    }
}

fn later(one: Count, other: Count) -> Count {
    if other.since(one).is_some() { other } else { one }
}

/// Stores a message, and in the same change updates the number of handled stanzas of the sender's stream.
///
/// If the stream is closed, nothing is stored and the result is [`OwnerOutcome::Closed`] for each owner. If a message with this
/// position was already stored, it is not stored again. If it was delivered and deleted since then, the result is
/// [`OwnerOutcome::Skipped`].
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

/// Whether a stream was [closed](StreamChange::Closed) and has not begun again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IsStreamClosed {
    /// The stream.
    pub key: StreamKey,
}

/// The records of all streams, sorted by key; at most [`MAX_CHANGES`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListStreams {
    /// The last address of the previous page; `None` for the first page.
    pub after: Option<FullJid>,
    /// Maximum number of records.
    pub limit: u32,
}

impl Apply for StoreStreamMessage {
    type Outcome = Vec<OwnerOutcome>;

    fn check(&self) -> Result<(), StorageError> {
        self.message.check()
    }

    fn wants(&self, keys: &mut Vec<Vec<u8>>) {
        keys.push(stream_key(&self.handled.key.jid).to_vec());
        self.message.wants(keys);
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Vec<OwnerOutcome>, Refusal> {
        let StoreStreamMessage { message, handled } = self;
        let StreamKey { jid, hash } = &handled.key;
        let key = stream_key(jid);
        let row: Option<StreamRow> = rows.read(&key)?;
        if let Some(row) = &row {
            if row.has_stored(&handled) {
                let numbers = message.owners.iter().map(|owner| number_of(rows, &owner.owner, message.id));
                return numbers
                    .map(|number| Ok(number?.map_or(OwnerOutcome::Skipped, OwnerOutcome::At)))
                    .collect();
            }
            if row.is_closed(hash) {
                return Ok(vec![OwnerOutcome::Closed; message.owners.len()]);
            }
        }
        let kept = message.apply(rows)?;
        if let Some(row) = StreamRow::changed(row, &StreamChange::Handled(handled)) {
            rows.put(key, &row)?;
        }
        Ok(kept)
    }
}

impl Apply for ChangeStreams {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        within("list of ids", self.changes.len(), MAX_CHANGES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        Ok(self.changes.iter().try_for_each(|changed| change(rows, changed))?)
    }
}

fn change(rows: &mut Tx<'_, '_>, change: &StreamChange) -> Result<(), Fault> {
    let jid = &change.key().jid;
    let key = stream_key(jid);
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

impl Apply for MakeStreamSecret {
    type Outcome = [u8; 32];
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<[u8; 32], Refusal> {
        let known: Option<[u8; 32]> = rows.read(keys::STREAM_SECRET)?;
        if known.is_none() {
            rows.put(keys::STREAM_SECRET.to_vec(), &self.0)?;
        }
        Ok(known.unwrap_or(self.0))
    }
}

impl Lookup for GetStream {
    type Answer = Option<StreamRecord>;

    fn read(&self, rows: &Rows) -> Result<Option<StreamRecord>, Fault> {
        let row: Option<StreamRow> = rows.read(&stream_key(&self.jid))?;
        Ok(row.map(|row| row.record))
    }
}

impl Lookup for IsStreamClosed {
    type Answer = bool;

    fn read(&self, rows: &Rows) -> Result<bool, Fault> {
        let row: Option<StreamRow> = rows.read(&stream_key(&self.key.jid))?;
        Ok(row.is_some_and(|row| row.is_closed(&self.key.hash)))
    }
}

impl Lookup for ListStreams {
    type Answer = Vec<StreamRecord>;

    fn read(&self, rows: &Rows) -> Result<Vec<StreamRecord>, Fault> {
        let limit = usize::try_from(self.limit).unwrap_or(usize::MAX).min(MAX_CHANGES);
        let after = self.after.as_ref().map(stream_key);
        rows.scan(&[STREAMS.kind()], after.as_deref(), limit, |key, value| {
            Ok(decode::<StreamRow>(&key, &value)?.record)
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use althing_proto::stanza_id::StanzaId;

    use super::*;
    use crate::tagged::assert_golden;
    use crate::{Answer, Command, Query, Reply};

    /// Generates random commands for the streams of `user`.
    pub(crate) fn any_command(
        user: &'static str,
    ) -> impl proptest::strategy::Strategy<Value = crate::Command> {
        use crate::conformance::messages::message;
        use crate::conformance::streams::{began, stream};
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
            (golden("0052KEY"), Query::IsStreamClosed(IsStreamClosed { key: record.key.clone() })),
            (golden("0050056a40642f72"), Query::GetStream(GetStream { jid: jid() })),
            (
                golden("005101056a40642f7203"),
                Query::ListStreams(ListStreams { after: Some(jid()), limit: 3 }),
            ),
        ];
        assert_golden!(Query, queries);
        let answers = [
            (golden("005201"), Answer::IsStreamClosed(true)),
            (golden("005001KEYfb2c010709"), Answer::GetStream(Some(record.clone()))),
            (golden("005101KEYfb2c010709"), Answer::ListStreams(vec![record.clone()])),
        ];
        assert_golden!(Answer, answers);
        let row = StreamRow::changed(None, &StreamChange::Began(record)).unwrap();
        let hex = data_encoding::HEXLOWER.encode(&althing_cluster::wire::encode(&row).unwrap());
        assert_eq!(hex, golden("KEYfb2c0107090000000000"));
    }
}
