//! Chat rooms (XEP-0045): their settings, affiliations, occupants, messages and recent events.
//!
//! One node at a time runs a room. It decides in memory and writes the result with [`CommitRoom`], which names the revision that
//! it was based on. So a node that has lost the room to another one cannot change it. The store does not interpret most values:
//! they are in the server's own encoding.

mod archive;
mod directory;
pub(crate) mod event_quota;
mod followers;
mod keys;
mod lifecycle;
mod member_summary;
pub(super) mod push_index;
mod sending;
mod subscribers;

use std::ops::Bound::{Excluded, Included};
use std::ops::Range;

use althing_cluster::node_id::NodeId;
use althing_proto::muc::Affiliation;
use bytes::Bytes;

use super::events::{self, Fact};
use super::messages::read_position_key;
use super::sends::SendRecord;
use crate::concern::Tree;
use crate::concern::prelude::*;
use crate::keyspace::{Keyspace, RowContent, push_user};

pub use archive::{ReadRoomArchive, RoomMessage, RoomMessages};
pub(crate) use archive::{number_in as room_message_number, room_text_of};
pub use directory::{DescribePublicRooms, DescribedRoom};
pub use followers::{GetUnnotified, ListRoomFollowers, RecordRoomNotified, RoomFollower};
pub(super) use keys::SETTINGS;
use keys::{FOLLOWERS, pair_key};
pub(super) use lifecycle::TombstoneRow;
pub use lifecycle::{CreateOrEndRoom, GetRoomTombstone, RoomTombstone};
pub use member_summary::{GetMemberSummary, MAX_SUMMARIZED_OWNERS, MemberSummary, PutMemberSummary};
pub use push_index::{BuildPushIndex, ReadPushIndex};
pub use sending::{CommitRoomAndSend, GetRoomOverflows, RoomCopies, RoomCopy};
pub use subscribers::{
    CommitRoomAndCopy, CommitRoomWithEventQuota, CopiedMessage, CopiedText, ListRoomMemberships, RoomCopied,
    StoredCopy, SubscribedAccount,
};

/// `H` room: the [`RoomHead`].
const HEADS: Keyspace = Keyspace::of_addresses(b'H', RowContent::Data);
/// `W` room: the vCard.
const VCARDS: Keyspace = Keyspace::of_addresses(b'W', RowContent::Data);
/// `A` room user: an affiliation.
pub(super) const AFFILIATIONS: Keyspace = Keyspace::of_addresses(b'A', RowContent::Data);
/// `O` room nickname: an occupant. No session survives the restore of a backup.
const OCCUPANTS: Keyspace = Keyspace::of_addresses(b'O', RowContent::Data).left_out().with_sessions();
/// `L` room number: the events of one commit.
const EVENTS: Keyspace = Keyspace::of_addresses(b'L', RowContent::Data).left_out().with_sessions();
/// `M` room number: a [`RoomMessage`].
pub(super) const MESSAGES: Keyspace = Keyspace::of_addresses(b'M', RowContent::Data).cold();
/// `P` room: the name of a public room.
const DIRECTORY: Keyspace = Keyspace::of_addresses(b'P', RowContent::Data);
/// `J` user room: a room in which the user has an affiliation that ends with the account.
pub(crate) const MEMBERSHIPS: Keyspace = Keyspace::of_users(b'J', RowContent::Data);
/// `K` user room: empty. The user has created the room.
const CREATED: Keyspace = Keyspace::of_users(b'K', RowContent::Data);
/// `7` user: how many rooms the user has created, and the tombstones of earlier ones.
const CREATORS: Keyspace = Keyspace::of_users(b'7', RowContent::Data);
/// `8` room: the number of a [`RoomTombstone`], and the tombstone.
pub(super) const TOMBSTONES: Keyspace = Keyspace::of_addresses(b'8', RowContent::Data);
/// `9` number: the room that has got the tombstone with this number. `9` alone: the range of these numbers.
const TOMBSTONE_ORDER: Keyspace = Keyspace::of_nobody(b'9', RowContent::Data);
/// `6` room: the outboxes that have refused its stanzas, until the occupants behind them have left.
const OVERFLOWS: Keyspace = Keyspace::of_addresses(b'6', RowContent::Data).left_out().with_sessions();
/// 0xa1 room user: a member who does not have the room among their conversations.
const UNLISTED: Keyspace = Keyspace::of_addresses(0xa1, RowContent::Data);
/// 0xa7 room user: a mute. Like a ban, it names an address and outlasts its account.
pub(super) const MUTES: Keyspace = Keyspace::of_addresses(0xa7, RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[
    HEADS,
    SETTINGS,
    VCARDS,
    AFFILIATIONS,
    OCCUPANTS,
    EVENTS,
    MESSAGES,
    DIRECTORY,
    MEMBERSHIPS,
    CREATED,
    CREATORS,
    TOMBSTONES,
    TOMBSTONE_ORDER,
    OVERFLOWS,
    FOLLOWERS,
    UNLISTED,
    MUTES,
    member_summary::SUMMARIES,
    push_index::INDEX,
    push_index::LINKS,
];

/// Maximum number of rooms in a page.
const MAX_PAGE_ROOMS: usize = 250;
/// A page of rows ends when it has this many bytes.
const MAX_PAGE_BYTES: usize = 512 << 10;
/// Maximum number of affiliations in a page that starts after a key. It is enough for a page of the API. A page from the beginning
/// has no such limit, so that one query loads all affiliations of most rooms.
const MAX_CONTINUED_AFFILIATIONS: usize = 1_000;
/// Public rooms are counted only up to this number.
const MAX_COUNTED_ROOMS: usize = 10_000;

fn numbered_key(kind: &Keyspace, room: &BareJid, number: u64) -> Vec<u8> {
    [kind.of(room).as_slice(), &number.to_be_bytes()].concat()
}

pub(super) fn head_key(room: &BareJid) -> Vec<u8> {
    HEADS.of(room)
}

pub(super) fn message_key(room: &BareJid, number: u64) -> Vec<u8> {
    numbered_key(&MESSAGES, room, number)
}

pub(super) fn membership_key(user: &BareJid, room: &BareJid) -> Vec<u8> {
    pair_key(&MEMBERSHIPS, user, room)
}

pub(super) fn unlisted_key(room: &BareJid, user: &BareJid) -> Vec<u8> {
    pair_key(&UNLISTED, room, user)
}

/// The row of a room that each commit changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomHead {
    /// Rises with each change of the room's rows.
    pub revision: u64,
    /// The number of the last row of events.
    pub last_events: u64,
    /// The number of the last deleted row that had events for all occupants. A session before it cannot catch up.
    pub expired_events: u64,
    /// The numbers of the messages in the archive. They have no gaps.
    pub messages: Range<u64>,
    /// The rows of messages before this number are deleted. Those from here to the start of `messages` are still to be deleted.
    pub deleted_messages: u64,
    /// No message in the archive is older.
    pub oldest_message: Option<Timestamp>,
    /// The number of occupants.
    pub occupants: u32,
    /// Whether a node has to run the room even if nobody writes to it: it has occupants, or rows to delete.
    pub is_active: bool,
    /// The last committed request of each node.
    pub requests: Vec<RoomRequestId>,
}

impl RoomHead {
    /// Roughly when the room was created: its revisions begin at that time in microseconds.
    pub fn created(&self) -> Timestamp {
        Timestamp::from_millis(self.revision / 1_000)
    }
}

/// Identifies a request to a room, so that the room recognizes a repeated one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomRequestId {
    /// The node that has sent it.
    pub node: NodeId,
    /// When the process of this node started.
    pub started: Timestamp,
    /// Rises with each request of the process.
    pub number: u64,
}

/// A change of one row of a room. A value of `None` deletes the row. New cases are added at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RoomChange {
    /// Counts the room for its creator. The commit fails with [`StorageError::Full`] if the user has `limit` rooms already.
    Created {
        /// The creator.
        by: BareJid,
        /// Maximum number of rooms of this user; `None` for no limit.
        limit: Option<u32>,
    },
    /// The room does not count for this creator any more.
    Destroyed(BareJid),
    /// The settings.
    Settings(Option<Bytes>),
    /// The name in the list of public rooms.
    Listing(Option<String>),
    /// The vCard.
    Vcard(Option<Bytes>),
    /// An affiliation.
    Affiliation {
        /// The user or domain.
        user: BareJid,
        /// The affiliation.
        value: Option<Bytes>,
        /// Whether it stays when the account is deleted, as a ban does.
        outlasts_account: bool,
    },
    /// The occupant with this nickname.
    Occupant(String, Option<Bytes>),
    /// The events with this number.
    Events(u64, Option<Bytes>),
    /// Adds a message, or replaces it by its tombstone.
    Message(RoomMessage),
    /// Deletes the messages with these numbers.
    DeleteMessages(Range<u64>),
    /// The nickname of a [`RoomFollower`]. The row ends with the membership.
    Follower(BareJid, Option<String>),
    /// The followers are to be notified of the message with this number.
    Unnotified(u64),
    /// The record of a message that an application has sent. If its request has one, the commit fails as with another revision.
    /// Since version 5.
    Send(SendRecord),
    /// An event that the store cannot derive from the other changes. Since version 5.
    Fact(Fact),
    /// The name of the API key that causes the changes after this one. Since version 5.
    Cause(Option<String>),
    /// Whether the room is hidden from this member's conversations. The row ends with the membership. Since version 6.
    Unlisted(BareJid, bool),
    /// The mute of this user. Since version 11.
    Mute(BareJid, Option<Bytes>),
}

/// Changes a room. Returns `false` and changes nothing if the room has another revision, also if the commit is repeated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitRoom {
    /// The room.
    pub room: BareJid,
    /// The revision that the changes are based on; `None` if the room has no head.
    pub based_on: Option<u64>,
    /// The new head; `None` when the last rows of the room are deleted.
    pub head: Option<RoomHead>,
    /// The changes, in order.
    pub changes: Vec<RoomChange>,
}

impl Apply for CommitRoom {
    type Outcome = bool;

    fn needed_space(&self) -> SpaceLevel {
        let grows = |change: &RoomChange| {
            matches!(change, RoomChange::Created { .. } | RoomChange::Message(_) | RoomChange::Vcard(Some(_)))
        };
        if self.changes.iter().any(grows) { SpaceLevel::Enough } else { SpaceLevel::Routes }
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        if !self.replace_head(rows)? {
            return Ok(false);
        }
        self.changes.into_iter().try_for_each(|change| change.apply(&self.room, rows))?;
        Ok(true)
    }
}

impl CommitRoom {
    /// Writes the new head. Returns `false` if the room has another revision.
    fn replace_head(&self, rows: &mut Tx<'_, '_>) -> Result<bool, Fault> {
        let key = HEADS.of(&self.room);
        if rows.read::<RoomHead>(&key)?.map(|head| head.revision) != self.based_on {
            return Ok(false);
        }
        for change in &self.changes {
            if let RoomChange::Send(record) = change
                && record.is_taken(rows)?
            {
                return Ok(false);
            }
        }
        match &self.head {
            Some(head) => rows.put(key, head)?,
            None => rows.remove(key),
        }
        Ok(true)
    }
}

impl RoomChange {
    fn apply(self, room: &BareJid, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        let (key, value) = match self {
            RoomChange::Created { by, limit } => {
                if let Some(limit) = limit
                    && rows.keys(&CREATED.of(&by), limit as usize)?.len() >= limit as usize
                {
                    return Err(StorageError::Full { what: "rows", limit: limit.into() }.into());
                }
                (pair_key(&CREATED, &by, room), Some(Bytes::new()))
            }
            RoomChange::Destroyed(creator) => (pair_key(&CREATED, &creator, room), None),
            RoomChange::Settings(value) => {
                if value.is_none() {
                    super::imports::end_imported_room(rows, room)?;
                    rows.take(FOLLOWERS.of(room))?;
                    rows.take(push_index::INDEX.of(room))?;
                    rows.take(member_summary::SUMMARIES.of(room))?;
                }
                (SETTINGS.of(room), value)
            }
            RoomChange::Listing(name) => (DIRECTORY.of(room), name.map(Bytes::from)),
            RoomChange::Vcard(value) => (VCARDS.of(room), value),
            RoomChange::Affiliation { user, value, outlasts_account } => {
                member_summary::update(rows, room, &user, value.as_deref())?;
                let membership = membership_key(&user, room);
                match value.is_some() && !outlasts_account {
                    true => rows.put(membership, room)?,
                    false => {
                        rows.remove(membership);
                        push_index::remove_member(rows, room, &user)?;
                        rows.take(unlisted_key(room, &user))?;
                        rows.take(read_position_key(&user, room))?;
                    }
                }
                (pair_key(&AFFILIATIONS, room, &user), value)
            }
            RoomChange::Occupant(nick, value) => ([OCCUPANTS.of(room), nick.into_bytes()].concat(), value),
            RoomChange::Events(number, value) => (numbered_key(&EVENTS, room, number), value),
            RoomChange::Message(message) => return Ok(archive::put_message(rows, room, message)?),
            RoomChange::Fact(fact) => return Ok(events::record(rows, || fact)?),
            RoomChange::Cause(cause) => {
                rows.cause = cause;
                return Ok(());
            }
            RoomChange::Follower(user, Some(nick)) => {
                return Ok(push_index::put_follower(rows, room, &RoomFollower { user, nick })?);
            }
            RoomChange::Follower(user, None) => return Ok(push_index::remove_follower(rows, room, &user)?),
            RoomChange::Unlisted(user, true) => return Ok(rows.put(unlisted_key(room, &user), &user)?),
            RoomChange::Unlisted(user, false) => (unlisted_key(room, &user), None),
            RoomChange::Mute(user, value) => (pair_key(&MUTES, room, &user), value),
            RoomChange::Unnotified(number) => return Ok(followers::add_unnotified(rows, room, number)?),
            RoomChange::Send(record) => return Ok(record.put(rows, Vec::new())?),
            RoomChange::DeleteMessages(numbers) => {
                super::imports::forget_imported_messages(rows, room, &numbers)?;
                numbers.for_each(|number| rows.remove(numbered_key(&MESSAGES, room, number)));
                return Ok(());
            }
        };

        match value {
            Some(value) => rows.put_bytes(key, value),
            None => rows.remove(key),
        }
        Ok(())
    }
}

/// Ends the affiliation that the row `key` of a deleted account refers to, so that the next user of the name does not get it.
/// Returns whether it is such a row.
pub(crate) fn end_membership(rows: &mut Tx<'_, '_>, user: &BareJid, key: &[u8]) -> Result<bool, Fault> {
    if !MEMBERSHIPS.has(key) {
        return Ok(false);
    }
    if let Some(room) = rows.read::<BareJid>(key)?
        && let Some(head) = rows.read::<RoomHead>(&HEADS.of(&room))?
    {
        member_summary::update(rows, &room, user, None)?;
        rows.remove(pair_key(&AFFILIATIONS, &room, user));
        push_index::remove_member(rows, &room, user)?;
        rows.take(unlisted_key(&room, user))?;
        // The next commit of the room's node fails, so it reads the rows again.
        rows.put(HEADS.of(&room), &RoomHead { revision: head.revision + 1, is_active: true, ..head })?;
        events::record(rows, || Fact::RoomAffiliation {
            room,
            user: user.clone(),
            affiliation: Affiliation::None,
        })?;
    }
    Ok(true)
}

/// The head of a room, if it has any rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetRoomHead {
    /// The room.
    pub room: BareJid,
}

impl Lookup for GetRoomHead {
    type Answer = Option<RoomHead>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        rows.read(&HEADS.of(&self.room))
    }
}

/// A kind of rows of a room. New cases are added at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RoomPart {
    /// One row, if the room exists.
    Settings,
    /// One row at most.
    Vcard,
    /// One row for each affiliation.
    Affiliations,
    /// One row for each nickname in use.
    Occupants,
    /// The rows of events after this number.
    EventsAfter(u64),
    /// The address of each [unlisted](RoomChange::Unlisted) member. Since version 6.
    Unlisted,
    /// One row for each muted user. Since version 11.
    Mutes,
}

/// A row of a room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomRow {
    /// The end of its key.
    pub key: Bytes,
    /// The value, as it was committed.
    pub value: Bytes,
}

/// The rows of one kind of a room, sorted by key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadRoomRows {
    room: BareJid,
    part: RoomPart,
    after: Option<Bytes>,
}

impl ReadRoomRows {
    /// All rows of `part`, for [`Storage::list`](crate::Storage::list).
    pub fn new(room: &BareJid, part: RoomPart) -> Self {
        ReadRoomRows { room: room.clone(), part, after: None }
    }

    /// One short page of the rows of `part` whose keys come after `key`. The empty key precedes all affiliations and occupants.
    pub fn after_key(room: &BareJid, part: RoomPart, key: Bytes) -> Self {
        ReadRoomRows { room: room.clone(), part, after: Some(key) }
    }

    /// One short page of affiliations. It begins with the affiliation of `user`, if there is one.
    pub fn affiliations_from(room: &BareJid, user: &BareJid) -> Self {
        let mut key = Vec::new();
        push_user(&mut key, user);
        // Without its final NUL, the key comes immediately before the user's row.
        key.pop();
        Self::after_key(room, RoomPart::Affiliations, Bytes::from(key))
    }
}

impl Lookup for ReadRoomRows {
    type Answer = Page<RoomRow>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let (kind, skipped) = match self.part {
            RoomPart::Settings => (SETTINGS, None),
            RoomPart::Vcard => (VCARDS, None),
            RoomPart::Unlisted => (UNLISTED, None),
            RoomPart::Mutes => (MUTES, None),
            RoomPart::Affiliations => (AFFILIATIONS, None),
            RoomPart::Occupants => (OCCUPANTS, None),
            RoomPart::EventsAfter(number) => (EVENTS, Some(Bytes::copy_from_slice(&number.to_be_bytes()))),
        };
        let is_limited = self.part == RoomPart::Affiliations && self.after.is_some();
        let max_rows = if is_limited { MAX_CONTINUED_AFFILIATIONS } else { usize::MAX };
        let prefix = kind.of(&self.room);
        let start = match self.after.as_ref().or(skipped.as_ref()) {
            Some(after) => Excluded([prefix.as_slice(), after].concat()),
            None => Included(prefix.clone()),
        };

        rows.between_batches(|tree| {
            let mut page = Page { rows: Vec::new(), more: false };
            let mut bytes = 0;
            for row in tree.range((start, Excluded(end_of(&prefix)))) {
                if bytes >= MAX_PAGE_BYTES || page.rows.len() == max_rows {
                    page.more = true;
                    break;
                }
                let (key, value) = row?;
                bytes += key.len() + value.len();
                page.rows.push(RoomRow { key: key.slice(prefix.len()..), value });
            }
            Ok(page)
        })
    }
}

/// The first key after all keys with `prefix`, which ends with the NUL after an address or a domain.
fn end_of(prefix: &[u8]) -> Vec<u8> {
    [prefix.strip_suffix(&[0]).unwrap_or(prefix), &[1]].concat()
}

impl Paginate for ReadRoomRows {
    type Row = RoomRow;

    fn after(self, last: Option<&RoomRow>, _: u64) -> Self {
        ReadRoomRows { after: last.map(|row| row.key.clone()), ..self }
    }

    fn limit(&self) -> u64 {
        u64::MAX
    }
}

/// The rows for a list of rooms. Each ended room leaves a deleted row, so a walk can take long, and must not keep the writer
/// waiting. It may see a part of a batch, which does no harm, since each entry of a list is one row.
fn unlocked(rows: &Rows) -> &Tree {
    rows.tree()
}

/// A page of the heads of all rooms, sorted by service and name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListRooms {
    /// The last room of the previous page.
    pub after: Option<BareJid>,
}

impl Lookup for ListRooms {
    type Answer = Page<(BareJid, RoomHead)>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let start = self.after.as_ref().map_or(vec![HEADS.kind()], |room| HEADS.of(room));
        let entry = |row: Result<(Bytes, Bytes), Fault>| {
            let (key, value) = row?;
            Ok((HEADS.user(&key)?, decode(&key, &value)?))
        };
        Page::read(u64::MAX, MAX_PAGE_ROOMS, |limit| {
            let heads = unlocked(rows).range((Excluded(start), Excluded(vec![HEADS.kind() + 1])));
            heads.take(limit).map(entry).collect()
        })
    }
}

/// The first domain after `after` that has accounts, or the first service that has rooms.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindNextDomain {
    /// Whether to look for a service with rooms, instead of a domain with accounts.
    pub of_rooms: bool,
    /// `None` for the first one.
    pub after: Option<String>,
}

impl Lookup for FindNextDomain {
    type Answer = Option<String>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let kind = if self.of_rooms { &HEADS } else { &crate::keyspace::ACCOUNTS };
        // No name begins with 0xff, which is not UTF-8.
        let after = self.after.as_ref().map(|domain| [kind.of_domain(domain), vec![0xff]].concat());
        let first = rows.scan(&[kind.kind()], after.as_deref(), 1, |key, _| kind.user(&key))?;
        Ok(first.first().map(|address| address.domain().as_str().to_owned()))
    }
}

/// A page of the public rooms of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListPublicRooms {
    /// The domain of the service.
    pub service: String,
    /// The page continues from this room.
    pub from: Option<BareJid>,
    /// Whether the page has the rooms before `from`, or the last ones without it.
    pub backwards: bool,
    /// Maximum number of rooms. The store may return fewer.
    pub limit: u32,
}

/// The answer to [`ListPublicRooms`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublicRooms {
    /// The rooms with their names, sorted by address.
    pub rooms: Vec<(BareJid, String)>,
    /// The number of all public rooms, unless there are very many, or the page continues another one.
    pub count: Option<u64>,
}

impl Lookup for ListPublicRooms {
    type Answer = PublicRooms;

    fn read(&self, rows: &Rows) -> Result<PublicRooms, Fault> {
        let prefix = DIRECTORY.of_domain(&self.service);
        let from = self.from.as_ref().map(|room| DIRECTORY.of(room)).filter(|key| key.starts_with(&prefix));
        let limit = MAX_PAGE_ROOMS.min(self.limit as usize);
        let entry = |row: Result<(Bytes, Bytes), Fault>| {
            let (key, name) = row?;
            Ok((DIRECTORY.user(&key)?, String::from_utf8_lossy(&name).into_owned()))
        };
        let tree = unlocked(rows);
        let first = prefix.clone();
        let end = end_of(&prefix);
        let rooms = if self.backwards {
            let page = tree.range(first..from.unwrap_or(end)).rev().take(limit);
            page.map(entry).collect::<Result<Vec<_>, Fault>>()?.into_iter().rev().collect()
        } else {
            let page = tree.range((Excluded(from.unwrap_or(first)), Excluded(end))).take(limit);
            page.map(entry).collect::<Result<_, Fault>>()?
        };
        // A count for each page would walk through the whole list again and again.
        let count =
            self.from.is_none().then(|| tree.scan_prefix(&prefix).keys().take(MAX_COUNTED_ROOMS).count());
        let count = count.filter(|count| *count < MAX_COUNTED_ROOMS).map(|count| count as u64);
        Ok(PublicRooms { rooms, count })
    }
}

/// The rooms in which a user has an affiliation that ends with the account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListRoomsOfUser {
    /// The user.
    pub user: BareJid,
    /// The last room of the previous page.
    pub after: Option<BareJid>,
}

impl Lookup for ListRoomsOfUser {
    type Answer = Page<BareJid>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let after = self.after.as_ref().map(|room| pair_key(&MEMBERSHIPS, &self.user, room));
        Page::read(u64::MAX, MAX_PAGE_ROOMS, |limit| {
            rows.scan(&MEMBERSHIPS.of(&self.user), after.as_deref(), limit, |key, value| decode(&key, &value))
        })
    }
}

impl Paginate for ListRoomsOfUser {
    type Row = BareJid;

    fn after(self, last: Option<&BareJid>, _: u64) -> Self {
        ListRoomsOfUser { after: last.cloned(), ..self }
    }

    fn limit(&self) -> u64 {
        u64::MAX
    }
}

#[cfg(test)]
mod tests;
