//! Finds a user's contacts and rooms, most recently active first, without an index that each message would have to update.
//!
//! Reading the archive backwards finds the newest chats first, however many there are, but is slow if a few chats have most of the
//! messages. The index by contact is fast in that case, but has to be read completely. So both scans take turns, until either has
//! settled the order.

use std::collections::{BTreeMap, HashSet};

use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_storage::{
    ConversationHead, ConversationKind, ListConversations, ListRecentChats, ListRoomConversations, Storage,
    StorageError,
};

use super::position::Position;

/// Maximum number of rooms, and of contacts, that one request keeps in memory.
const MAX_CANDIDATES: usize = 20_000;
/// The archive is read alone for this many steps, which usually fill a page.
const HEAD_START_STEPS: usize = 4;

/// A contact or room that may have a conversation.
pub(super) struct Candidate {
    pub(super) head: ConversationHead,
    /// An upper bound for the conversation's position. The newest stanza may be a mere marker.
    pub(super) bound: Position,
}

/// The candidates of one request.
pub(super) struct Candidates<'a> {
    storage: &'a Storage,
    found: BTreeMap<Position, ConversationHead>,
    contacts: HashSet<BareJid>,
    /// The next step through the archive.
    by_time: ListRecentChats,
    by_contact: ListConversations,
    steps: usize,
    /// No undiscovered chat is newer. `None` once the search for chats has ended.
    horizon: Option<Timestamp>,
    /// False if old conversations were left out at a limit.
    pub(super) is_complete: bool,
}

impl<'a> Candidates<'a> {
    /// Begins a search. It may skip the conversations whose last message is later than `until`.
    pub(super) async fn of(
        storage: &'a Storage,
        user: &BareJid,
        until: Option<Timestamp>,
    ) -> Result<Self, StorageError> {
        let kind = ConversationKind::Chat;
        let mut candidates = Candidates {
            storage,
            found: BTreeMap::new(),
            contacts: HashSet::new(),
            by_time: ListRecentChats::new(user.clone(), until),
            by_contact: ListConversations { user: user.clone(), kind, after: None, limit: u64::MAX },
            steps: 0,
            horizon: Some(Timestamp::from_millis(u64::MAX)),
            is_complete: true,
        };
        candidates.find_rooms(user).await?;
        Ok(candidates)
    }

    /// The next candidates, at most `count`. Empty after the last one.
    pub(super) async fn next_batch(&mut self, count: usize) -> Result<Vec<Candidate>, StorageError> {
        while self.horizon.is_some() && !self.has_settled() {
            self.find_chats().await?;
        }
        let mut batch = Vec::new();
        while batch.len() < count && self.has_settled() {
            batch.extend(self.found.pop_last().map(|(bound, head)| Candidate { head, bound }));
        }
        Ok(batch)
    }

    /// Whether the newest known candidate precedes all undiscovered ones.
    fn has_settled(&self) -> bool {
        self.found.last_key_value().is_some_and(|(bound, _)| Some(bound.time) > self.horizon)
    }

    fn add(&mut self, heads: Vec<ConversationHead>) {
        for head in heads {
            if let Some(time) = head.latest
                && (head.kind == ConversationKind::Room || self.contacts.insert(head.with.clone()))
            {
                // Rooms are added first. An invitation from one can have the same time as its last message.
                self.found.entry(Position { time, with: head.with.to_string() }).or_insert(head);
            }
        }
    }

    async fn find_rooms(&mut self, user: &BareJid) -> Result<(), StorageError> {
        let mut after = None;
        loop {
            let page = self.storage.ask(ListRoomConversations { user: user.clone(), after }).await?;
            after = if page.more { page.rows.last().map(|head| head.with.clone()) } else { None };
            self.add(page.rows);
            while self.found.len() > MAX_CANDIDATES {
                self.found.pop_first();
                self.is_complete = false;
            }
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Takes one step of each scan.
    async fn find_chats(&mut self) -> Result<(), StorageError> {
        self.steps += 1;
        let page = self.storage.ask(self.by_time.clone()).await?;
        self.add(page.chats);
        self.horizon = page.horizon;
        self.by_time = page.next;
        if self.horizon.is_none() || self.steps <= HEAD_START_STEPS {
            return Ok(());
        }

        let page = self.storage.ask(self.by_contact.clone()).await?;
        self.by_contact.after = page.rows.last().map(|head| head.with.clone());
        self.add(page.rows);
        if !page.more || self.contacts.len() >= MAX_CANDIDATES {
            self.is_complete &= !page.more;
            self.horizon = None;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use althing_proto::stanza_id::StanzaId;
    use althing_storage::{ArchiveDefault, MessageOwner, StoreMessage};

    use super::*;

    /// A store in which the user has written to these contacts, one per millisecond.
    async fn archive(user: &BareJid, contacts: impl Iterator<Item = u64>) -> Storage {
        let node = crate::testing::context();
        node.has_account(user).await;
        let storage = node.storage.clone();
        for (number, contact) in (0_u64..).zip(contacts) {
            let peer = BareJid::new(&format!("{contact}@d")).unwrap().into();
            let archive = Some(ArchiveDefault::Always);
            let owners =
                vec![MessageOwner { owner: user.clone(), peer, outgoing: true, archive, inbox: None }];
            let id = StanzaId::named(&number.to_string());
            let stamp = Timestamp::from_millis(number);
            let message = StoreMessage { id, stamp, xml: "<message/>".into(), owners, name: None };
            storage.store_message(message).await.unwrap();
        }
        storage
    }

    async fn take(candidates: &mut Candidates<'_>, count: usize) -> Vec<String> {
        candidates.next_batch(count).await.unwrap().into_iter().map(|it| it.bound.with).collect()
    }

    #[actix_rt::test]
    async fn any_page_of_many_chats_takes_one_step() {
        let user = BareJid::new("user@d").unwrap();
        let storage = archive(&user, 0..5_100).await;
        for (until, expected) in [(None, ["5099@d", "5098@d"]), (Some(2_000), ["2000@d", "1999@d"])] {
            let mut candidates =
                Candidates::of(&storage, &user, until.map(Timestamp::from_millis)).await.unwrap();
            assert_eq!(take(&mut candidates, 2).await, expected);
            assert_eq!(candidates.steps, 1);
        }
        let mut candidates = Candidates::of(&storage, &user, None).await.unwrap();
        for contact in (0..5_100).rev() {
            assert_eq!(take(&mut candidates, 1).await, [format!("{contact}@d")]);
        }
        assert!(take(&mut candidates, 1).await.is_empty() && candidates.is_complete);
    }

    #[actix_rt::test]
    async fn an_invitation_does_not_hide_its_room() {
        let user = BareJid::new("user@d").unwrap();
        let storage = archive(&user, 0..0).await;
        let mut candidates = Candidates::of(&storage, &user, None).await.unwrap();
        for kind in [ConversationKind::Room, ConversationKind::Chat] {
            let with = BareJid::new("room@rooms.d").unwrap();
            let latest = Some(Timestamp::from_millis(1));
            candidates.add(vec![ConversationHead { with, kind, latest }]);
        }
        assert_eq!(candidates.next_batch(9).await.unwrap()[0].head.kind, ConversationKind::Room);
    }

    #[actix_rt::test]
    async fn a_long_chat_is_skipped() {
        let user = BareJid::new("user@d").unwrap();
        let storage = archive(&user, [3, 1].into_iter().chain(std::iter::repeat_n(2, 3_500))).await;
        let mut candidates = Candidates::of(&storage, &user, None).await.unwrap();
        assert_eq!(take(&mut candidates, 9).await, ["2@d"]);
        assert_eq!(take(&mut candidates, 9).await, ["1@d", "3@d"]);
        assert_eq!(candidates.steps, HEAD_START_STEPS + 1);
    }
}
