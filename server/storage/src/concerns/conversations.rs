//! The conversations of a user. They have no rows of their own: they are found in the archives when somebody asks, so storing a
//! message costs nothing for them.

use althing_proto::jid::BareJid;
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::archive::{ArchiveQuery, ArchiveRow, ArchivedMessage, FIRST_IMPORTED, ReadArchive};
use super::messages::{ARCHIVES, ARCHIVES_WITH, contact_index_key};
use super::rooms::{ListRoomsOfUser, ReadRoomArchive, RoomHead, RoomMessage, head_key, message_key};
use crate::concern::{Fault, Lookup, Page, Paginate, ReadRows, Rows, Tree};
use crate::keyspace::{self, Keyspace, number_in};

pub(crate) const ROWS: &[Keyspace] = &[];

/// Maximum number of contacts in a page. In PostgreSQL, each can take a round trip.
const MAX_PAGE_CONTACTS: usize = 64;

/// Number of index rows that PostgreSQL sends at once, so that short conversations share a round trip.
const FETCHED_INDEX_ROWS: usize = 256;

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
        let prefix = ARCHIVES_WITH.of(&self.user);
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
    use crate::{ArchiveDefault, MessageOwner, Storage, StoreMessage};

    on_every_backend!(each_contact_is_listed_once_with_its_newest_time);

    async fn each_contact_is_listed_once_with_its_newest_time(storage: Storage) {
        with_users(&storage).await;
        let contact = |number: u8| jid(&format!("c{}@example.net", number % 70));
        for number in 1..=80_u8 {
            let (peer, archive) = (contact(number).into(), Some(ArchiveDefault::Always));
            let owners =
                vec![MessageOwner { owner: jid(JULIET), peer, outgoing: true, archive, inbox: None }];
            let (id, stamp) = (id(number.into()), Timestamp::from_millis(number.into()));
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
    }
}
