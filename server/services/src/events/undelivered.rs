//! Writes `message.undelivered`: for a message that is still in its inbox, and for the members of a room that it has not reached.
//!
//! A member counts as not reached if it is absent, has only a sleeping session in the room, or has not acknowledged the message. A
//! client without XEP-0198 counts as reached. If a node fails while it writes the events for a large room, some of them can be
//! written again with new ids.

use std::collections::{BTreeMap, HashMap};
use std::mem::take;
use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};

use althing_base::rules::{alerts, own_xml};
use althing_cluster::node_id::NodeId;
use althing_cluster::routes::BindIndex;
use althing_cluster::task::CountReceivedMessages;
use althing_engine::core::context::NodeContext;
use althing_modules::archive::json_payload;
use althing_modules::rooms::operator::{self, RoomError};
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::muc::Affiliation;
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_storage::{
    EventText, FindDueWatches, GetAccountStatus, GetReadPosition, RecordUndelivered, StorageError,
    WaitingMessage, WaitingMessages, has_read_in_room,
};

use super::read_texts;

/// Maximum number of users in one event.
const USERS_PER_EVENT: usize = 100;
/// A change takes no further event when its addresses have this many bytes.
const CHANGE_BYTES: usize = 256 << 10;
/// How many rooms are read at the same time.
const CONCURRENT_ROOMS: usize = 8;
/// How long a node has to report what its sessions have received.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Checks the oldest messages that were stored before a time. Returns whether there were any.
pub(super) async fn check(node: &NodeContext, before: Timestamp) -> Result<bool, StorageError> {
    let due = FindDueWatches { before, now: node.now() };
    let WaitingMessages { chunks, messages } = node.storage.ask(due).await?;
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

    let find = |(room, messages): (BareJid, Vec<WaitingMessage>)| async move {
        let ids: Vec<_> = messages.iter().map(|message| message.id).collect();
        (absent_members(node, room, &ids).await, messages)
    };
    let mut rooms = stream::iter(rooms).map(find).buffered(CONCURRENT_ROOMS);
    while let Some((absent, messages)) = rooms.next().await {
        let absent = match absent {
            Ok(absent) => absent,
            Err(RoomError::Storage(error)) => return Err(error),
            Err(error) => {
                tracing::error!(
                    %error,
                    "cannot determine a room's absent members: their events are missing from the event log"
                );
                continue;
            }
        };
        // Otherwise a flood in a large room would push all other events out of the log.
        let skipped = if absent.len() > USERS_PER_EVENT { messages.len().saturating_sub(1) } else { 0 };
        for (position, message) in (0..).zip(messages).skip(skipped) {
            let author = message.from.to_bare();
            let users = absent.iter().filter(|it| it.received <= position && it.user != author);
            let users = Vec::from_iter(users.map(|it| it.user.clone()));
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
    let mut left = messages.into_iter();
    let mut kept = Vec::new();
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

/// A member that is missing some of the checked messages of a room.
struct AbsentMember {
    user: BareJid,
    /// How many of the first messages have reached one of its clients.
    received: u64,
}

/// The enabled local members of a room that have neither read all `messages`, nor received them with a client in the room.
async fn absent_members(
    node: &NodeContext,
    room: BareJid,
    messages: &[StanzaId],
) -> Result<Vec<AbsentMember>, RoomError> {
    let affiliated = operator::all_members(node, &room).await?;
    let users = affiliated.into_iter().filter(|member| member.affiliation >= Affiliation::Member);
    let is_local = |user: &BareJid| user.node().is_some() && node.serves(user.domain().as_str());
    let mut members: Vec<_> = users.map(|member| member.user).filter(is_local).collect();

    let mut sessions = HashMap::<NodeId, HashMap<BindIndex, BareJid>>::new();
    let mut has_more = !members.is_empty();
    let mut after = None;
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

    let asked = sessions.into_iter().map(|(owner, sessions)| count_received(node, owner, sessions, messages));
    let mut counts = HashMap::<BareJid, u64>::new();
    for (user, count) in join_all(asked).await.into_iter().flatten() {
        let best = counts.entry(user).or_default();
        *best = count.max(*best);
    }
    let received = |user: &BareJid| counts.get(user).copied().unwrap_or(0);
    members.retain(|user| received(user) < messages.len() as u64);

    // An owner can make any address a member, and could fill the log with invented ones.
    let mut absent = Vec::new();
    for page in members.chunks(USERS_PER_EVENT) {
        let queries = Vec::from_iter(page.iter().map(|user| {
            let position = GetReadPosition { user: user.clone(), with: room.clone() };
            (GetAccountStatus { user: user.clone() }, position)
        }));
        let found = node.storage.ask(queries).await.map_err(RoomError::Storage)?;
        for (user, (status, position)) in page.iter().zip(found) {
            let read = messages
                .iter()
                .take_while(|id| position.is_some_and(|it| has_read_in_room(it, **id)))
                .count();
            if status.is_some_and(|status| status.disabled.is_none()) && read < messages.len() {
                absent.push(AbsentMember { user: user.clone(), received: received(user).max(read as u64) });
            }
        }
    }
    Ok(absent)
}

/// For each connected session of a node, its user and how many of the first `messages` it has received. Empty if the node does not
/// respond.
async fn count_received(
    node: &NodeContext,
    owner: NodeId,
    mut users: HashMap<BindIndex, BareJid>,
    messages: &[StanzaId],
) -> Vec<(BareJid, u64)> {
    let task =
        CountReceivedMessages { sessions: users.keys().copied().collect(), messages: messages.to_vec() };
    let counts = node.links.request(owner, task, ANSWER_TIMEOUT).await.unwrap_or_default();
    counts.into_iter().filter_map(|(index, count)| Some((users.remove(&index)?, count))).collect()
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
