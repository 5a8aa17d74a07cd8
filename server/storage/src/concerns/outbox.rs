//! The outboxes: stanzas for other servers, until these have confirmed them.
//!
//! Each pair of domains has an outbox. A [`Counter`] numbers its rows, so it never uses a number again, although
//! a pair without rows and without a holder leaves nothing in the store.

use althing_cluster::node_id::{Incarnation, NodeId};
use althing_cluster::wire;
use althing_proto::jid::Jid;
use althing_proto::stanza_id::StanzaId;
use althing_proto::stream::server::Pair;
use bytes::Bytes;

use super::counters::Counter;
use super::messages::{MAX_PAGE, StoreMessage, number_of};
use super::streams::{Handled, StreamChange, StreamRow, stream_key};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent, number_in};
use crate::outcomes::OwnerOutcome;

/// `D` pair: the [`OutboxHead`].
const HEADS: Keyspace = Keyspace::of_addresses(b'D', RowContent::Data).restored(restored_head);
/// `E` pair number: a [`StoredRow`].
const OUTBOXES: Keyspace = Keyspace::of_addresses(b'E', RowContent::Data);
/// `F` sender: its [`OutboxUsage`] in all outboxes. `F` sender pair: the same in one outbox.
const SHARES: Keyspace = Keyspace::of_addresses(b'F', RowContent::Data);
/// `N`: the shared row of [`COUNTER`]. `N` id: empty, while an outbox has the message with this id and no archive has it.
const NUMBERS: Keyspace = Keyspace::of_ids(b'N', RowContent::Data);
const COUNTER: Counter = Counter { shared: NUMBERS.kind(), headroom: 0 };

pub(crate) const ROWS: &[Keyspace] = &[HEADS, OUTBOXES, SHARES, NUMBERS];

/// Largest stanza in an outbox, in bytes of XML.
pub(crate) const MAX_OUTBOUND_BYTES: usize = 513 << 10;
/// A page of an outbox ends when it has this many bytes.
const PAGE_BYTES: u64 = 256 << 10;
/// One sender can fill this part of the bytes of an outbox: a quarter.
const SENDERS_PER_OUTBOX: u64 = 4;
/// One sender can have its share of rows in this many outboxes.
const OUTBOXES_PER_SENDER: u32 = 10;

/// A stanza in the outbox of a pair of domains.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboundRow {
    /// The sender, which gets the error if the stanza cannot be delivered.
    pub from: Jid,
    /// The receivers, each of which gets a copy with its address. Empty: the stanza has its receiver.
    pub to: Vec<Jid>,
    /// When the server accepted the stanza.
    pub stamp: Timestamp,
    /// The stanza as an XML element that declares its own namespaces.
    pub xml: Bytes,
}

impl OutboundRow {
    fn size(&self) -> u64 {
        (self.xml.len() + self.to.iter().map(|to| to.as_str().len()).sum::<usize>()) as u64
    }
}

/// A row as it is stored.
#[derive(Debug, Serialize, Deserialize)]
struct StoredRow {
    /// The id under which [`NUMBERS`] knows the row, if any.
    id: Option<StanzaId>,
    row: OutboundRow,
}

/// The capacity of an outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboxLimits {
    /// Maximum number of rows.
    pub rows: u32,
    /// Maximum size of all rows, in bytes. One sender can fill a quarter of it, and this much in all outboxes together.
    pub bytes: u64,
    /// Maximum number of rows of one account or room. It can have ten times as many in all outboxes together.
    pub rows_per_sender: u32,
}

/// The number and the size of some rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboxUsage {
    /// The number of rows.
    pub rows: u32,
    /// Their size, in bytes.
    pub bytes: u64,
}

impl OutboxUsage {
    /// The usage with one more row; `None` if it exceeds a limit.
    fn add(self, size: u64, max_rows: u32, max_bytes: u64) -> Option<Self> {
        let sum = OutboxUsage { rows: self.rows.checked_add(1)?, bytes: self.bytes.checked_add(size)? };
        (sum.rows <= max_rows && sum.bytes <= max_bytes).then_some(sum)
    }

    fn subtract(self, size: u64) -> Self {
        OutboxUsage { rows: self.rows.saturating_sub(1), bytes: self.bytes.saturating_sub(size) }
    }
}

/// The process that sends the rows of an outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboxHolder {
    /// Its node.
    pub node: NodeId,
    /// The incarnation of the node.
    pub incarnation: Incarnation,
}

/// The totals of an outbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboxHead {
    /// The domains.
    pub pair: Pair,
    /// The number of the row that was appended last; 0 if none was.
    pub last: u64,
    /// The rows that wait.
    pub usage: OutboxUsage,
    /// The process that has claimed the outbox.
    pub holder: Option<OutboxHolder>,
}

/// Removes the holder, because it belongs to the server that made the backup.
fn restored_head(key: &[u8], value: &[u8], _: u64) -> Result<Option<Vec<u8>>, Fault> {
    let head = OutboxHead { holder: None, ..decode(key, value)? };
    (head.usage.rows > 0).then(|| wire::encode(&head).map_err(|error| Fault::row(key, &error))).transpose()
}

fn with_pair(mut key: Vec<u8>, pair: &Pair) -> Vec<u8> {
    for domain in [pair.local(), pair.remote()] {
        key.extend_from_slice(domain.stored().as_bytes());
        key.push(0);
    }
    key
}

fn head_key(pair: &Pair) -> Vec<u8> {
    with_pair(vec![HEADS.kind()], pair)
}

fn row_key(pair: &Pair, number: u64) -> Vec<u8> {
    let mut key = with_pair(vec![OUTBOXES.kind()], pair);
    key.extend(number.to_be_bytes());
    key
}

fn id_key(id: StanzaId) -> Vec<u8> {
    [&[NUMBERS.kind()], id.as_bytes().as_slice()].concat()
}

/// The keys of a sender's usage in all outboxes, and in that of `pair`.
fn share_keys(sender: &BareJid, pair: &Pair) -> [Vec<u8>; 2] {
    [SHARES.of(sender), with_pair(SHARES.of(sender), pair)]
}

fn read_head(rows: &Tx<'_, '_>, pair: &Pair) -> Result<OutboxHead, Fault> {
    let empty = || OutboxHead { pair: pair.clone(), last: 0, usage: OutboxUsage::default(), holder: None };
    Ok(rows.read(&head_key(pair))?.unwrap_or_else(empty))
}

fn write_head(rows: &mut Tx<'_, '_>, head: &OutboxHead) -> Result<(), Fault> {
    if head.usage.rows == 0 && head.holder.is_none() {
        return rows.take(head_key(&head.pair)).map(|_existed| ());
    }
    rows.put(head_key(&head.pair), head)
}

/// Appends a row, as a part of any change. Returns its number; `None` if the outbox is full, and nothing is written then.
pub(crate) fn append(
    rows: &mut Tx<'_, '_>,
    pair: &Pair,
    row: &OutboundRow,
    limits: OutboxLimits,
) -> Result<Option<u64>, Refusal> {
    Ok(append_stored(rows, pair, &StoredRow { id: None, row: row.clone() }, limits)?)
}

fn append_stored(
    rows: &mut Tx<'_, '_>,
    pair: &Pair,
    stored: &StoredRow,
    limits: OutboxLimits,
) -> Result<Option<u64>, Fault> {
    let size = stored.row.size();
    let head = read_head(rows, pair)?;
    let [total_key, share_key] = share_keys(&stored.row.from.to_bare(), pair);
    let total: OutboxUsage = rows.read(&total_key)?.unwrap_or_default();
    let share: OutboxUsage = rows.read(&share_key)?.unwrap_or_default();
    let (Some(usage), Some(total), Some(share)) = (
        head.usage.add(size, limits.rows, limits.bytes),
        total.add(size, limits.rows_per_sender.saturating_mul(OUTBOXES_PER_SENDER), limits.bytes),
        share.add(size, limits.rows_per_sender, limits.bytes / SENDERS_PER_OUTBOX),
    ) else {
        return Ok(None);
    };

    let last = COUNTER.advance(rows, &head_key(pair))?;
    rows.put(total_key, &total)?;
    rows.put(share_key, &share)?;
    rows.put(row_key(pair, last), stored)?;
    if let Some(id) = stored.id {
        rows.put_bytes(id_key(id), "");
    }
    write_head(rows, &OutboxHead { last, usage, ..head })?;
    Ok(Some(last))
}

/// Appends a stanza to an outbox. The same change stores it in the archive of its sender, and updates the number of handled
/// stanzas of the sender's stream.
///
/// The outcome has a value for each owner of the message, and then [`OwnerOutcome::At`] with a number up to which the outbox has
/// to be sent. It is one [`OwnerOutcome::Closed`] if the stream is closed. A repeated command appends nothing while the archive
/// or the outbox has the message. If the outbox is full, the change fails with [`StorageError::Full`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreOutbound {
    /// The domains.
    pub pair: Pair,
    /// The sender.
    pub from: Jid,
    /// The stanza. Without owners, it can have up to [`MAX_OUTBOUND_BYTES`].
    pub message: StoreMessage,
    /// The number of handled stanzas, and the position of the message.
    pub handled: Option<Handled>,
    /// The capacity of the outbox.
    pub limits: OutboxLimits,
}

impl Apply for StoreOutbound {
    type Outcome = Vec<OwnerOutcome>;

    fn check(&self) -> Result<(), StorageError> {
        match self.message.owners.is_empty() {
            true => within("message", self.message.xml.len(), MAX_OUTBOUND_BYTES),
            false => self.message.check(),
        }
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Vec<OwnerOutcome>, Refusal> {
        let StoreOutbound { pair, from, message, handled, limits } = self;
        let mut is_repeated = rows.get(&id_key(message.id))?.is_some();
        for owner in &message.owners {
            is_repeated |= number_of(rows, &owner.owner, message.id)?.is_some();
        }
        if let Some(handled) = handled {
            let key = stream_key(&handled.key.jid);
            let stream: Option<StreamRow> = rows.read(&key)?;
            if stream.as_ref().is_some_and(|stream| stream.has_stored(&handled)) {
                is_repeated = true;
            } else if stream.as_ref().is_some_and(|stream| stream.is_closed(&handled.key.hash)) {
                return Ok(vec![OwnerOutcome::Closed]);
            } else if let Some(stream) = StreamRow::changed(stream, &StreamChange::Handled(handled)) {
                rows.put(key, &stream)?;
            }
        }

        let id = message.id;
        let stamp = message.stamp;
        let xml = message.xml.clone();
        let mut outcomes = message.apply(rows)?;
        let number = if is_repeated {
            read_head(rows, &pair)?.last
        } else {
            let is_archived = outcomes.iter().any(|outcome| matches!(outcome, OwnerOutcome::At(_)));
            let row = OutboundRow { from, to: Vec::new(), stamp, xml };
            append_stored(rows, &pair, &StoredRow { id: (!is_archived).then_some(id), row }, limits)?
                .ok_or(StorageError::Full { what: "rows", limit: u64::from(limits.rows_per_sender) })?
        };
        outcomes.push(OwnerOutcome::At(number));
        Ok(outcomes)
    }
}

/// Changes the holder of an outbox. Returns [`OutboxHead::last`]; `None`, without a change, if the holder is neither `from` nor
/// `to`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimOutbox {
    /// The domains.
    pub pair: Pair,
    /// The holder that the caller has seen.
    pub from: Option<OutboxHolder>,
    /// The new holder. `None` releases the outbox.
    pub to: Option<OutboxHolder>,
}

impl Apply for ClaimOutbox {
    type Outcome = Option<u64>;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Option<u64>, Refusal> {
        let head = read_head(rows, &self.pair)?;
        if head.holder != self.from && head.holder != self.to {
            return Ok(None);
        }
        let head = OutboxHead { holder: self.to, ..head };
        write_head(rows, &head)?;
        Ok(Some(head.last))
    }
}

/// Deletes rows that are confirmed or have failed, and stores the errors for their senders.
///
/// The outcome has one value for each error: [`OwnerOutcome::Skipped`] if the inbox does not take it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettleOutbox {
    /// The domains.
    pub pair: Pair,
    /// The numbers of the rows; at most [`MAX_PAGE`].
    pub numbers: Vec<u64>,
    /// The errors, each with one owner; at most [`MAX_PAGE`].
    pub errors: Vec<StoreMessage>,
}

impl Apply for SettleOutbox {
    type Outcome = Vec<OwnerOutcome>;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn check(&self) -> Result<(), StorageError> {
        within("list of ids", self.numbers.len().max(self.errors.len()), MAX_PAGE)?;
        self.errors.iter().try_for_each(Apply::check)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Vec<OwnerOutcome>, Refusal> {
        let mut head = read_head(rows, &self.pair)?;
        for number in self.numbers {
            let key = row_key(&self.pair, number);
            let Some(StoredRow { id, row }) = rows.read(&key)? else { continue };
            rows.remove(key);
            if let Some(id) = id {
                rows.remove(id_key(id));
            }
            head.usage = head.usage.subtract(row.size());
            for key in share_keys(&row.from.to_bare(), &self.pair) {
                match rows.read::<OutboxUsage>(&key)?.unwrap_or_default().subtract(row.size()) {
                    OutboxUsage { rows: 0, .. } => rows.remove(key),
                    usage => rows.put(key, &usage)?,
                }
            }
        }
        write_head(rows, &head)?;

        let store = |error: StoreMessage| match error.apply(rows) {
            Ok(outcomes) => Ok(outcomes.first().copied().unwrap_or(OwnerOutcome::Skipped)),
            // A full inbox refuses a message with one owner before anything is written.
            Err(Refusal::Reply(_)) => Ok(OwnerOutcome::Skipped),
            Err(fault) => Err(fault),
        };
        self.errors.into_iter().map(store).collect()
    }
}

/// The totals of an outbox; `None` if it has neither rows nor a holder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetOutbox {
    /// The domains.
    pub pair: Pair,
}

impl Lookup for GetOutbox {
    type Answer = Option<OutboxHead>;

    fn read(&self, rows: &Rows) -> Result<Option<OutboxHead>, Fault> {
        rows.read(&head_key(&self.pair))
    }
}

/// The totals of the next [`MAX_PAGE`] outboxes that have rows or a holder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListOutboxes {
    /// The last pair of the previous page; `None` for the first page.
    pub after: Option<Pair>,
}

impl Lookup for ListOutboxes {
    type Answer = Page<OutboxHead>;

    fn read(&self, rows: &Rows) -> Result<Page<OutboxHead>, Fault> {
        let after = self.after.as_ref().map(head_key);
        Page::read(u64::MAX, MAX_PAGE, |limit| {
            rows.scan(&[HEADS.kind()], after.as_deref(), limit, |key, value| decode(&key, &value))
        })
    }
}

/// The first rows of an outbox in a range of numbers, with their numbers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadOutbox {
    /// The domains.
    pub pair: Pair,
    /// The range begins after this number.
    pub after: u64,
    /// The last number of the range.
    pub through: u64,
}

impl Lookup for ReadOutbox {
    type Answer = Page<(u64, OutboundRow)>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        /// Rows are read in small steps, because each may be large.
        const STEP: usize = 16;
        let prefix = with_pair(vec![OUTBOXES.kind()], &self.pair);
        let mut found = Vec::new();
        let mut after = self.after;
        let mut bytes = 0;
        loop {
            let step = rows.scan(&prefix, Some(&row_key(&self.pair, after)), STEP, |key, value| {
                Ok((number_in(&key)?, decode::<StoredRow>(&key, &value)?.row))
            })?;
            let is_last_step = step.len() < STEP;
            for (number, row) in step {
                if number > self.through || bytes >= PAGE_BYTES || found.len() >= MAX_PAGE {
                    return Ok(Page { rows: found, more: number <= self.through });
                }
                (after, bytes) = (number, bytes + row.size());
                found.push((number, row));
            }
            if is_last_step {
                return Ok(Page { rows: found, more: false });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::{on_every_backend, with_users};
    use crate::tagged::assert_golden;
    use crate::{ArchiveDefault, Command, MessageOwner, Query, Storage};

    const LIMITS: OutboxLimits = OutboxLimits { rows: 3, bytes: 1 << 20, rows_per_sender: 2 };

    fn jid(text: &str) -> Jid {
        Jid::new(text).unwrap()
    }

    fn pair() -> Pair {
        Pair::of(&jid("a"), &jid("b"))
    }

    fn holder(node: u64) -> Option<OutboxHolder> {
        Some(OutboxHolder { node: NodeId::new(node), incarnation: Incarnation(1) })
    }

    fn outbound(from: &str, id: u8, is_archived: bool) -> StoreOutbound {
        let owner = MessageOwner {
            owner: jid(from).to_bare(),
            peer: jid("x@b"),
            outgoing: true,
            archive: Some(ArchiveDefault::Always),
            inbox: None,
        };
        let message = StoreMessage {
            id: StanzaId::from_bytes([id; StanzaId::BYTES]),
            stamp: Timestamp::from_millis(1),
            xml: Bytes::from_static(b"<m/>"),
            owners: is_archived.then_some(owner).into_iter().collect(),
            name: None,
        };
        StoreOutbound { pair: pair(), from: jid(from), message, handled: None, limits: LIMITS }
    }

    async fn numbers(storage: &Storage, after: u64, through: u64) -> Vec<u64> {
        let page = storage.ask(ReadOutbox { pair: pair(), after, through }).await.unwrap();
        page.rows.into_iter().map(|(number, _)| number).collect()
    }

    on_every_backend!(
        rows_are_bounded_and_stored_once_and_leave_nothing,
        one_process_holds_an_outbox,
        outboxes_continue_separately_after_an_upgrade,
    );

    async fn outboxes_continue_separately_after_an_upgrade(storage: Storage) {
        // Without the wrapper, as an earlier release submits it.
        storage.backend.run(outbound("a", 1, false).into()).await.unwrap();
        for (id, remote) in [(2, "b"), (3, "c")] {
            let change =
                StoreOutbound { pair: Pair::of(&jid("a"), &jid(remote)), ..outbound("a", id, false) };
            assert_eq!(storage.store_outbound(change).await.unwrap(), [OwnerOutcome::At(2)]);
        }
        assert_eq!(numbers(&storage, 0, 9).await, [1, 2]);
    }

    async fn rows_are_bounded_and_stored_once_and_leave_nothing(storage: Storage) {
        with_users(&storage).await;
        let store =
            async |from, id, is_archived| storage.store_outbound(outbound(from, id, is_archived)).await;
        let is_full = |result| matches!(result, Err(StorageError::Full { .. }));
        for (id, is_archived) in [(1, true), (2, false), (1, true), (2, false)] {
            store("juliet@example.com/r", id, is_archived).await.unwrap();
        }
        assert!(is_full(store("juliet@example.com/other", 3, true).await), "the share of the sender");
        store("romeo@example.com", 4, false).await.unwrap();
        assert!(is_full(store("nurse@example.com", 5, false).await), "the limit of the outbox");
        assert_eq!((numbers(&storage, 0, 9).await, numbers(&storage, 1, 2).await), (vec![1, 2, 3], vec![2]));

        storage
            .run(SettleOutbox { pair: pair(), numbers: vec![1, 2, 3, 3], errors: Vec::new() })
            .await
            .unwrap();
        assert_eq!(storage.ask(ListOutboxes { after: None }).await.unwrap().rows, []);
        // The refused message has left nothing in the archive, and numbers are not used again.
        let outcomes = store("juliet@example.com/r", 3, true).await.unwrap();
        assert_eq!(outcomes, [OwnerOutcome::At(2), OwnerOutcome::At(4)]);
    }

    async fn one_process_holds_an_outbox(storage: Storage) {
        let claim = async |from, to| storage.run(ClaimOutbox { pair: pair(), from, to }).await.unwrap();
        assert_eq!(claim(None, holder(1)).await, Some(0));
        assert_eq!((claim(None, holder(2)).await, claim(holder(2), None).await), (None, None));
        assert_eq!(claim(holder(1), holder(2)).await, Some(0));
        assert_eq!(claim(holder(2), None).await, Some(0));
        assert_eq!(storage.ask(GetOutbox { pair: pair() }).await, Ok(None));
    }

    #[test]
    fn a_backup_restores_the_rows_without_a_holder() {
        let restored = |rows| {
            let head = OutboxHead {
                pair: pair(),
                last: 7,
                usage: OutboxUsage { rows, bytes: 4 },
                holder: holder(1),
            };
            let value = restored_head(b"D", &wire::encode(&head).unwrap(), 1).unwrap()?;
            Some(decode::<OutboxHead>(b"D", &value).unwrap())
        };
        assert_eq!(restored(1).map(|head| (head.last, head.holder)), Some((7, None)));
        assert_eq!(restored(0), None);
    }

    #[test]
    fn encodings_stay() {
        let commands: [(&str, Command); 3] = [
            (
                "00e60161016201610101010101010101010101010101010101043c6d2f3e00000003fc0000100002",
                outbound("a", 1, false).into(),
            ),
            ("00e70161016200010201", ClaimOutbox { pair: pair(), from: None, to: holder(2) }.into()),
            (
                "00e801610162010700",
                SettleOutbox { pair: pair(), numbers: vec![7], errors: Vec::new() }.into(),
            ),
        ];
        assert_golden!(Command, commands);
        let queries: [(&str, Query); 3] = [
            ("00e601610162", GetOutbox { pair: pair() }.into()),
            ("00e70101610162", ListOutboxes { after: Some(pair()) }.into()),
            ("00e8016101620102", ReadOutbox { pair: pair(), after: 1, through: 2 }.into()),
        ];
        assert_golden!(Query, queries);
    }
}
