//! The list of the conversations of a user, for clients and for the API.
//!
//! It is computed from the archives. The store gives each contact and room with the time of its newest stanza. That may be a mere
//! marker, so it is only an upper bound for the time of the last message. The conversations are read in the order of these bounds,
//! until no other one can belong to the page.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures_util::future::try_join_all;

use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::privacy::Kinds;
use althing_proto::time::Timestamp;
use althing_storage::{
    CheckPeer, ConversationHead, ConversationKind, ConversationMessage, CountUnread, GetRoomHead,
    GetRosterItem, MAX_PAGE, StorageError,
};

use super::candidates::{Candidate, Candidates};
use super::position::Position;
use super::read::Reader;
use super::unread::Tally;
use crate::archive::results::WRAPPER_MAX_BYTES;
use crate::{rooms, truncate_to_bytes, vcard};

/// If a request sets a page size, its totals cover only this many conversations, so that a page's cost does not grow with the list.
pub const COUNTED_WITH_PAGE: u64 = 100;
/// Longer names are cut off.
const MAX_NAME_BYTES: usize = 256;
/// Number of conversations that are read at the same time. In PostgreSQL they share their round trips.
const CONCURRENT_READS: usize = 8;
/// Number of messages in the first step through a conversation. Most need no more.
const FIRST_STEP_MESSAGES: usize = 4;
/// Each further step has this many times as many.
const STEP_GROWTH: usize = 4;
/// The cost of reading a message is 1, and 1 more for each time that it has this many bytes.
const BYTES_PER_COST: usize = 4 << 10;
/// The cost at which the walk through one conversation ends.
const MAX_COST_OF_CONVERSATION: usize = 10_000;
/// From this cost of a request on, it only looks for last messages, and counts no further.
const MAX_COST_OF_COUNTING: usize = 50_000;
/// The cost at which a request ends.
const MAX_COST: usize = 100_000;

/// Which conversations a page has.
#[derive(Debug, Clone)]
pub struct Selection {
    /// The last one of the previous page.
    pub after: Option<Position>,
    /// Maximum number of conversations.
    pub limit: usize,
    /// Maximum size of their messages in bytes. The first one may be larger.
    pub max_bytes: usize,
    /// Whether those without unread messages are left out.
    pub is_unread_only: bool,
    /// How many of the newest conversations [`Conversations::totals`] has to cover. Each of them is read.
    pub counted: u64,
}

/// A conversation.
#[derive(Debug, Clone)]
pub struct Conversation {
    /// The contact or the room.
    pub with: BareJid,
    /// Which of the two it is.
    pub kind: ConversationKind,
    /// The name of the room, or that of the contact in the user's roster or else in the contact's vCard.
    pub name: Option<String>,
    /// The last message. `None` in an empty room.
    pub last: Option<ConversationMessage>,
    /// Whether the last message has the content of a correction.
    pub is_edited: bool,
    /// The time of the last message, or of the creation of an empty room.
    pub time: Timestamp,
    /// The number of unread messages.
    pub unread: u64,
    /// False if counting has ended at a limit, so that more messages may be unread.
    pub is_exact: bool,
}

impl Conversation {
    /// Its place in the list.
    pub fn position(&self) -> Position {
        Position { time: self.time, with: self.with.to_string() }
    }
}

/// The sums over all conversations of a user.
#[derive(Debug, Clone, Default)]
pub struct Totals {
    /// The number of conversations.
    pub conversations: u64,
    /// The number of those with unread messages.
    pub unread_conversations: u64,
    /// The number of unread messages.
    pub unread_messages: u64,
    /// Whether all conversations were counted, each exactly.
    pub is_exact: bool,
}

/// A page of conversations.
#[derive(Debug, Clone, Default)]
pub struct Conversations {
    /// The conversations, the newest first.
    pub page: Vec<Conversation>,
    /// The first conversation that does not fit into the page.
    first_left_out: Option<Position>,
    /// False if conversations may be missing, because the search has ended at a limit.
    pub is_complete: bool,
    /// Only meaningful with [`Selection::counted`].
    pub totals: Totals,
}

impl Conversations {
    /// The value of [`Selection::after`] for the next page, if there is one.
    pub fn next(&self) -> Option<Position> {
        self.first_left_out.as_ref().and(self.page.last()).map(Conversation::position)
    }

    fn add(&mut self, conversation: Conversation, selection: &Selection) {
        self.totals.conversations += 1;
        self.totals.unread_conversations += u64::from(conversation.unread > 0);
        self.totals.unread_messages += conversation.unread;
        self.totals.is_exact &= conversation.is_exact;

        let position = conversation.position();
        let is_read = conversation.unread == 0 && conversation.is_exact;
        if selection.is_unread_only && is_read || !selection.follows(&position) || self.ends_before(&position)
        {
            return;
        }
        let index = self.page.partition_point(|other| other.position() > position);
        self.page.insert(index, conversation);
        let mut bytes: usize = self.page.iter().map(size_in_page).sum();
        while (self.page.len() > selection.limit || self.page.len() > 1 && bytes > selection.max_bytes)
            && let Some(left_out) = self.page.pop()
        {
            bytes -= size_in_page(&left_out);
            self.first_left_out = Some(left_out.position());
        }
    }

    /// Whether the page is full, and a conversation at this position belongs to a later one.
    fn ends_before(&self, position: &Position) -> bool {
        self.first_left_out.as_ref().is_some_and(|left_out| position < left_out)
    }
}

fn size_in_page(conversation: &Conversation) -> usize {
    let message = conversation.last.as_ref().map_or(0, |last| last.archived.xml.len());
    message + conversation.with.as_str().len() + WRAPPER_MAX_BYTES
}

impl Selection {
    /// Whether a position comes after the previous page.
    fn follows(&self, position: &Position) -> bool {
        self.after.as_ref().is_none_or(|after| position < after)
    }
}

/// Reads a page of the conversations of `user`. It has only the rooms and vCard names of domains that pass `has_domain`.
///
/// # Errors
/// The store does not answer.
pub async fn list(
    node: &NodeContext,
    user: &BareJid,
    selection: &Selection,
    has_domain: impl Fn(&str) -> bool + Sync,
) -> Result<Conversations, StorageError> {
    let search = Search { node, user, selection, has_domain: &has_domain, cost: AtomicUsize::new(0) };
    let mut found = Box::pin(search.run()).await?;
    if selection.after.is_some() && selection.counted > 0 {
        // The search for a later page has skipped the newest conversations.
        let selection = Selection { after: None, limit: 0, is_unread_only: false, ..selection.clone() };
        let count =
            Search { node, user, selection: &selection, has_domain: &has_domain, cost: AtomicUsize::new(0) };
        found.totals = Box::pin(count.run()).await?.totals;
    }
    for batch in found.page.chunks_mut(CONCURRENT_READS) {
        try_join_all(batch.iter_mut().map(|conversation| search.name_contact(conversation))).await?;
    }
    Ok(found)
}

fn display_name(text: &str) -> Option<String> {
    Some(truncate_to_bytes(text.trim(), MAX_NAME_BYTES).to_owned()).filter(|name| !name.is_empty())
}

/// The result for one [`Candidate`].
enum Reading {
    Found(Box<Conversation>),
    /// It has no message that counts, or is not needed for the request.
    Nothing,
    /// A limit was reached before its last message.
    Abandoned,
}

/// One request.
struct Search<'a> {
    node: &'a NodeContext,
    user: &'a BareJid,
    selection: &'a Selection,
    has_domain: &'a (dyn Fn(&str) -> bool + Sync),
    /// The cost of the messages that were read so far.
    cost: AtomicUsize,
}

impl Search<'_> {
    async fn run(&self) -> Result<Conversations, StorageError> {
        let selection = self.selection;
        let until = selection.after.as_ref().map(|after| after.time);
        let counted = if until.is_some() { 0 } else { selection.counted };
        let mut candidates = Candidates::of(&self.node.storage, self.user, until).await?;
        let mut found = Conversations {
            is_complete: true,
            totals: Totals { is_exact: true, ..Totals::default() },
            ..Conversations::default()
        };

        loop {
            let batch = candidates.next_batch(CONCURRENT_READS).await?;
            let Some(newest) = batch.first() else { break };
            if found.totals.conversations >= counted && found.ends_before(&newest.bound) {
                found.totals.is_exact = false;
                break;
            }
            if self.cost.load(Relaxed) >= MAX_COST {
                found.is_complete = false;
                break;
            }

            for reading in try_join_all(batch.iter().map(|candidate| self.read(candidate))).await? {
                match reading {
                    Reading::Found(conversation) => found.add(*conversation, selection),
                    Reading::Nothing => {}
                    Reading::Abandoned => found.is_complete = false,
                }
            }
        }

        found.is_complete &= candidates.is_complete;
        found.totals.is_exact &= found.is_complete;
        Ok(found)
    }

    fn is_in_scope(&self, head: &ConversationHead) -> bool {
        let config = self.node.config();
        let host = config.rooms_host(head.with.domain().as_str());
        match head.kind {
            // The user's archive has the private messages of all occupants under the address of their room.
            ConversationKind::Chat => host.is_none(),
            ConversationKind::Room => {
                host.is_some_and(self.has_domain) && !self.node.separates(self.user, &head.with)
            }
        }
    }

    /// Names a chat after the roster item, or else after the contact's vCard if the user could request that.
    async fn name_contact(&self, conversation: &mut Conversation) -> Result<(), StorageError> {
        if conversation.kind == ConversationKind::Room {
            return Ok(());
        }

        let node = self.node;
        let with = &conversation.with;
        let item = GetRosterItem { owner: self.user.clone(), contact: with.clone() };
        let (item, policy) = node
            .storage
            .ask((item, CheckPeer { owner: with.clone(), peer: self.user.clone().into() }))
            .await?;
        conversation.name = item.and_then(|item| display_name(item.name.as_deref()?));

        let domain = with.domain().as_str();
        let is_visible = node.serves(domain)
            && (self.has_domain)(domain)
            && !node.separates(self.user, with)
            && !policy.denied.meets(Kinds::IQ);
        if conversation.name.is_none() && is_visible {
            conversation.name = match vcard::load(&node.storage, with).await {
                Ok(Some(card)) => ["FN", "NICKNAME"]
                    .into_iter()
                    .find_map(|field| display_name(&card.get_child(field, ns::VCARD)?.text())),
                // The damage is reported, and must not break the lists of all contacts.
                Ok(None) | Err(StorageError::UnreadableXml) => None,
                Err(error) => return Err(error),
            };
        }
        Ok(())
    }

    async fn read(&self, candidate: &Candidate) -> Result<Reading, StorageError> {
        let storage = &self.node.storage;
        let with = &candidate.head.with;
        let kind = candidate.head.kind;
        if !self.is_in_scope(&candidate.head) {
            return Ok(Reading::Nothing);
        }

        let mut name = None;
        let mut created = None;
        if kind == ConversationKind::Room {
            let policy = CheckPeer { owner: self.user.clone(), peer: with.clone().into() };
            let (policy, head) = storage.ask((policy, GetRoomHead { room: with.clone() })).await?;
            match rooms::name_if_readable(self.node, with).await? {
                Some(text) if !policy.denied.meets(Kinds::MESSAGE) => name = display_name(&text),
                _ => return Ok(Reading::Nothing),
            }
            created = head.map(|head| head.created().min(candidate.bound.time));
        }

        let mut tally =
            Tally::new(self.user, kind, Reader::new(self.node, self.user, with).positions().await?);
        let mut before = None;
        let mut messages = FIRST_STEP_MESSAGES;
        let mut cost = 0;
        let is_exact = loop {
            let user = self.user.clone();
            let limit = messages as u32;
            let step = storage.ask(CountUnread { user, with: with.clone(), kind, before, limit }).await?;
            before = step.rows.last().map(|message| message.archived.id);
            let step_cost: usize =
                step.rows.iter().map(|it| 1 + it.archived.xml.len() / BYTES_PER_COST).sum();
            cost += step_cost;
            let total_cost = self.cost.fetch_add(step_cost, Relaxed) + step_cost;
            for message in step.rows {
                if !tally.is_finished() {
                    tally.add(message);
                }
            }

            if tally.is_finished() || !step.more {
                break true;
            }
            let time = tally.last.as_ref().map(|last| last.archived.stamp);
            let is_passed = |time| !self.selection.follows(&Position { time, with: with.to_string() });
            if time.is_some_and(is_passed) {
                return Ok(Reading::Nothing);
            }
            let max_cost = if time.is_some() { MAX_COST_OF_COUNTING } else { MAX_COST };
            if before.is_none() || cost >= MAX_COST_OF_CONVERSATION || total_cost >= max_cost {
                break false;
            }
            messages = (messages * STEP_GROWTH).min(MAX_PAGE);
        };

        let Tally { last, is_edited, unread, .. } = tally;
        let time = match (&last, created) {
            (Some(last), _) => last.archived.stamp,
            (None, _) if !is_exact => return Ok(Reading::Abandoned),
            (None, Some(created)) => created,
            (None, None) => return Ok(Reading::Nothing),
        };
        let with = with.clone();
        Ok(Reading::Found(Box::new(Conversation {
            with,
            kind,
            name,
            last,
            is_edited,
            time,
            unread,
            is_exact,
        })))
    }
}
