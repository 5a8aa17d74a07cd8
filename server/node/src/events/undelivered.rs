//! Writes `message.undelivered`: for a message that is still in its inbox, and for the absent members of a room.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::mem::take;
use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};

use althing_base::rules::{alerts, own_xml};
use althing_cluster::node_id::NodeId;
use althing_cluster::routes::BindIndex;
use althing_cluster::task::{DescribeSessions, TaskReply};
use althing_engine::core::context::NodeContext;
use althing_modules::archive::json_payload;
use althing_modules::rooms::operator::{self, RoomError};
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::muc::Affiliation;
use althing_proto::time::Timestamp;
use althing_storage::{
    EventText, FindWaitingMessages, GetAccountStatus, RecordUndelivered, StorageError, WaitingMessage,
    WaitingMessages,
};

use super::read_texts;

/// Maximum number of users in one event.
const USERS_PER_EVENT: usize = 100;
/// A change takes no further event when its addresses have this many bytes.
const CHANGE_BYTES: usize = 256 << 10;
/// How many rooms are read at the same time.
const CONCURRENT_ROOMS: usize = 8;
/// How long a node has to tell which of its sessions are connected.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Checks the oldest messages that were stored before a time. Returns whether there were any.
pub(super) async fn check(node: &NodeContext, before: Timestamp) -> Result<bool, StorageError> {
    let WaitingMessages { chunks, messages } = node.storage.ask(FindWaitingMessages { before }).await?;
    if chunks.is_empty() {
        return Ok(false);
    }
    let mut writer = Writer { node, first: chunks.start, messages: Vec::new(), bytes: 0 };
    let mut rooms = BTreeMap::<BareJid, Vec<WaitingMessage>>::new();
    for message in keep_alerts(node, messages).await? {
        match message.room.clone() {
            Some(room) => rooms.entry(room).or_default().push(message),
            None => writer.add(message).await?,
        }
    }
    let find = |(room, messages)| async move { (absent_members(node, room).await, messages) };
    let mut rooms = stream::iter(rooms).map(find).buffered(CONCURRENT_ROOMS);
    while let Some((absent, messages)) = rooms.next().await {
        let absent = match absent {
            Ok(absent) => absent,
            Err(RoomError::Storage(error)) => return Err(error),
            Err(error) => {
                tracing::error!(%error, "the absent members of a room are not in the event log");
                continue;
            }
        };
        // Otherwise a flood in a large room would push all other events out of the log.
        let skipped = if absent.len() > USERS_PER_EVENT { messages.len().saturating_sub(1) } else { 0 };
        for message in messages.into_iter().skip(skipped) {
            let author = message.from.to_bare();
            let users = Vec::from_iter(absent.iter().filter(|user| **user != author).cloned());
            for page in users.chunks(USERS_PER_EVENT) {
                writer.add(WaitingMessage { users: page.to_vec(), ..message.clone() }).await?;
            }
        }
    }
    writer.commit(chunks).await?;
    Ok(true)
}

/// Leaves out receipts, markers, reactions and the like, and messages that are gone.
async fn keep_alerts(
    node: &NodeContext,
    messages: Vec<WaitingMessage>,
) -> Result<Vec<WaitingMessage>, StorageError> {
    let (mut left, mut kept) = (messages.into_iter(), Vec::new());
    while !left.as_slice().is_empty() {
        let texts =
            left.as_slice().iter().map(|message| EventText { id: message.id, room: message.room.clone() });
        let texts = read_texts(node, texts.collect()).await?;
        for (xml, message) in texts.into_iter().zip(left.by_ref()) {
            let Some(stanza) = xml.and_then(|xml| own_xml::read_stanza(&xml)) else { continue };
            if alerts::is_alert(stanza.element()) || json_payload(stanza.element()).is_some() {
                kept.push(message);
            }
        }
    }
    Ok(kept)
}

/// The members of a room that are users of this server, and are not in it with a connected client.
async fn absent_members(node: &NodeContext, room: BareJid) -> Result<Vec<BareJid>, RoomError> {
    let (mut members, mut after) = (Vec::new(), None);
    loop {
        let page = operator::members(node, &room, after, usize::MAX).await?;
        let users = page.entries.into_iter().filter(|member| member.affiliation >= Affiliation::Member);
        let is_local = |user: &BareJid| user.node().is_some() && node.serves(user.domain().as_str());
        members.extend(users.map(|member| member.user).filter(is_local));
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    let mut sessions = HashMap::<NodeId, HashMap<BindIndex, BareJid>>::new();
    let mut has_more = !members.is_empty();
    while has_more {
        let page = operator::occupants(node, &room, after, usize::MAX).await?;
        let clients = page.entries.iter().flat_map(|occupant| &occupant.clients);
        for jid in clients.filter_map(|jid| FullJid::new(jid).ok()) {
            if let Some(route) = node.routes.locate(&jid) {
                sessions.entry(route.node).or_default().insert(route.index, jid.to_bare());
            }
        }
        has_more = page.next.is_some();
        after = page.next;
    }
    let asked = sessions.into_iter().map(|(owner, sessions)| connected_users(node, owner, sessions));
    let present: HashSet<BareJid> = join_all(asked).await.into_iter().flatten().collect();
    members.retain(|user| !present.contains(user));
    // An owner can make any address a member, and could fill the log with invented ones.
    let mut accounts = Vec::new();
    for page in members.chunks(USERS_PER_EVENT) {
        let queries = Vec::from_iter(page.iter().map(|user| GetAccountStatus { user: user.clone() }));
        let found = node.storage.ask(queries).await.map_err(RoomError::Storage)?;
        accounts.extend(page.iter().zip(found).filter_map(|(user, status)| status.map(|_| user.clone())));
    }
    Ok(accounts)
}

/// The users of those sessions of a node that have a connection. None if the node does not answer.
async fn connected_users(
    node: &NodeContext,
    owner: NodeId,
    mut sessions: HashMap<BindIndex, BareJid>,
) -> Vec<BareJid> {
    let task = DescribeSessions { sessions: sessions.keys().copied().collect() };
    let Ok(TaskReply::DescribeSessions(found)) = node.links.ask(owner, task.into(), ANSWER_TIMEOUT).await
    else {
        return Vec::new();
    };
    let connected = found.into_iter().filter(|session| session.address.is_some());
    connected.filter_map(|session| sessions.remove(&session.owner)).collect()
}

/// Collects events into changes of the store.
struct Writer<'a> {
    node: &'a NodeContext,
    /// The first of the examined chunks.
    first: u64,
    messages: Vec<WaitingMessage>,
    bytes: usize,
}

impl Writer<'_> {
    async fn add(&mut self, message: WaitingMessage) -> Result<(), StorageError> {
        if self.bytes >= CHANGE_BYTES {
            self.commit(self.first..self.first).await?;
        }
        let addresses = message.users.iter().chain(&message.room).map(|jid| jid.as_str().len());
        self.bytes += message.from.as_str().len() + addresses.sum::<usize>();
        self.messages.push(message);
        Ok(())
    }

    /// Writes the events and deletes `chunks`, unless another node has done that.
    async fn commit(&mut self, chunks: Range<u64>) -> Result<(), StorageError> {
        self.bytes = 0;
        self.node
            .storage
            .run(RecordUndelivered { chunks, messages: take(&mut self.messages) })
            .await
            .map(drop)
    }
}
