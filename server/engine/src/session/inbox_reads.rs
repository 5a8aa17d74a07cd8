//! Reads the messages that a session's [delivery](super::delivery) asks for: pages of the inbox, and gaps in the numbers.
//!
//! - If a gap lasts 20 ms, the missing message is read from the store. Bursts therefore need no buffering, and a lost
//!   notification does not lose a message.
//! - A session lists the inbox before the live sessions, and claims messages only from sessions that it has thus seen to be gone.
//!   So it takes none from one that has just bound.
//! - A node reads one page at a time per account, so a rapidly reconnecting client cannot fill the store's queue.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::FutureExt as _;

use althing_base::rules::own_xml;
use althing_cluster::delays;
use althing_cluster::routes::BindIndex;
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::stanza::Stanza;
use althing_storage::{
    AcknowledgeMessages, DeliverySession, Drained, EndedSessions, GetInboxSummary, InboxAck, InboxEntry,
    InboxMessage, InboxRead, ListInbox, MAX_PAGE, MAX_PAGE_BYTES, NumberedMessage, NumberedPage, ReadInbox,
    ReadNumbers, RecordDevice, StorageError,
};

use super::delivery::{Page, ReadResult};
use super::overview;
use crate::core::context::NodeContext;
use crate::core::faults::{self, Fault};
use crate::core::message_entry::{self, CopyDirection, Entry};
use crate::routing::messages::{inbox, timestamps};
use crate::routing::rooms;

/// Maximum number of messages of one page.
const PAGE_MESSAGES: u32 = 50;

/// Reads the messages of a gap. Those with the `delayed` numbers get a `<delay/>`, however recent they are.
pub(super) async fn gap(
    node: Arc<NodeContext>,
    read: ReadNumbers,
    delayed: BTreeSet<u64>,
) -> Result<ReadResult, StorageError> {
    let account = read.user.clone();
    // A page omits these messages even if it has claimed them, so they would look like live ones for this session. They are listed
    // first, so that the read includes any acknowledgement that the list lacks.
    let acknowledged = node.routing().acks.arrived(&account, None);
    let NumberedPage { messages, through } = node.storage.ask(read).await?;
    let entry = |NumberedMessage { number, id, stamp, xml, sent, owed }| {
        let owed = if acknowledged.contains(&id) { None } else { owed };

        // The room itself sends a private message to each session of the occupant.
        let stanza =
            own_xml::read_stanza(&xml).filter(|it| owed.is_some() || !rooms::is_from_occupant(&node, it))?;
        let is_late = delayed.contains(&number);
        Some(Entry {
            account: account.clone(),
            number: Some(number),
            id,
            stamp,
            way: if sent { CopyDirection::Sent } else { CopyDirection::Received },
            is_pending: owed.is_some(),
            owed: owed.unwrap_or_default(),
            message: Some(if is_late { timestamps::delayed(&stanza, &account, stamp) } else { stanza }),
        })
    };
    Ok(ReadResult::Gap { messages: messages.into_iter().filter_map(entry).collect(), through })
}

/// The messages of a page.
#[derive(Default)]
struct Claimed {
    drained: Drained,
    /// The numbers of the messages that were pending only for other sessions.
    redirected: BTreeSet<u64>,
}

/// Reads a page of pending messages for a session whose cursor is at `position`. See [`gap`] for `delayed`.
pub(super) async fn page(
    node: Arc<NodeContext>,
    jid: FullJid,
    recipient: DeliverySession,
    page: Page,
    position: Option<u64>,
    delayed: BTreeSet<u64>,
) -> Result<ReadResult, StorageError> {
    let account = jid.to_bare();
    let Claimed { drained: Drained { mut messages, next }, redirected } =
        claim_page(&node, &account, recipient, page).await?;
    // The store does not have the latest acknowledgements yet.
    messages.retain(|message| !node.routing().acks.is_acknowledged(&account, message.id, recipient.device));

    let entry = |InboxMessage { id, seq, stamp, xml, retracted }| Entry {
        account: account.clone(),
        number: Some(seq),
        id,
        stamp,
        way: CopyDirection::Received,
        is_pending: true,
        owed: vec![recipient.bind],
        message: own_xml::read_stanza(&xml).filter(|_| !retracted).map(|stanza| {
            // XEP-0198 §4: a redirected message has a timestamp, however recent it is. One to this session's own address has
            // only followed it to a new bind.
            let is_own = stanza.to().is_some_and(|to| to.as_str() == jid.as_str());
            let is_redirected = redirected.contains(&seq) && !is_own && !faults::makes(Fault::DelayOmitted);
            let is_late = Some(seq) <= position || is_redirected || delayed.contains(&seq);
            if is_late { timestamps::delayed(&stanza, &account, stamp) } else { stanza }
        }),
    };
    Ok(ReadResult::Page { messages: messages.into_iter().map(entry).collect(), next })
}

async fn claim_page(
    node: &NodeContext,
    account: &BareJid,
    recipient: DeliverySession,
    Page { pass, after, takes_own, .. }: Page,
) -> Result<Claimed, StorageError> {
    let storage = &node.storage;
    if let (Some(device), None) = (recipient.device, after) {
        let now = node.now();
        storage
            .run(RecordDevice {
                user: account.clone(),
                device,
                seen: now,
                forget: node.config().offline.forget(node.expiry_time()),
            })
            .await?;
    }

    // The inbox is listed first, so a session that it names and the route table lacks has certainly ended.
    let list = ListInbox { user: account.clone(), device: recipient.device, after, limit: u32::MAX };
    let summary = GetInboxSummary { user: account.clone() };
    let (summary, mut entries) = storage.ask((summary, list.clone())).await?;
    // Usually no message is pending, and the store needs no change.
    if after.is_none() && summary.messages == 0 {
        return Ok(Claimed::default());
    }
    if after.is_none() && inbox::has_fetching_client(node, account, recipient.bind).await {
        return Ok(Claimed::default());
    }

    let claims = &node.routing().claims;
    let lock = match claims.lock(account).now_or_never() {
        Some(lock) => lock,
        None => {
            // An earlier claim is changing the inbox.
            let lock = claims.lock(account).await;
            entries = storage.ask(list).await?;
            lock
        }
    };
    let mut live = inbox::live(node, account).await?;
    let ended = ended_sessions(&entries, &live);
    live.retain(|bind| !takes_own || *bind != recipient.bind);
    let read = InboxRead { recipient, pass, live, after, limit: delays::size(PAGE_MESSAGES as usize) as u32 };
    let store = storage.clone();
    let user = account.clone();
    let claimed = read.clone();
    // A task of its own keeps the lock if the session ends.
    let claim = tokio::spawn(async move {
        let _lock = lock;
        store.drain_from_ended(&user, claimed, ended).await
    });
    let drained = claim.await.map_err(|_| StorageError::Closed)??;
    if faults::makes(Fault::DrainDeletes) {
        let arrived = |message: &InboxMessage| InboxAck {
            user: account.clone(),
            id: message.id,
            device: recipient.device,
        };
        storage.run(AcknowledgeMessages { messages: drained.messages.iter().map(arrived).collect() }).await?;
    }
    let shared = read_shared(node, account, &read).await?;
    let mut redirected = pending_for_others(&entries, recipient);
    redirected.extend(shared.messages.iter().map(|message| message.seq));
    Ok(Claimed { drained: merge(drained, shared), redirected })
}

/// The sessions that the first `entries` are pending for, and that are not `live`.
fn ended_sessions(entries: &[InboxEntry], live: &[BindIndex]) -> EndedSessions {
    let mut ended = Vec::new();
    for session in entries.iter().flat_map(|entry| &entry.sessions) {
        if ended.len() < MAX_PAGE && !live.contains(&session.bind) && !ended.contains(&session.bind) {
            ended.push(session.bind);
        }
    }
    EndedSessions { binds: ended, listed_to: entries.last().map_or(0, |entry| entry.seq) }
}

/// The numbers of the messages that are pending for some session, live or ended, but not for `recipient`.
fn pending_for_others(entries: &[InboxEntry], recipient: DeliverySession) -> BTreeSet<u64> {
    let is_for_others =
        |entry: &&InboxEntry| !entry.sessions.is_empty() && !entry.is_pending(None, &[recipient.bind]);
    entries.iter().filter(is_for_others).map(|entry| entry.seq).collect()
}

/// Whether another device may get a message. One for a single resource follows the rules for carbon copies (XEP-0280 §6.1), which
/// exclude private messages and transfers. The account's own messages could return to the device that sent them.
pub(super) fn is_shared(account: &BareJid, message: &Stanza) -> bool {
    let is_for_account = message.to().is_none_or(|to| to.resource().is_none());
    (is_for_account || message_entry::is_eligible(message, CopyDirection::Received))
        && message.from().is_none_or(|from| from.to_bare() != *account)
}

/// Reads a page of the messages that `read` cannot claim only because of disconnected sessions. They go to the connected sessions
/// with the highest priority (RFC 6121 §8.5.2.1.1).
///
/// The route table does not know who is connected, so the router still chooses a sleeping phone, which then prompts the other
/// sessions to read the inbox. They do not claim such a message: it is handled as if the router had chosen them too, and the first
/// acknowledgement removes it from the inbox.
async fn read_shared(
    node: &NodeContext,
    account: &BareJid,
    read: &InboxRead,
) -> Result<Drained, StorageError> {
    let own = read.recipient.bind;
    let device = read.recipient.device;
    let mut others = node.routes.locate_account(account);
    let priority = others.iter().find(|route| route.index == own).and_then(|route| route.priority);
    others.retain(|route| route.index != own);
    if others.is_empty() {
        return Ok(Drained::default());
    }

    let list = ListInbox { user: account.clone(), device, after: read.after, limit: u32::MAX };
    let mut entries = node.storage.ask(list).await?;
    let mut next = entries.get(MAX_PAGE - 1).map(|last| last.seq);
    entries.retain(|entry| entry.is_pending(device, &read.live) && !entry.is_pending(device, &[own]));
    if entries.is_empty() {
        return Ok(Drained { messages: Vec::new(), next });
    }

    let detached = overview::find_detached(node, others.clone()).await;
    others.retain(|route| !detached.contains(&route.index));
    if detached.is_empty() || others.iter().any(|route| route.priority > priority) {
        return Ok(Drained::default());
    }
    let connected: Vec<_> = others.iter().map(|route| route.index).collect();
    entries.retain(|entry| !entry.is_pending(device, &connected));

    let mut seqs = Vec::new();
    let mut bytes = 0;
    for entry in entries {
        if seqs.len() >= read.limit as usize || bytes >= MAX_PAGE_BYTES {
            next = seqs.last().copied();
            break;
        }
        bytes += entry.size as usize;
        seqs.push(entry.seq);
    }

    let mut messages = node.storage.ask(ReadInbox { user: account.clone(), seqs }).await?;
    messages.retain(|message| {
        !message.retracted && own_xml::read_stanza(&message.xml).is_some_and(|it| is_shared(account, &it))
    });
    Ok(Drained { messages, next })
}

/// Merges two pages that begin at the same position, up to where both are complete. The next page has the rest again.
fn merge(claimed: Drained, shared: Drained) -> Drained {
    let next = claimed.next.into_iter().chain(shared.next).min();
    let mut messages = claimed.messages;
    messages.extend(shared.messages);
    messages.retain(|message| next.is_none_or(|last| message.seq <= last));
    messages.sort_by_key(|message| message.seq);
    Drained { messages, next }
}
