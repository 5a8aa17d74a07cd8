//! The records of messages that applications have sent. The change that stores a message also writes its record, and does nothing
//! if there is one. So a request that is repeated, on any node, sends its message once.

use althing_proto::stanza_id::StanzaId;

use super::messages::{MAX_PAGE, StoreMessage};
use super::outbox::StoreOutbound;
use super::shares::StoreOfflineMessage;
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent};
use crate::outcomes::OwnerOutcome;

/// `<` name: a [`Row`].
const RECORDS: Keyspace = Keyspace::of_ids(b'<', RowContent::Data);
/// `=` time name: a [`SendEntry`]. The index of the records by age.
const BY_AGE: Keyspace = Keyspace::of_ids(b'=', RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[RECORDS, BY_AGE];

fn record_key(name: StanzaId) -> Vec<u8> {
    [&[RECORDS.kind()], name.as_bytes().as_slice()].concat()
}

/// Identifies a request to send a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendKey {
    /// A hash of the caller and of the name that it gives the request.
    pub name: StanzaId,
    /// A hash of the content of the request.
    pub content: StanzaId,
}

/// The result of a request to send a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendRecord {
    /// The request.
    pub key: SendKey,
    /// The id of the message.
    pub id: StanzaId,
    /// When the server accepted the message.
    pub stamp: Timestamp,
}

/// The place of a record in the index by age.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendEntry {
    /// See [`SendRecord::stamp`].
    pub stamp: Timestamp,
    /// See [`SendKey::name`].
    pub name: StanzaId,
}

impl SendEntry {
    fn key(self) -> Vec<u8> {
        [&[BY_AGE.kind()], self.stamp.as_millis().to_be_bytes().as_slice(), self.name.as_bytes()].concat()
    }
}

#[derive(Serialize, Deserialize)]
struct Row {
    record: SendRecord,
    /// The outcome of the change, for a node that repeats it because the answer was lost.
    outcomes: Vec<OwnerOutcome>,
}

impl SendRecord {
    /// Whether a request with the same name has a record.
    pub(super) fn is_taken(&self, rows: &Tx<'_, '_>) -> Result<bool, Fault> {
        Ok(rows.get(&record_key(self.key.name))?.is_some())
    }

    /// Writes the record, as a part of any change.
    pub(super) fn put(self, rows: &mut Tx<'_, '_>, outcomes: Vec<OwnerOutcome>) -> Result<(), Fault> {
        let entry = SendEntry { stamp: self.stamp, name: self.key.name };
        rows.put(entry.key(), &entry)?;
        rows.put(record_key(entry.name), &Row { record: self, outcomes })
    }
}

/// A change that stores a message. New cases are added at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MessageChange {
    /// For accounts.
    Plain(StoreMessage),
    /// For an account without a session.
    Offline(StoreOfflineMessage),
    /// For another server.
    Outbound(StoreOutbound),
}

/// Stores a message with its record. If the name of the request has the record of another message, nothing is stored, and the
/// outcome is one [`OwnerOutcome::Repeated`]. If it has that of this message, the outcome is the same as the first time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreMessageOnce {
    /// The request.
    pub key: SendKey,
    /// The message.
    pub change: MessageChange,
}

impl StoreMessageOnce {
    pub(super) fn message(&self) -> &StoreMessage {
        match &self.change {
            MessageChange::Plain(message)
            | MessageChange::Offline(StoreOfflineMessage { message, .. })
            | MessageChange::Outbound(StoreOutbound { message, .. }) => message,
        }
    }
}

impl Apply for StoreMessageOnce {
    type Outcome = Vec<OwnerOutcome>;

    fn check(&self) -> Result<(), StorageError> {
        self.message().check()
    }

    fn wants(&self, keys: &mut Vec<Vec<u8>>) {
        keys.push(record_key(self.key.name));
        self.message().wants(keys);
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Vec<OwnerOutcome>, Refusal> {
        let record = SendRecord { key: self.key, id: self.message().id, stamp: self.message().stamp };
        if let Some(first) = rows.read::<Row>(&record_key(record.key.name))? {
            return Ok(if first.record == record { first.outcomes } else { vec![OwnerOutcome::Repeated] });
        }
        let outcomes = match self.change {
            MessageChange::Plain(change) => change.apply(rows),
            MessageChange::Offline(change) => change.apply(rows),
            MessageChange::Outbound(change) => change.apply(rows),
        }?;
        record.put(rows, outcomes.clone())?;
        Ok(outcomes)
    }
}

/// Deletes records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForgetSends {
    /// The records; at most [`MAX_PAGE`].
    pub sends: Vec<SendEntry>,
}

impl Apply for ForgetSends {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn check(&self) -> Result<(), StorageError> {
        within("list of ids", self.sends.len(), MAX_PAGE)
    }

    fn wants(&self, keys: &mut Vec<Vec<u8>>) {
        keys.extend(self.sends.iter().map(|entry| entry.key()));
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        for entry in self.sends {
            // Without the entry, the name may belong to a later request.
            if rows.take(entry.key())? {
                rows.remove(record_key(entry.name));
            }
        }
        Ok(())
    }
}

/// The record of the request with this name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetSend {
    /// See [`SendKey::name`].
    pub name: StanzaId,
}

impl Lookup for GetSend {
    type Answer = Option<SendRecord>;

    fn read(&self, rows: &Rows) -> Result<Option<SendRecord>, Fault> {
        Ok(rows.read::<Row>(&record_key(self.name))?.map(|row| row.record))
    }
}

/// The next [`MAX_PAGE`] records that are older than a time, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindOldSends {
    /// The time.
    pub before: Timestamp,
    /// The last record of the previous page.
    pub after: Option<SendEntry>,
}

impl Lookup for FindOldSends {
    type Answer = Vec<SendEntry>;

    fn read(&self, rows: &Rows) -> Result<Vec<SendEntry>, Fault> {
        let after = self.after.map(SendEntry::key);
        let mut entries: Vec<SendEntry> =
            rows.scan(&[BY_AGE.kind()], after.as_deref(), MAX_PAGE, |key, value| decode(&key, &value))?;
        entries.retain(|entry| entry.stamp < self.before);
        Ok(entries)
    }
}

#[cfg(test)]
mod tests {
    use althing_proto::jid::BareJid;
    use bytes::Bytes;

    use super::*;
    use crate::conformance::on_every_backend;
    use crate::tagged::assert_golden;
    use crate::{Command, CommitRoom, GetRoomHead, RoomChange, RoomHead, Storage};

    on_every_backend!(a_name_is_used_once_until_it_is_forgotten);

    const KEY: SendKey =
        SendKey { name: StanzaId::from_bytes([1; 16]), content: StanzaId::from_bytes([2; 16]) };

    fn record(number: u8) -> SendRecord {
        SendRecord {
            key: KEY,
            id: StanzaId::from_bytes([number; 16]),
            stamp: Timestamp::from_millis(number.into()),
        }
    }

    fn send(number: u8) -> StoreMessageOnce {
        let SendRecord { key, id, stamp } = record(number);
        let message = StoreMessage { id, stamp, xml: Bytes::new(), owners: Vec::new(), name: None };
        StoreMessageOnce { key, change: MessageChange::Plain(message) }
    }

    async fn a_name_is_used_once_until_it_is_forgotten(storage: Storage) {
        for (number, outcome) in [(3, vec![]), (3, vec![]), (4, vec![OwnerOutcome::Repeated])] {
            assert_eq!(storage.run(send(number)).await, Ok(outcome));
        }
        let room = BareJid::new("r@c").unwrap();
        let head = Some(RoomHead::default());
        let changes = vec![RoomChange::Send(record(5))];
        let post = CommitRoom { room: room.clone(), based_on: None, head, changes };
        assert_eq!(storage.run(post.clone()).await, Ok(false));
        assert_eq!(storage.ask(GetRoomHead { room }).await, Ok(None));
        assert_eq!(storage.ask(GetSend { name: KEY.name }).await, Ok(Some(record(3))));

        let older_than = |millis| FindOldSends { before: Timestamp::from_millis(millis), after: None };
        assert_eq!(storage.ask(older_than(3)).await, Ok(Vec::new()));
        let forget = ForgetSends { sends: storage.ask(older_than(4)).await.unwrap() };
        storage.run(forget.clone()).await.unwrap();
        assert_eq!(storage.run(post).await, Ok(true));
        storage.run(forget).await.unwrap();
        assert_eq!(storage.ask(GetSend { name: KEY.name }).await, Ok(Some(record(5))));
    }

    #[test]
    fn golden_bytes() {
        let [name, content, id] = ["01", "02", "03"].map(|byte| byte.repeat(16));
        let stored = format!("01ae{name}{content}00{id}03000000");
        let forgotten = format!("01af0103{name}");
        let sends = vec![SendEntry { stamp: record(3).stamp, name: KEY.name }];
        let commands: [(&str, Command); 2] =
            [(&stored, send(3).into()), (&forgotten, ForgetSends { sends }.into())];
        assert_golden!(Command, commands);
    }
}
