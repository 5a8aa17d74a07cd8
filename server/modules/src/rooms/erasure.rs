//! Erases a user from a room. The caller's node searches the rows and makes the tombstones, so the room only waits for the few
//! changes of each step. Unlike a purge, this leaves neither address nor nickname, and clients are not asked to remove anything.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use althing_base::rules::own_xml;
use althing_base::rules::removed_messages::tombstone;
use althing_base::rules::subscription_events::item_in;
use althing_cluster::wire;
use althing_engine::core::context::NodeContext;
use althing_engine::routing::rooms::requests::{self, Request};
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::Stanza;
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_proto::xml::build::ElementExt;
use althing_proto::xml::{Element, name};
use althing_storage::{
    AccountId, ArchiveQuery, ArchivedMessage, GetRoomHead, MAX_PAGE, ReadRoomArchive, ReadRoomRows, RoomHead,
    RoomMessage, RoomPart,
};

use super::operator::{Change, OccupantDetails, RoomError};
pub use super::room::OccupantIds;
use super::room::{Erasure, Settings};
use super::stored;

/// A request to the room ends when it changes this many rows, or has this many bytes of tombstones.
const REQUEST_ROWS: usize = 128;
const REQUEST_BYTES: usize = 32 << 10;

/// The pause before a room that is deleting its rows is examined again.
const DELETION_DELAY: Duration = Duration::from_millis(50);

/// The result of one step in a room.
#[derive(Debug)]
pub struct RoomStep {
    /// The number of messages of the user that it has replaced.
    pub messages: u64,
    /// The value of `before` for the next step.
    pub before: Option<StanzaId>,
    /// Whether nothing is left in the room.
    pub is_done: bool,
}

/// Erases `user` from one page of the archive, which ends `before` a message or with the newest one. After the oldest page, it
/// erases the user from the other rows.
///
/// # Errors
/// The store or the room does not answer.
pub async fn erase_step(
    node: &Arc<NodeContext>,
    room: &BareJid,
    user: &BareJid,
    mut before: Option<StanzaId>,
) -> Result<RoomStep, RoomError> {
    let mut messages = 0;
    if let Some(ids) = occupant_id(node, room, user).await? {
        let cursor = Vec::from_iter(before);
        let limit = MAX_PAGE as u32;
        let query = ArchiveQuery { before: cursor, backwards: true, limit, ..ArchiveQuery::default() };
        // An unknown id belongs to a message that was deleted meanwhile, together with all earlier ones.
        if let Ok(page) = node.storage.ask(ReadRoomArchive { room: room.clone(), query }).await? {
            let replace = |message: &RoomMessage| replacement(message, room, (user, &ids), node.now());
            let tombstones = page.messages.iter().filter_map(replace).collect();
            replace_messages(node, room, (user, &ids), tombstones).await?;
            messages = page.messages.iter().filter(|it| it.author.as_ref() == Some(user)).count() as u64;
            before = page.looked.or(page.messages.first().map(|oldest| oldest.archived.id)).or(before);
            if !page.complete {
                return Ok(RoomStep { messages, before, is_done: false });
            }
        }
    }
    Ok(RoomStep { messages, before, is_done: erase_state(node, room, user).await? })
}

/// The ids by which a room marks the stanzas of `user` (XEP-0421); `None` if the room does not exist.
///
/// # Errors
/// The store does not answer.
pub async fn occupant_id(
    node: &NodeContext,
    room: &BareJid,
    user: &BareJid,
) -> Result<Option<OccupantIds>, RoomError> {
    Ok(stored::settings(node, room).await?.map(|settings| settings.occupant_ids(user)))
}

/// PURE: whether a stanza of a room has the words of `user`: as an occupant, in a notification of a mention (XEP-0452), in an
/// invitation or its refusal (§7.8.2), or as a moderator (XEP-0425). An event for a subscriber has the words of its stanza,
/// and also counts if it reports the subscription or affiliation of `user` by address.
pub fn has_words_of(stanza: &Element, user: &BareJid, ids: Option<&OccupantIds>) -> bool {
    let payload = if stanza.has_child("occupant-id", ns::OCCUPANT_ID) {
        None
    } else {
        item_in(stanza).and_then(|item| item.children().next())
    };
    if payload.is_some_and(|payload| has_address(payload, user)) {
        return true;
    }

    let stanza = payload.unwrap_or(stanza);
    let mut requests = stanza.get_child("x", ns::MUC_USER).into_iter().flat_map(Element::children);
    let notifications = stanza.children().filter(|child| child.name() == "mentions");
    let mut mentioning = notifications.flat_map(Element::children).flat_map(Element::children);
    requests.any(|request| request.attr("from") == Some(user.as_str()))
        || ids.is_some_and(|id| {
            has_id(stanza, id) || mentioning.any(|message| has_id(message, id)) || is_moderated_by(stanza, id)
        })
}

/// Whether the payload of an event is about `user`.
fn has_address(payload: &Element, user: &BareJid) -> bool {
    let item = payload.get_child("x", ns::MUC_USER).and_then(|x| x.get_child("item", ns::MUC_USER));
    item.unwrap_or(payload).attr("jid") == Some(user.as_str())
}

fn has_id(element: &Element, ids: &OccupantIds) -> bool {
    element
        .get_child("occupant-id", ns::OCCUPANT_ID)
        .and_then(|it| it.attr("id"))
        .is_some_and(|id| ids.contains(id))
}

/// Whether a message announces a moderation by this occupant, or is the tombstone of one.
fn is_moderated_by(message: &Element, ids: &OccupantIds) -> bool {
    let mut marks = message.children().filter_map(|child| child.get_child("moderated", ns::MODERATION));
    marks.any(|mark| has_id(mark, ids))
}

/// Removes the nickname, the id and the reason of a moderator from the children of a message, in both versions of XEP-0425.
fn remove_moderator(element: &mut Element, room: &BareJid) {
    if element.name() == "moderated" {
        element.set(name!("by"), room.as_str());
    }
    for node in element.take_nodes() {
        if !node.as_element().is_some_and(|child| matches!(child.name(), "reason" | "occupant-id")) {
            element.append_node(node);
        }
    }
    element.children_mut().for_each(|child| remove_moderator(child, room));
}

fn contains_id(bytes: &[u8], ids: &OccupantIds) -> bool {
    String::from_utf8_lossy(bytes).split(['\'', '"']).any(|value| ids.contains(value))
}

fn contains(bytes: &[u8], text: &str) -> bool {
    String::from_utf8_lossy(bytes).contains(text)
}

/// PURE: the message without anything of `user`; `None` if it has nothing.
fn replacement(
    message: &RoomMessage,
    room: &BareJid,
    (user, ids): (&BareJid, &OccupantIds),
    now: Timestamp,
) -> Option<RoomMessage> {
    let ArchivedMessage { id, stamp, xml, .. } = &message.archived;
    let (stanza, author, nick) = if message.author.as_ref() == Some(user) {
        (tombstone(xml, room, now).with_from(room.clone()), None, String::new())
    } else {
        let original = contains(xml, ns::MODERATION).then(|| own_xml::read_stanza(xml))??;
        let mut element = is_moderated_by(original.element(), ids).then(|| original.element().clone())?;
        element.children_mut().for_each(|child| remove_moderator(child, room));
        let stanza = Stanza::from_parts(original.kind(), original.from().cloned(), None, element);
        (stanza, message.author.clone(), message.nick.clone())
    };
    let archived =
        ArchivedMessage { id: *id, stamp: *stamp, xml: stanza.to_standalone().into(), retracted: true };
    Some(RoomMessage { archived, author, nick, is_history: false })
}

async fn ask(node: &Arc<NodeContext>, room: &BareJid, erasure: Erasure) -> Result<(), RoomError> {
    let request = Request::Operator(wire::encode(&Change::Erase(erasure))?.into());
    requests::ask(node, room, request).await.map_err(|why| unanswered(room, &why))
}

fn unanswered(room: &BareJid, why: &str) -> RoomError {
    RoomError::Unanswered(format!("{room}: {why}"))
}

async fn replace_messages(
    node: &Arc<NodeContext>,
    room: &BareJid,
    (user, ids): (&BareJid, &OccupantIds),
    mut left: Vec<RoomMessage>,
) -> Result<(), RoomError> {
    while !left.is_empty() {
        let mut tombstones = Vec::new();
        let mut bytes = 0;
        while tombstones.len() < REQUEST_ROWS
            && bytes < REQUEST_BYTES
            && let Some(tombstone) = left.pop()
        {
            bytes += tombstone.archived.xml.len();
            tombstones.push(tombstone);
        }
        let user = user.clone();
        let occupant_id = ids.of(AccountId::default()).to_string();
        ask(node, room, Erasure::Messages { user, occupant_id, tombstones }).await?;
    }
    Ok(())
}

/// Erases `user` from the occupants, the mutes, the subject and the stored events. Returns `false` if it has to be called again.
async fn erase_state(node: &Arc<NodeContext>, room: &BareJid, user: &BareJid) -> Result<bool, RoomError> {
    let settings = stored::settings(node, room).await?.filter(Settings::is_in_use);
    let Some(head) = node.storage.ask(GetRoomHead { room: room.clone() }).await? else { return Ok(true) };
    let is_deleting = match settings {
        Some(_) => head.deleted_messages < head.messages.start,
        None => head.deleted_messages < head.messages.end || head.occupants > 0,
    };
    if is_deleting {
        // No query finds the messages whose rows are still to be deleted, but a backup would have them.
        requests::ask(node, room, Request::Refresh).await.map_err(|why| unanswered(room, &why))?;
        sleep(DELETION_DELAY).await;
        return Ok(false);
    }

    if settings.as_ref().is_some_and(|it| it.has_subject_of(user))
        || is_occupant(node, room, &head, user).await?
        || stored::mutes(node, room).await?.iter().any(|mute| mute.user == *user)
    {
        ask(node, room, Erasure::Presence(user.clone())).await?;
        return Ok(false);
    }

    if !head.is_active {
        return Ok(true);
    }
    let events =
        node.storage.list(ReadRoomRows::new(room, RoomPart::EventsAfter(head.expired_events))).await?;
    // A room that has ended no longer knows the id.
    let ids = settings.map(|settings| settings.occupant_ids(user));
    let names_user =
        |row: &Bytes| ids.as_ref().is_none_or(|ids| contains_id(row, ids) || contains(row, user.as_str()));
    let count = events.iter().rposition(|row| names_user(&row.value)).map_or(0, |last| last + 1);
    for rows in events[..count].chunks(REQUEST_ROWS) {
        let number = rows.last().and_then(|row| row.key.last_chunk().copied()).map(u64::from_be_bytes);
        let number =
            number.ok_or_else(|| RoomError::Damaged(format!("{room} has events without a number")))?;
        ask(node, room, Erasure::Events(number)).await?;
    }
    Ok(true)
}

pub(super) async fn is_occupant(
    node: &NodeContext,
    room: &BareJid,
    head: &RoomHead,
    user: &BareJid,
) -> Result<bool, RoomError> {
    if head.occupants == 0 {
        return Ok(false);
    }
    for row in node.storage.list(ReadRoomRows::new(room, RoomPart::Occupants)).await? {
        let clients = OccupantDetails::decode(&row.value)?.clients;
        if clients.iter().any(|client| client.split('/').next() == Some(user.as_str())) {
            return Ok(true);
        }
    }
    Ok(false)
}
