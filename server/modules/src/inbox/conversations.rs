//! The list of the conversations of a user, for clients and for the API.
//!
//! It is computed from the archives. The store gives each contact and room with the time of its newest stanza. That may be a mere
//! marker, so it is only an upper bound for the time of the last message. The conversations are read in the order of these bounds,
//! until no other one can belong to the page.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures_util::future::{try_join, try_join_all};

use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_storage::{
    ConversationHead, ConversationKind, ConversationMessage, CountUnread, ListConversations, MAX_PAGE,
    StorageError,
};

use super::position::Position;
use super::unread::Tally;
use crate::archive::results::WRAPPER_MAX_BYTES;
use crate::{displayed, rooms};

/// Maximum number of contacts in the list, and of rooms.
const MAX_CONVERSATIONS: usize = 5_000;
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
    /// Whether [`Conversations::totals`] is needed. For that, all conversations are read.
    pub has_totals: bool,
}

/// A conversation.
#[derive(Debug, Clone)]
pub struct Conversation {
    /// The contact or the room.
    pub with: BareJid,
    /// Which of the two it is.
    pub kind: ConversationKind,
    /// The last message.
    pub last: ConversationMessage,
    /// The number of unread messages.
    pub unread: u64,
    /// False if counting has ended at a limit, so that more messages may be unread.
    pub is_exact: bool,
}

impl Conversation {
    /// Its place in the list.
    #[must_use]
    pub fn position(&self) -> Position {
        Position { time: self.last.archived.stamp, with: self.with.to_string() }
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
    /// Whether each conversation has an exact number.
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
    /// Only meaningful with [`Selection::has_totals`].
    pub totals: Totals,
}

impl Conversations {
    /// The value of [`Selection::after`] for the next page, if there is one.
    #[must_use]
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
    conversation.last.archived.xml.len() + conversation.with.as_str().len() + WRAPPER_MAX_BYTES
}

impl Selection {
    /// Whether a position comes after the previous page.
    fn follows(&self, position: &Position) -> bool {
        self.after.as_ref().is_none_or(|after| position < after)
    }
}

/// Reads a page of the conversations of `user`. Rooms are included if `has_rooms_of` accepts the domain to which their service belongs.
///
/// # Errors
/// The store does not answer.
pub async fn list(
    node: &NodeContext,
    user: &BareJid,
    selection: &Selection,
    has_rooms_of: impl Fn(&str) -> bool,
) -> Result<Conversations, StorageError> {
    let limit = MAX_CONVERSATIONS as u64 + 1;
    let heads = |kind| node.storage.list(ListConversations { user: user.clone(), kind, after: None, limit });
    let (chats, rooms) = try_join(heads(ConversationKind::Chat), heads(ConversationKind::Room)).await?;
    let mut found = Conversations {
        is_complete: chats.len().max(rooms.len()) <= MAX_CONVERSATIONS,
        totals: Totals { is_exact: true, ..Totals::default() },
        ..Conversations::default()
    };
    let config = node.config();
    let mut candidates = Vec::new();
    for head in chats.into_iter().chain(rooms) {
        let host = config.rooms_host(head.with.domain().as_str());
        let is_listed = match head.kind {
            // The archive of the user has the private messages of all occupants under the address of their room.
            ConversationKind::Chat => host.is_none(),
            ConversationKind::Room => host.is_some_and(&has_rooms_of) && !node.separates(user, &head.with),
        };
        if let Some(time) = head.latest.filter(|_| is_listed) {
            candidates.push(Candidate { bound: Position { time, with: head.with.to_string() }, head });
        }
    }
    candidates.sort_by(|a, b| b.bound.cmp(&a.bound));

    let search = Search { node, user, selection, cost: AtomicUsize::new(0) };
    for batch in candidates.chunks(CONCURRENT_READS) {
        if !selection.has_totals && found.ends_before(&batch[0].bound) {
            break;
        }
        if search.cost.load(Relaxed) >= MAX_COST {
            found.is_complete = false;
            break;
        }
        for reading in try_join_all(batch.iter().map(|candidate| search.read(&candidate.head))).await? {
            match reading {
                Reading::Found(conversation) => found.add(conversation, selection),
                Reading::Nothing => {}
                Reading::Abandoned => found.is_complete = false,
            }
        }
    }
    Ok(found)
}

/// A contact or room that may have a conversation.
struct Candidate {
    head: ConversationHead,
    /// The position of the conversation is not greater.
    bound: Position,
}

/// The result for one [`Candidate`].
enum Reading {
    Found(Conversation),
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
    /// The cost of the messages that were read so far.
    cost: AtomicUsize,
}

impl Search<'_> {
    async fn read(&self, head: &ConversationHead) -> Result<Reading, StorageError> {
        let (storage, with, kind) = (&self.node.storage, &head.with, head.kind);
        if kind == ConversationKind::Room && !rooms::is_readable_by_members(self.node, with).await? {
            return Ok(Reading::Nothing);
        }
        let mut tally = Tally::new(self.user, kind, displayed::position(storage, self.user, with).await?);
        let (mut before, mut messages, mut cost) = (None, FIRST_STEP_MESSAGES, 0);
        let is_exact = loop {
            let (user, limit) = (self.user.clone(), messages as u32);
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
            if !self.selection.has_totals && time.is_some_and(is_passed) {
                return Ok(Reading::Nothing);
            }
            let max_cost = if time.is_some() { MAX_COST_OF_COUNTING } else { MAX_COST };
            if before.is_none() || cost >= MAX_COST_OF_CONVERSATION || total_cost >= max_cost {
                break false;
            }
            messages = (messages * STEP_GROWTH).min(MAX_PAGE);
        };
        Ok(match tally.last {
            Some(last) => Reading::Found(Conversation {
                with: with.clone(),
                kind,
                last,
                unread: tally.unread,
                is_exact,
            }),
            None if is_exact => Reading::Nothing,
            None => Reading::Abandoned,
        })
    }
}
