//! Removes all that one user has written in a room, by moderation (XEP-0425). The caller's node searches the archive, so the room
//! only waits for the few messages of each step.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::Instant;

use althing_base::rules::own_xml;
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza_id::StanzaId;
use althing_storage::{ArchiveQuery, MAX_PAGE, ReadRoomArchive, RoomMessage, StorageError};

use super::operator::{self, Change, RoomError};
use super::stored;

/// Maximum number of messages in a [`Change::Moderate`].
const MAX_MODERATED: usize = 32;
/// A call begins no further step after this time.
const WORK_TIME: Duration = Duration::from_secs(2);

/// The messages to remove.
#[derive(Debug)]
pub struct Purge {
    /// The room.
    pub room: BareJid,
    /// Their author, or a domain for all its users.
    pub author: BareJid,
    /// The reason, which the occupants see.
    pub reason: Option<String>,
    /// [`Purged::next`] of the previous call.
    pub before: Option<StanzaId>,
}

/// The result of one call.
#[derive(Debug)]
pub struct Purged {
    /// The number of removed messages.
    pub removed: u64,
    /// Where the next call continues; `None` if the whole archive is searched.
    pub next: Option<StanzaId>,
}

/// Removes messages for some seconds, the newest first. The log names `role` as the author of the change.
///
/// # Errors
/// There is no such room, or it refuses the change or does not answer.
pub async fn purge(
    node: &Arc<NodeContext>,
    purge: Purge,
    role: impl Display + Copy,
) -> Result<Purged, RoomError> {
    let Purge { room, author, reason, mut before } = purge;
    operator::overview(node, &room).await?;

    let deadline = Instant::now() + WORK_TIME;
    let mut removed = 0;
    loop {
        let (mut ids, next) = find(node, &room, &author, before, has_content).await?;
        while !ids.is_empty() {
            let step: Vec<_> = ids.drain(..ids.len().min(MAX_MODERATED)).collect();
            operator::change(
                node,
                &room,
                &Change::Moderate { ids: step.clone(), reason: reason.clone() },
                role,
            )
            .await?;

            // The room stops when its own step is full.
            let left = read_unretracted(node, &room, &step).await?;
            removed += (step.len() - left.len()) as u64;
            ids.splice(..0, left.iter().map(|message| message.archived.id));
            if !ids.is_empty() && Instant::now() >= deadline {
                let done = step.iter().take_while(|id| Some(*id) != ids.first()).last();
                let next = done
                    .copied()
                    .ok_or_else(|| RoomError::Unanswered("the room has removed nothing".to_owned()))?;
                return Ok(Purged { removed, next: Some(next) });
            }
        }

        before = next;
        if before.is_none() || Instant::now() >= deadline {
            return Ok(Purged { removed, next: before });
        }
    }
}

/// Searches one page of the archive for the wanted messages of `author`. Returns their ids, the newest first, and the value of
/// `before` for the next page, if there is one.
///
/// # Errors
/// The store does not answer.
pub async fn find(
    node: &NodeContext,
    room: &BareJid,
    author: &BareJid,
    before: Option<StanzaId>,
    is_wanted: fn(&RoomMessage) -> bool,
) -> Result<(Vec<StanzaId>, Option<StanzaId>), StorageError> {
    let query = ArchiveQuery {
        with: author.node().is_some().then(|| author.clone().into()),
        before: before.into_iter().collect(),
        backwards: true,
        limit: MAX_PAGE as u32,
        ..ArchiveQuery::default()
    };
    // An unknown id belongs to a message that was deleted meanwhile, together with all earlier ones.
    let Ok(page) = node.storage.ask(ReadRoomArchive { room: room.clone(), query }).await? else {
        return Ok((Vec::new(), None));
    };

    let wanted = page.messages.iter().rev().filter(|it| is_from_domain(it, author) && is_wanted(it));
    let oldest = page.looked.or(page.messages.first().map(|oldest| oldest.archived.id));
    let next = if page.complete { None } else { oldest };
    Ok((wanted.map(|message| message.archived.id).collect(), next))
}

/// Whether the author of a message has the domain of `address`.
fn is_from_domain(message: &RoomMessage, address: &BareJid) -> bool {
    message.author.as_ref().is_some_and(|author| author.domain() == address.domain())
}

/// Whether a message is neither a tombstone nor a mere marker or receipt.
pub fn has_content(message: &RoomMessage) -> bool {
    let Some(stanza) = own_xml::read_stanza(&message.archived.xml) else { return false };
    if message.archived.retracted {
        return false;
    }

    let element = stanza.element();
    let is_marker = element.children().any(|child| {
        child.name() != "markable" && child.has_ns(ns::CHAT_MARKERS) || child.is("received", ns::RECEIPTS)
    });
    !is_marker || element.has_child("body", ns::CLIENT) || element.has_child("subject", ns::CLIENT)
}

/// Those of the first [`MAX_MODERATED`] messages that the room still has, and has not retracted. Both lists begin with the newest.
pub(super) async fn read_unretracted(
    node: &NodeContext,
    room: &BareJid,
    ids: &[StanzaId],
) -> Result<Vec<RoomMessage>, StorageError> {
    let ids: Vec<_> = ids.iter().copied().take(MAX_MODERATED).collect();
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let query = ArchiveQuery { ids: ids.clone(), limit: MAX_PAGE as u32, ..ArchiveQuery::default() };
    let mut found: Vec<_> = match node.storage.ask(ReadRoomArchive { room: room.clone(), query }).await? {
        Ok(page) if page.complete => page.messages.into_iter().rev().collect(),
        // One of them is deleted, or they are too large for one page.
        _ => {
            let each = try_join_all(ids.iter().map(|id| stored::message(node, room, *id))).await?;
            each.into_iter().flatten().collect()
        }
    };
    found.retain(|message| !message.archived.retracted);
    Ok(found)
}
