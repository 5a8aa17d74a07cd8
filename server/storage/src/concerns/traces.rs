//! Finds the data of one user outside of the account, for an erasure or an export. No index exists for that, so that storing
//! costs nothing: each query examines a bounded number of rows, and says where the next one continues.

use std::ops::Bound::{Excluded, Included};

use althing_proto::jid::Jid;
use althing_proto::stanza_id::StanzaId;
use bytes::Bytes;

use super::archive::ArchiveRow;
use super::inbox::InboxRow;
use super::messages::{ARCHIVES, ARCHIVES_WITH, INBOXES, MAILBOXES, MAX_PAGE_BYTES, text_of};
use super::pubsub::{ITEMS, PubsubItem};
use super::rooms::{TOMBSTONES, TombstoneRow};
use super::uploads::{MAX_UPLOADS, UPLOADS, Upload, UploadId};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{self, Keyspace, number_in, push_user};

/// This concern only uses the rows of others.
pub(crate) const ROWS: &[Keyspace] = &[];

/// Maximum number of rows that one query examines.
const MAX_EXAMINED_ROWS: usize = 200;

/// Maximum number of pairs of an archive and a sender that one query looks up, unless there are very many senders.
const MAX_LOOKUPS: usize = 100;

/// No key that a search continues after is longer.
const MAX_POSITION_BYTES: usize = 8 << 10;

/// The result of one step of a search.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traces<T> {
    /// The matches. There may be none, although the search goes on.
    pub found: Vec<T>,
    /// The value of `after` for the next step; `None` after the last one.
    pub next: Option<Bytes>,
}

/// A message that an account has received, and that is not retracted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivedMessage {
    /// The account.
    pub owner: BareJid,
    /// The id of the message.
    pub id: StanzaId,
    /// Its sender.
    pub from: Jid,
    /// The stanza.
    pub xml: Bytes,
}

/// Splits a key into the user after its kind, and the rest.
fn split_user(key: &[u8]) -> Option<(BareJid, &[u8])> {
    let (last, _) = key.iter().enumerate().filter(|(_, byte)| **byte == 0).nth(1)?;
    let (user, rest) = key.split_at(last + 1);
    Some((keyspace::user(user)?, rest))
}

fn damaged(key: &[u8]) -> Fault {
    Fault::Row(format!("the key {:?} is damaged", String::from_utf8_lossy(key)))
}

/// The messages of one step.
#[derive(Default)]
struct Collected {
    messages: Vec<ReceivedMessage>,
    bytes: usize,
}

impl Collected {
    fn add(&mut self, rows: &Rows, owner: &BareJid, id: StanzaId, from: Jid) -> Result<(), Fault> {
        if let Some((xml, false)) = rows.between_batches(|tree| text_of(tree, id))? {
            self.bytes += xml.len() + owner.as_str().len() + from.as_str().len();
            self.messages.push(ReceivedMessage { owner: owner.clone(), id, from, xml });
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.bytes >= MAX_PAGE_BYTES / 2
    }

    fn until(self, next: Option<Bytes>) -> Traces<ReceivedMessage> {
        Traces { found: self.messages, next }
    }
}

/// Passes the next rows of a kind to `visit`, until that returns `false`. Returns the key after which the search continues.
///
/// The walk can pass many deleted rows, so it does not take the lock that would keep the writer waiting.
fn examine(
    rows: &Rows,
    kind: &Keyspace,
    after: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, Fault>,
) -> Result<Option<Bytes>, Fault> {
    let prefix = [kind.kind()];
    let next = rows.tree().rest_of_prefix(&prefix, Excluded(after.max(prefix.as_slice())));
    for (index, row) in next.expecting(MAX_EXAMINED_ROWS).enumerate() {
        let (key, value) = row?;
        if !visit(&key, &value)? || index + 1 == MAX_EXAMINED_ROWS {
            return Ok(Some(key));
        }
    }
    Ok(None)
}

/// The messages of some senders in the archives of all accounts. Only the index by contact is searched.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindArchivedFrom {
    /// The senders. A domain stands for all its addresses.
    pub senders: Vec<BareJid>,
    /// [`Traces::next`] of the previous step; empty to begin.
    pub after: Bytes,
}

impl FindArchivedFrom {
    /// For each sender, how its keys in the index go on after the owner. Sorted.
    fn sender_parts(&self) -> Vec<Vec<u8>> {
        let part = |sender: &BareJid| {
            let mut part = Vec::new();
            push_user(&mut part, sender);
            part.truncate(part.len() - usize::from(sender.node().is_none()));
            part
        };
        let mut parts: Vec<_> = self.senders.iter().map(part).collect();
        parts.sort_unstable();
        parts
    }
}

impl Lookup for FindArchivedFrom {
    type Answer = Traces<ReceivedMessage>;

    fn check(&self) -> Result<(), StorageError> {
        within("key", self.after.len(), MAX_POSITION_BYTES)
    }

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let after = &self.after[..];
        let senders = self.sender_parts();
        // The first account is the last one of the previous step.
        let count = (MAX_LOOKUPS / senders.len().max(1)).max(2);
        let first = split_user(after).map_or(vec![MAILBOXES.kind()], |(owner, _)| MAILBOXES.of(&owner));
        let owners = rows.tree().rest_of_prefix(&[MAILBOXES.kind()], Included(first));
        let owners = owners.expecting(count).keys().take(count).map(|key| MAILBOXES.user(&key?));
        let owners = owners.collect::<Result<Vec<_>, Fault>>()?;

        let mut collected = Collected::default();
        let mut left = MAX_EXAMINED_ROWS;
        for owner in &owners {
            for sender in &senders {
                let prefix = [ARCHIVES_WITH.of(owner).as_slice(), sender].concat();
                for key in rows.scan(&prefix, Some(after), left, |key, _| Ok(key))? {
                    let row = rows.read::<ArchiveRow>(&ARCHIVES.numbered(owner, number_in(&key)?))?;
                    if let Some(row) = row.filter(|row| !row.outgoing) {
                        collected.add(rows, owner, row.id, row.with)?;
                    }
                    left -= 1;
                    if left == 0 || collected.is_full() {
                        return Ok(collected.until(Some(key)));
                    }
                }
            }
        }

        // No address begins with this byte.
        let after_all = |owner: &BareJid| Bytes::from([ARCHIVES_WITH.of(owner), vec![u8::MAX]].concat());
        Ok(collected.until(owners.get(count - 1).map(after_all)))
    }
}

/// The messages of some senders in the inboxes of all accounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindWaitingFrom {
    /// The senders. A domain stands for all its addresses.
    pub senders: Vec<BareJid>,
    /// [`Traces::next`] of the previous step; empty to begin.
    pub after: Bytes,
}

impl Lookup for FindWaitingFrom {
    type Answer = Traces<ReceivedMessage>;

    fn check(&self) -> Result<(), StorageError> {
        within("key", self.after.len(), MAX_POSITION_BYTES)
    }

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let mut collected = Collected::default();
        let next = examine(rows, &INBOXES, &self.after, |key, value| {
            let InboxRow { id, from, .. } = decode(key, value)?;
            let is_sender = |sender: &BareJid| {
                from.domain() == sender.domain() && sender.node().is_none_or(|node| from.node() == Some(node))
            };
            if self.senders.iter().any(is_sender) {
                let (owner, _) = split_user(key).ok_or_else(|| damaged(key))?;
                collected.add(rows, &owner, id, from)?;
            }
            Ok(!collected.is_full())
        })?;
        Ok(collected.until(next))
    }
}

/// An item of a pubsub node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedItem {
    /// The owner of the node.
    pub owner: BareJid,
    /// The name of the node.
    pub node: String,
    /// The id of the item.
    pub id: String,
}

/// The items that a user has published, in the nodes of all accounts and services.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindItemsOf {
    /// The user.
    pub user: BareJid,
    /// [`Traces::next`] of the previous step; empty to begin.
    pub after: Bytes,
}

impl Lookup for FindItemsOf {
    type Answer = Traces<PublishedItem>;

    fn check(&self) -> Result<(), StorageError> {
        within("key", self.after.len(), MAX_POSITION_BYTES)
    }

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let mut found = Vec::new();
        let next = examine(rows, &ITEMS, &self.after, |key, value| {
            let item: PubsubItem = decode(key, value)?;
            if item.publisher.to_bare() == self.user {
                let (owner, rest) = split_user(key).ok_or_else(|| damaged(key))?;
                // The name is between its length and the number of the item.
                let name = rest.get(size_of::<u16>()..rest.len().saturating_sub(size_of::<u64>()));
                let node = String::from_utf8_lossy(name.ok_or_else(|| damaged(key))?).into_owned();
                found.push(PublishedItem { owner, node, id: item.id });
            }
            Ok(true)
        })?;
        Ok(Traces { found, next })
    }
}

/// The destroyed rooms whose tombstones name a user as creator or destroyer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindRoomTombstonesOf {
    /// The user.
    pub user: BareJid,
    /// [`Traces::next`] of the previous step; empty to begin.
    pub after: Bytes,
}

impl Lookup for FindRoomTombstonesOf {
    type Answer = Traces<BareJid>;

    fn check(&self) -> Result<(), StorageError> {
        within("key", self.after.len(), MAX_POSITION_BYTES)
    }

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let mut found = Vec::new();
        let next = examine(rows, &TOMBSTONES, &self.after, |key, value| {
            let TombstoneRow { tombstone, .. } = decode(key, value)?;
            if [tombstone.creator, tombstone.destroyer].iter().flatten().any(|user| *user == self.user) {
                found.push(TOMBSTONES.user(key)?);
            }
            Ok(true)
        })?;
        Ok(Traces { found, next })
    }
}

/// Removes a user from the tombstone of a room, with the reason that this user has given.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EraseFromRoomTombstone {
    /// The room.
    pub room: BareJid,
    /// The user.
    pub user: BareJid,
}

impl Apply for EraseFromRoomTombstone {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        let key = TOMBSTONES.of(&self.room);
        let Some(mut row) = rows.read::<TombstoneRow>(&key)? else { return Ok(()) };
        row.tombstone.creator.take_if(|user| *user == self.user);
        if row.tombstone.destroyer.take_if(|user| *user == self.user).is_some() {
            row.tombstone.reason = None;
        }
        Ok(rows.put(key, &row)?)
    }
}

/// A page of the files that a user has uploaded, sorted by id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListUploadsOf {
    /// The user.
    pub user: BareJid,
    /// The last file of the previous page.
    pub after: Option<UploadId>,
}

impl Lookup for ListUploadsOf {
    type Answer = Page<(UploadId, Upload)>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let prefix = UPLOADS.of(&self.user);
        let after = self.after.map(|id| [prefix.as_slice(), &id].concat());
        Page::read(u64::MAX, MAX_UPLOADS, |limit| {
            rows.scan(&prefix, after.as_deref(), limit, |key, value| {
                Ok((*key.last_chunk().ok_or_else(|| damaged(&key))?, decode(&key, &value)?))
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::concerns::messages::tests::between;
    use crate::conformance::messages::{id, message};
    use crate::conformance::{account, jid};
    use crate::tagged::assert_golden;
    use crate::test_backends::on_every_backend;
    use crate::{Answer, Command, CreateAccount, Query, Storage};

    /// More accounts than one step looks at, and more messages in one of them than it examines.
    async fn a_search_finds_each_message_of_the_sender_once(storage: Storage) {
        let users: Vec<String> = (0..MAX_LOOKUPS + 5).map(|number| format!("u{number}@d")).collect();
        for user in &users {
            storage.run(CreateAccount { user: jid(user), account: account(1) }).await.unwrap();
        }
        let receivers = users[2..].iter().chain(std::iter::repeat_n(&users[7], MAX_EXAMINED_ROWS));
        let mut sent = Vec::new();
        for (number, to) in (1..).zip(receivers) {
            for (number, from) in [(2 * number, &users[1]), (2 * number + 1, &users[0])] {
                let mut message = between(message(number, 0), from, to);
                message.owners[1].inbox.as_mut().unwrap().quota.messages = u32::MAX;
                storage.run(message).await.unwrap();
            }
            sent.push(id(2 * number));
        }
        sent.sort_by_key(|id| *id.as_bytes());
        for is_archive in [true, false] {
            let mut found = Vec::new();
            let mut next = Some(Bytes::new());
            while let Some(after) = next {
                let senders = vec![jid(&users[1]), jid("other")];
                let step = match is_archive {
                    true => storage.ask(FindArchivedFrom { senders, after }).await.unwrap(),
                    false => storage.ask(FindWaitingFrom { senders, after }).await.unwrap(),
                };
                found.extend(step.found.iter().map(|message| message.id));
                next = step.next;
            }
            found.sort_by_key(|id| *id.as_bytes());
            assert_eq!(found, sent);
        }
    }

    on_every_backend!(a_search_finds_each_message_of_the_sender_once);

    #[test]
    fn golden_bytes() {
        let user = || jid("j@d");
        let after = || Bytes::from_static(b"k");
        let change = EraseFromRoomTombstone { room: user(), user: user() };
        assert_golden!(Command, [("026c036a4064036a4064", Command::from(change))]);
        let queries = [
            ("026c01036a4064016b", Query::from(FindArchivedFrom { senders: vec![user()], after: after() })),
            ("026d01036a4064016b", Query::from(FindWaitingFrom { senders: vec![user()], after: after() })),
            ("026e036a4064016b", Query::from(FindItemsOf { user: user(), after: after() })),
            ("026f036a4064016b", Query::from(FindRoomTombstonesOf { user: user(), after: after() })),
            ("0270036a406400", Query::from(ListUploadsOf { user: user(), after: None })),
        ];
        assert_golden!(Query, queries);
        let item = PublishedItem { owner: user(), node: "n".to_owned(), id: "i".to_owned() };
        let answer = Answer::FindItemsOf(Traces { found: vec![item], next: Some(after()) });
        assert_golden!(Answer, [("026e01036a4064016e016901016b", answer)]);
    }
}
