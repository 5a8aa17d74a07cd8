//! The conversations of a user. They have no rows of their own: they are found in the archives when somebody asks, so storing a
//! message costs nothing for them.

use std::collections::HashSet;

use althing_proto::stanza_id::StanzaId;

use super::archive::{ArchiveQuery, ArchiveRow, ArchivedMessage, FIRST_IMPORTED, ReadArchive, first};
use super::messages::{ARCHIVES, ARCHIVES_WITH, contact_index_key};
use super::rooms::{
    ListRoomsOfUser, ReadRoomArchive, RoomHead, RoomMessage, head_key, message_key, unlisted_key,
};
use crate::concern::Tree;
use crate::concern::prelude::*;
use crate::keyspace::{self, Keyspace, number_in};

pub(crate) const ROWS: &[Keyspace] = &[];

/// Maximum number of contacts in a page. In PostgreSQL, each can take a round trip.
const MAX_PAGE_CONTACTS: usize = 64;

/// Number of index rows that PostgreSQL sends at once, so that short conversations share a round trip.
const FETCHED_INDEX_ROWS: usize = 256;

/// Number of archived messages that one [`ListRecentChats`] examines.
const RECENT_MESSAGES: usize = 512;

/// Which archive has the messages of a conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConversationKind {
    /// That of the user.
    Chat,
    /// That of a room in which the user has an affiliation.
    Room,
}

/// A contact or a room of a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConversationHead {
    /// Its address.
    pub with: BareJid,
    /// Which archive has its messages.
    pub kind: ConversationKind,
    /// The time of the newest archived message, whatever it contains. `None` if there is none.
    pub latest: Option<Timestamp>,
}

/// The conversations of one kind of a user, sorted by address. The cost does not depend on their numbers of messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListConversations {
    /// The user.
    pub user: BareJid,
    /// The kind.
    pub kind: ConversationKind,
    /// The last address of the previous page.
    pub after: Option<BareJid>,
    /// Maximum number of conversations.
    pub limit: u64,
}

impl ListConversations {
    /// Goes backwards through the index by contact, and skips from the last row of each contact to the contact before it.
    fn chats(&self, rows: &Rows, limit: usize) -> Result<Vec<ConversationHead>, Fault> {
        let mut heads: Vec<ConversationHead> = Vec::new();
        while heads.len() < limit {
            let after = heads.last().map(|head| &head.with).or(self.after.as_ref());
            let Some(head) = rows.between_batches(|tree| self.next_chat(tree, after))? else { break };
            heads.push(head);
        }
        Ok(heads)
    }

    fn next_chat(&self, tree: &Tree, after: Option<&BareJid>) -> Result<Option<ConversationHead>, Fault> {
        let prefix = ARCHIVES_WITH.key(&self.user);
        let index_key = |with: &BareJid, number| contact_index_key(&self.user, with, number);
        let index = match after {
            Some(after) => tree.range(prefix.clone()..index_key(after, 0)),
            None => tree.scan_prefix(&prefix),
        };
        let Some(key) = index.expecting(FETCHED_INDEX_ROWS).keys().next_back().transpose()? else {
            return Ok(None);
        };

        // The last byte of the prefix stands for the kind, with which the key of a user begins.
        let with = key.get(prefix.len() - 1..key.len() - size_of::<u64>()).and_then(keyspace::user);
        let with = with.ok_or_else(|| Fault::Row("a row of the index by contact names nobody".to_owned()))?;

        let mut numbers = vec![number_in(&key)?];
        if numbers[0] >= FIRST_IMPORTED {
            let others = tree.range(index_key(&with, 0)..index_key(&with, FIRST_IMPORTED));
            if let Some(key) = others.expecting(1).keys().next_back() {
                numbers.push(number_in(&key?)?);
            }
        }

        let mut latest = None;
        for number in numbers {
            let row: Option<ArchiveRow> = tree.read(&ARCHIVES.numbered(&self.user, number))?;
            latest = latest.max(row.map(|row| row.stamp));
        }
        Ok(Some(ConversationHead { with, kind: ConversationKind::Chat, latest }))
    }

    fn rooms(&self, rows: &Rows) -> Result<Page<ConversationHead>, Fault> {
        let rooms = ListRoomsOfUser { user: self.user.clone(), after: self.after.clone() }.read(rows)?;
        let head = |room: BareJid| -> Result<_, Fault> {
            let last =
                rows.read::<RoomHead>(&head_key(&room))?.and_then(|mut head| head.messages.next_back());
            let last = last.map(|number| rows.read::<RoomMessage>(&message_key(&room, number)));
            let latest = last.transpose()?.flatten().map(|message| message.archived.stamp);
            Ok(ConversationHead { with: room, kind: ConversationKind::Room, latest })
        };
        let heads = rooms.rows.into_iter().take(usize::try_from(self.limit).unwrap_or(usize::MAX)).map(head);
        Ok(Page { rows: heads.collect::<Result<_, _>>()?, more: rooms.more })
    }
}

impl Lookup for ListConversations {
    type Answer = Page<ConversationHead>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        match self.kind {
            ConversationKind::Chat => {
                Page::read(self.limit, MAX_PAGE_CONTACTS, |limit| self.chats(rows, limit))
            }
            ConversationKind::Room => self.rooms(rows),
        }
    }
}

impl Paginate for ListConversations {
    type Row = ConversationHead;

    fn after(self, last: Option<&ConversationHead>, limit: u64) -> Self {
        ListConversations { after: last.map(|head| head.with.clone()), limit, ..self }
    }

    fn limit(&self) -> u64 {
        self.limit
    }
}

/// As [`ListConversations`] for rooms, but an empty room has the time of its creation, and an
/// [unlisted](crate::RoomChange::Unlisted) one has no time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListRoomConversations {
    /// The user.
    pub user: BareJid,
    /// The last room of the previous page.
    pub after: Option<BareJid>,
}

impl Lookup for ListRoomConversations {
    type Answer = Page<ConversationHead>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let user = self.user.clone();
        let after = self.after.clone();
        let mut page =
            ListConversations { user, kind: ConversationKind::Room, after, limit: u64::MAX }.rooms(rows)?;
        for room in &mut page.rows {
            if rows.get(&unlisted_key(&room.with, &self.user))?.is_some() {
                room.latest = None;
            } else if room.latest.is_none() {
                room.latest = rows.read::<RoomHead>(&head_key(&room.with))?.map(|head| head.created());
            }
        }
        Ok(page)
    }
}

/// The contacts in the next stretch of a user's archive, going back in time. It reads no message texts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListRecentChats {
    user: BareJid,
    /// Later messages are skipped.
    until: Option<Timestamp>,
    /// The numbers before which the scan continues, among ordinary and among imported messages.
    ends: [u64; 2],
}

/// The response to [`ListRecentChats`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentChats {
    /// Each contact with the time of its newest message in this stretch.
    pub chats: Vec<ConversationHead>,
    /// No remaining message is newer. `None` if none remains.
    pub horizon: Option<Timestamp>,
    /// The query for the next stretch.
    pub next: ListRecentChats,
}

impl ListRecentChats {
    /// The first query of a scan that skips messages after `until`.
    pub fn new(user: BareJid, until: Option<Timestamp>) -> Self {
        ListRecentChats { user, until, ends: [FIRST_IMPORTED, u64::MAX] }
    }

    /// The last `count` messages with numbers in `start..end`, oldest first.
    fn tail(&self, tree: &Tree, start: u64, end: u64, count: usize) -> Result<Vec<(u64, ArchiveRow)>, Fault> {
        let mut found = Vec::new();
        if start < end {
            let range = tree.range(ARCHIVES.numbered(&self.user, start)..ARCHIVES.numbered(&self.user, end));
            for row in range.expecting(count).rev().take(count) {
                let (key, value) = row?;
                found.push((number_in(&key)?, decode(&key, &value)?));
            }
        }
        found.reverse();
        Ok(found)
    }

    /// The next messages of one part of the archive, oldest first.
    fn part(&self, tree: &Tree, start: u64, mut end: u64) -> Result<Vec<(u64, ArchiveRow)>, Fault> {
        if let Some(until) = self.until {
            let Some((last, _)) = self.tail(tree, start, end, 1)?.pop() else { return Ok(Vec::new()) };
            end = first(tree, &self.user, start, last, |stamp| stamp > until)?;
        }
        // The additional message shows whether more remain.
        self.tail(tree, start, end, RECENT_MESSAGES + 1)
    }
}

impl Lookup for ListRecentChats {
    type Answer = RecentChats;

    fn read(&self, rows: &Rows) -> Result<RecentChats, Fault> {
        let mut parts = [
            rows.between_batches(|tree| self.part(tree, 0, self.ends[0]))?,
            rows.between_batches(|tree| self.part(tree, FIRST_IMPORTED, self.ends[1]))?,
        ];
        let newest = |part: &[(u64, ArchiveRow)]| part.last().map(|(_, row)| row.stamp);
        let mut chats = Vec::new();
        let mut seen = HashSet::new();
        for _ in 0..RECENT_MESSAGES {
            let newer = usize::from(newest(&parts[1]) > newest(&parts[0]));
            let Some((_, row)) = parts[newer].pop() else { break };
            let with = row.with.into_bare();
            if seen.insert(with.clone()) {
                chats.push(ConversationHead { with, kind: ConversationKind::Chat, latest: Some(row.stamp) });
            }
        }
        let horizon = newest(&parts[0]).max(newest(&parts[1]));
        let ends = parts.map(|part| part.last().map_or(0, |(number, _)| number + 1));
        Ok(RecentChats {
            chats,
            horizon,
            next: ListRecentChats { user: self.user.clone(), until: None, ends },
        })
    }
}

/// One step of counting the unread messages of a conversation, from the newest to the oldest. The store does not read XML, so it
/// returns the messages, and the caller decides which of them count.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountUnread {
    /// The user.
    pub user: BareJid,
    /// The contact or the room.
    pub with: BareJid,
    /// Which archive has the messages.
    pub kind: ConversationKind,
    /// The oldest message of the previous step.
    pub before: Option<StanzaId>,
    /// Maximum number of messages; at most [`MAX_PAGE`](crate::MAX_PAGE).
    pub limit: u32,
}

/// A message of a conversation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConversationMessage {
    /// The message.
    pub archived: ArchivedMessage,
    /// See [`RoomMessage::author`]. `None` in a chat.
    pub author: Option<BareJid>,
}

impl From<ArchivedMessage> for ConversationMessage {
    fn from(archived: ArchivedMessage) -> Self {
        ConversationMessage { archived, author: None }
    }
}

impl From<RoomMessage> for ConversationMessage {
    fn from(message: RoomMessage) -> Self {
        ConversationMessage { archived: message.archived, author: message.author }
    }
}

impl Lookup for CountUnread {
    /// The newest message is the first.
    type Answer = Page<ConversationMessage>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        fn page(messages: Vec<impl Into<ConversationMessage>>, complete: bool) -> Page<ConversationMessage> {
            Page { rows: messages.into_iter().rev().map(Into::into).collect(), more: !complete }
        }
        let before = Vec::from_iter(self.before);
        let query = ArchiveQuery { before, limit: self.limit, backwards: true, ..ArchiveQuery::default() };
        let found = match self.kind {
            ConversationKind::Chat => {
                let query = ArchiveQuery { with: Some(self.with.clone().into()), ..query };
                let found = ReadArchive { user: self.user.clone(), query }.read(rows)?;
                found.map(|found| page(found.messages, found.complete))
            }
            ConversationKind::Room => {
                let found = ReadRoomArchive { room: self.with.clone(), query }.read(rows)?;
                found.map(|found| page(found.messages, found.complete))
            }
        };
        // If `before` is unknown, it has expired since the previous step, together with all older messages.
        Ok(found.unwrap_or(Page { rows: Vec::new(), more: false }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::messages::{JULIET, id};
    use crate::conformance::{jid, on_every_backend, with_users};
    use crate::tagged::assert_golden;
    use crate::{ArchiveDefault, MessageOwner, Query, Storage, StoreMessage};

    on_every_backend!(each_contact_is_listed_once_with_its_newest_time);

    async fn each_contact_is_listed_once_with_its_newest_time(storage: Storage) {
        with_users(&storage).await;
        let contact = |number: u8| jid(&format!("c{}@example.net", number % 70));
        for number in 1..=80_u8 {
            let peer = contact(number).into();
            let archive = Some(ArchiveDefault::Always);
            let owners =
                vec![MessageOwner { owner: jid(JULIET), peer, outgoing: true, archive, inbox: None }];
            let id = id(number.into());
            let stamp = Timestamp::from_millis(number.into());
            let message = StoreMessage { id, stamp, xml: "<message/>".into(), owners, name: None };
            storage.store_message(message).await.unwrap();
        }
        let query =
            ListConversations { user: jid(JULIET), kind: ConversationKind::Chat, after: None, limit: 99 };
        let mut heads = storage.list(query).await.unwrap();
        heads.sort_by_key(|head| head.latest);
        let found: Vec<_> = heads.into_iter().map(|head| (head.with, head.latest.unwrap())).collect();
        let expected = (11..=80).map(|number| (contact(number), Timestamp::from_millis(number.into())));
        assert_eq!(found, expected.collect::<Vec<_>>());

        for (until, numbers) in [(None, 11..=80), (Some(Timestamp::from_millis(5)), 1..=5)] {
            let recent = storage.ask(ListRecentChats::new(jid(JULIET), until)).await.unwrap();
            let found: Vec<_> = recent.chats.into_iter().map(|head| head.with).collect();
            assert_eq!((found, recent.horizon), (numbers.rev().map(contact).collect::<Vec<_>>(), None));
        }
    }

    #[test]
    fn golden_bytes() {
        let queries: [(&str, Query); 2] = [
            ("0335036a4064000102", ListRecentChats { user: jid("j@d"), until: None, ends: [1, 2] }.into()),
            ("0336036a406400", ListRoomConversations { user: jid("j@d"), after: None }.into()),
        ];
        assert_golden!(Query, queries);
    }
}
