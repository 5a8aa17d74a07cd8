//! The pending messages of an account, as a client sees them that fetches them itself (XEP-0013).
//!
//! Messages that are on their way to a session, or come from senders that the user blocks, are left out. Reading a message does
//! not remove it.

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{Mutex, OwnedMutexGuard};

use althing_base::rules::own_xml;
use althing_cluster::routes::{BindIndex, RouteError};
use althing_cluster::task::CountFetching;
use althing_proto::jid::BareJid;
use althing_proto::stanza::Stanza;
use althing_proto::stanza_id::StanzaId;
use althing_storage::{
    AcknowledgeMessages, DeviceId, GetInboxMessage, GetInboxSummary, InboxAck, InboxEntry, InboxMessage,
    ListInbox, ListPastRestores, MAX_PAGE, StorageError,
};

use super::{stored_messages, timestamps};
use crate::core::context::NodeContext;
use crate::core::effect::Effect;
use crate::core::message_entry;
use crate::routing::receivers::SessionsByNode;
use crate::session::state::{SenderFilter, SessionState};

/// The maximum number of messages that are examined to find out whether one is pending.
const MAX_EXAMINED: usize = 10 * MAX_PAGE;

/// The number of messages that are read from the store at the same time.
const MAX_CONCURRENT_READS: usize = 8;

/// How long another node may take to answer whether a client there fetches its messages itself.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long after a restore a client may still try to read its archive after a lost message. Conversations asks by time instead once its
/// last message is five days old.
const LOST_ID_LIFETIME: Duration = Duration::from_hours(7 * 24);

/// The number of locks that accounts are distributed to by a hash.
const CLAIM_LOCKS: usize = 1_024;

/// Lets one session of an account at a time claim pending messages. A claim stays in the queue of the store when its session
/// ends, so a client that reconnects quickly could otherwise fill this queue and delay all other changes.
#[derive(Debug)]
pub struct ClaimLocks {
    locks: Vec<Arc<Mutex<()>>>,
    hashes: RandomState,
}

impl Default for ClaimLocks {
    fn default() -> Self {
        ClaimLocks { locks: (0..CLAIM_LOCKS).map(|_| Arc::default()).collect(), hashes: RandomState::new() }
    }
}

impl ClaimLocks {
    /// Waits for earlier claims of the account. The guard has to be kept until the store has answered.
    pub async fn lock(&self, account: &BareJid) -> OwnedMutexGuard<()> {
        let index = usize::try_from(self.hashes.hash_one(account) % CLAIM_LOCKS as u64).unwrap_or(0);
        self.locks.get(index).cloned().unwrap_or_default().lock_owned().await
    }
}

/// The position of a message in the inbox: its number, then its id. The text forms have the same order as the inbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct InboxPosition {
    /// The number of the message in the account.
    pub seq: u64,
    /// The id of the message.
    pub id: StanzaId,
}

/// The text is not a position in an inbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid inbox position")]
pub struct InvalidPosition;

impl From<&InboxEntry> for InboxPosition {
    fn from(entry: &InboxEntry) -> Self {
        InboxPosition { seq: entry.seq, id: entry.id }
    }
}

impl fmt::Display for InboxPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{}", self.seq, self.id)
    }
}

impl FromStr for InboxPosition {
    type Err = InvalidPosition;

    /// Accepts only the text that [`Display`](fmt::Display) produces.
    fn from_str(text: &str) -> Result<Self, InvalidPosition> {
        let (seq, id) = text.split_at_checked(16).ok_or(InvalidPosition)?;
        let seq = u64::from_str_radix(seq, 16).map_err(|_| InvalidPosition)?;
        let position = InboxPosition { seq, id: id.parse().map_err(|_| InvalidPosition)? };
        if position.to_string() == text { Ok(position) } else { Err(InvalidPosition) }
    }
}

/// The inbox of a session's account, as its client sees it.
#[derive(Clone)]
pub struct Reader {
    node: Arc<NodeContext>,
    account: BareJid,
    bind: BindIndex,
    device: Option<DeviceId>,
    judge: SenderFilter,
}

/// One page of an inbox.
pub struct Page {
    /// The pending messages, oldest first.
    pub entries: Vec<InboxEntry>,
    /// The number after which the next page begins. `None` if this is the last page.
    pub next: Option<u64>,
}

impl Reader {
    /// The inbox of this session's account.
    pub fn new(node: &Arc<NodeContext>, session: &SessionState) -> Self {
        Reader {
            node: Arc::clone(node),
            account: session.account().clone(),
            bind: session.index(),
            device: stored_messages::device(node, session.jid().resource().as_str()),
            judge: session.judge(),
        }
    }

    /// The account that owns the inbox.
    pub fn account(&self) -> &BareJid {
        &self.account
    }

    /// The bind indices of the account's current sessions.
    ///
    /// # Errors
    /// As [`live`].
    pub async fn live(&self) -> Result<Vec<BindIndex>, StorageError> {
        live(&self.node, &self.account).await
    }

    /// The pending messages after the number `after`. Examines at most `limit` messages and leaves out those that are not shown.
    ///
    /// # Errors
    /// [`StorageError`].
    pub async fn page(
        &self,
        live: &[BindIndex],
        after: Option<u64>,
        limit: usize,
    ) -> Result<Page, StorageError> {
        let limit = limit.min(MAX_PAGE);
        let max_entries = u32::try_from(limit).unwrap_or(u32::MAX);
        let mut entries = self
            .node
            .storage
            .ask(ListInbox { user: self.account.clone(), device: self.device, after, limit: max_entries })
            .await?;

        let next = if entries.len() == limit { entries.last().map(|entry| entry.seq) } else { None };
        entries.retain(|entry| self.shows(entry, live));
        Ok(Page { entries, next })
    }

    /// Whether a message is pending that is not on its way to a session. Examines the first [`MAX_EXAMINED`] messages.
    ///
    /// # Errors
    /// [`StorageError`].
    pub(crate) async fn has_some(&self) -> Result<bool, StorageError> {
        if self.is_empty().await? {
            return Ok(false);
        }
        let live = self.live().await?;
        let mut after = None;
        for _ in 0..MAX_EXAMINED / MAX_PAGE {
            let page = self.page(&live, after, MAX_PAGE).await?;
            if !page.entries.is_empty() {
                return Ok(true);
            }
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        Ok(false)
    }

    /// The pending message at this position.
    ///
    /// # Errors
    /// [`StorageError`].
    pub async fn entry_at(
        &self,
        live: &[BindIndex],
        position: InboxPosition,
    ) -> Result<Option<InboxEntry>, StorageError> {
        let Some(before) = position.seq.checked_sub(1) else { return Ok(None) };
        let found = self
            .node
            .storage
            .ask(ListInbox { user: self.account.clone(), device: self.device, after: Some(before), limit: 1 })
            .await?;
        Ok(found.into_iter().find(|entry| InboxPosition::from(entry) == position && self.shows(entry, live)))
    }

    fn shows(&self, entry: &InboxEntry, live: &[BindIndex]) -> bool {
        !entry.is_pending(self.device, live) && self.judge.admits(&entry.from)
    }

    /// The number of pending messages.
    ///
    /// # Errors
    /// [`StorageError`].
    pub async fn count(&self) -> Result<usize, StorageError> {
        if self.is_empty().await? {
            return Ok(0);
        }
        let live = self.live().await?;
        let mut count = 0;
        let mut after = None;
        loop {
            let page = self.page(&live, after, MAX_PAGE).await?;
            count += page.entries.len();
            match page.next {
                Some(next) => after = Some(next),
                None => return Ok(count),
            }
        }
    }

    /// The messages of these entries as they are sent to the client, each with its position, in order. Messages that have been
    /// removed or retracted in the meantime are left out.
    ///
    /// # Errors
    /// [`StorageError`].
    pub async fn texts(&self, entries: &[InboxEntry]) -> Result<Vec<(InboxPosition, Stanza)>, StorageError> {
        let ids: Vec<_> = entries.iter().map(|entry| entry.id).collect();
        let (messages, gone) = self.again(&ids).await?;
        Ok(entries
            .iter()
            .filter(|entry| !gone.contains(&entry.id))
            .map(InboxPosition::from)
            .zip(messages)
            .collect())
    }

    /// The messages with these ids as they are sent again, in order, and the ids of messages that no longer exist.
    ///
    /// # Errors
    /// [`StorageError`].
    pub async fn again(&self, ids: &[StanzaId]) -> Result<(Vec<Stanza>, Vec<StanzaId>), StorageError> {
        let mut messages = Vec::new();
        let mut gone = Vec::new();
        for some in ids.chunks(MAX_CONCURRENT_READS) {
            let read = some
                .iter()
                .map(|id| self.node.storage.ask(GetInboxMessage { user: self.account.clone(), id: *id }));
            for (message, id) in join_all(read).await.into_iter().zip(some) {
                let message = message?.filter(|message| !message.retracted);
                match message.and_then(|message| with_id_and_delay(&message, &self.account)) {
                    Some(stanza) => messages.push(stanza),
                    None => gone.push(*id),
                }
            }
        }
        Ok((messages, gone))
    }

    /// Records that the client has received these messages. They are removed, at least for this device.
    ///
    /// # Errors
    /// [`StorageError`].
    pub async fn mark_received(&self, ids: impl IntoIterator<Item = StanzaId>) -> Result<u32, StorageError> {
        let acknowledge = |id| InboxAck { user: self.account.clone(), id, device: self.device };
        self.node
            .storage
            .run(AcknowledgeMessages { messages: ids.into_iter().map(acknowledge).collect() })
            .await
    }

    /// Removes all pending messages, at least for this device. Messages on their way to a session stay.
    ///
    /// # Errors
    /// [`StorageError`].
    pub async fn purge(&self) -> Result<u32, StorageError> {
        if self.is_empty().await? {
            return Ok(0);
        }
        let live = self.live().await?;
        self.node.storage.purge_inbox(&self.account, self.device, live).await
    }

    /// As [`purge`](Self::purge), but spares the messages that the client would not find in the archive.
    ///
    /// # Errors
    /// [`StorageError`].
    pub async fn purge_archived(&self) -> Result<u32, StorageError> {
        let has_archive = self.node.config().settings_of(self.account.domain().as_str()).archive;
        // Some clients purge at every login, usually with nothing pending. A read is cheaper than a commit.
        if !has_archive || self.is_empty().await? || self.is_recently_restored().await? {
            return Ok(0);
        }
        let live = self.live().await?;
        self.node.storage.purge_archived(&self.account, self.device, live).await
    }

    /// Whether the client's query of the archive may have failed, because a restore has lost the last message that it has seen.
    async fn is_recently_restored(&self) -> Result<bool, StorageError> {
        let restores = self.node.storage.ask(ListPastRestores).await?;
        Ok(restores.first().is_some_and(|restore| self.node.now().since(restore.time) < LOST_ID_LIFETIME))
    }

    async fn is_empty(&self) -> Result<bool, StorageError> {
        Ok(self.node.storage.ask(GetInboxSummary { user: self.account.clone() }).await?.messages == 0)
    }

    /// Sends copies to the client after it has read what was sent before. Returns `false` if the session has ended.
    pub async fn show(&self, copies: Vec<Stanza>) -> bool {
        if copies.is_empty() {
            return true;
        }
        let Some(own) = self.node.sessions.get(self.bind) else { return false };
        own.pressure().relieved().await;
        !own.pressure().is_ending()
            && own.return_effects(vec![Effect::Copies(copies)], (None, None), ()).await.is_empty()
    }

    /// Lets the session perform these effects.
    pub async fn return_effects(&self, effects: Vec<Effect>) {
        if let (Some(own), false) = (self.node.sessions.get(self.bind), effects.is_empty()) {
            // If the session has ended, the effects are dropped.
            drop(own.return_effects(effects, (None, None), ()).await);
        }
    }

    /// The maximum size of what is written to the client at once, in bytes.
    pub fn most_bytes(&self) -> usize {
        self.node.config().limits.outbox_bytes / 8
    }
}

/// The bind indices of the account's current sessions, after bringing the route table up to date.
///
/// # Errors
/// [`StorageError::Unavailable`] if the route table cannot be brought up to date.
pub async fn live(node: &NodeContext, account: &BareJid) -> Result<Vec<BindIndex>, StorageError> {
    let why = |error: RouteError| StorageError::Unavailable { why: error.to_string() };
    node.routes.barrier().await.map_err(why)?;
    let mut live = Vec::new();
    node.routes.visit_account(account, &mut |_, route| live.push(route.index));
    Ok(live)
}

/// Whether another session of the account has a client that fetches pending messages itself. If so, no session receives them
/// automatically (XEP-0013 §2.2). A node that does not answer counts as having no such client.
pub(crate) async fn has_fetching_client(node: &NodeContext, account: &BareJid, own: BindIndex) -> bool {
    let SessionsByNode { here, elsewhere } = SessionsByNode::of(node, account, |route| route.index != own);
    if count_fetching(node, &here) > 0 {
        return true;
    }
    for (target, sessions) in elsewhere {
        let reply = node.links.request(target, CountFetching { sessions }, ANSWER_TIMEOUT).await;
        if matches!(reply, Ok(count) if count > 0) {
            return true;
        }
    }
    false
}

/// The number of these sessions on this node whose clients fetch pending messages themselves.
pub fn count_fetching(node: &NodeContext, sessions: &[BindIndex]) -> u64 {
    let fetches = |index: &&BindIndex| node.sessions.get(**index).is_some_and(|own| own.shown().fetches());
    sessions.iter().filter(fetches).count() as u64
}

/// The message as its receiver gets it: with its stanza-id (XEP-0359) and the time of its arrival.
pub fn with_id_and_delay(message: &InboxMessage, account: &BareJid) -> Option<Stanza> {
    let stanza = timestamps::delayed(&own_xml::read_stanza(&message.xml)?, account, message.stamp);
    Some(message_entry::with_id(&stanza, account, message.id))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// XEP-0013 §2.3: clients cannot interpret the texts, but their dictionary order is the order of the inbox.
    #[test]
    fn places_are_in_the_order_of_the_inbox_and_have_one_text() {
        let position = |seq| InboxPosition { seq, id: StanzaId::from_bytes([9; 16]) };
        let texts = [1, 9, 10, 255, 1 << 40].map(|seq| position(seq).to_string());
        assert!(texts.is_sorted());
        assert_eq!(texts[3].parse(), Ok(position(255)));
        let upper = texts[3].to_uppercase();
        for none in
            ["", "x", &texts[3][..47], &format!("{}0", texts[3]), &upper, &format!("+{}", &texts[3][1..])]
        {
            assert_eq!(none.parse::<InboxPosition>(), Err(InvalidPosition), "{none}");
        }
        assert_eq!("\u{e6}".repeat(24).parse::<InboxPosition>(), Err(InvalidPosition));
    }
}
