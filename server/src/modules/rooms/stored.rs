//! Reads a room, its archive and its vCard from the store.

use futures_util::future::{try_join, try_join5};
use serde::de::DeserializeOwned;

use althing_cluster::wire::{self, WireError};
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::{Stanza, StanzaCondition, StanzaError};
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_proto::xml::Element;

use super::room::{Read, Rows, Settings, Wanted};
use crate::core::context::NodeContext;
use crate::core::own_xml;
use crate::core::room_events::{Event, Notice};
use crate::modules::archive::{described, results};
use crate::storage::{
    ArchiveEnds, ArchiveQuery, GetRoomHead, ReadRoomArchive, ReadRoomRows, RoomMessage, RoomPart,
    StorageError,
};

/// The history is searched for among this many times as many messages. The others are reactions, read marks and the like.
const HISTORY_SEARCH_FACTOR: usize = 5;

/// Why a room cannot continue with the state in its memory.
#[derive(Debug, thiserror::Error)]
pub(super) enum Interruption {
    #[error("the room belongs to another node")]
    Moved,
    #[error("the stored room has changed")]
    Outdated,
    #[error(transparent)]
    Store(#[from] StorageError),
    #[error("a row of the room is damaged: {0}")]
    Damaged(String),
}

impl From<WireError> for Interruption {
    fn from(error: WireError) -> Self {
        Interruption::Damaged(error.to_string())
    }
}

impl From<serde_json::Error> for Interruption {
    fn from(error: serde_json::Error) -> Self {
        Interruption::Damaged(error.to_string())
    }
}

/// Reads all that a running room keeps in memory. The rows are of one moment only if the revision stays the same.
pub(super) async fn load(node: &NodeContext, room: &BareJid) -> Result<Rows, Interruption> {
    let Some(head) = node.storage.ask(GetRoomHead { room: room.clone() }).await? else {
        return Ok(Rows::default());
    };
    let limit = u32::try_from(node.config().rooms.history * HISTORY_SEARCH_FACTOR).unwrap_or(u32::MAX);
    let latest = ArchiveQuery { limit: limit.max(1), backwards: true, ..ArchiveQuery::default() };
    let (settings, members, occupants, events, messages) = try_join5(
        settings(node, room),
        decoded(node, room, RoomPart::Affiliations),
        decoded(node, room, RoomPart::Occupants),
        decoded(node, room, RoomPart::EventsAfter(0)),
        async { Ok(messages(node, room, latest).await?) },
    )
    .await?;
    Ok(Rows { head: Some(head), settings, members, occupants, events, messages })
}

/// The settings of a room, if it exists.
pub(super) async fn settings(node: &NodeContext, room: &BareJid) -> Result<Option<Settings>, Interruption> {
    let rows = node.storage.list(ReadRoomRows::new(room, RoomPart::Settings)).await?;
    Ok(rows.first().map(|row| serde_json::from_slice(&row.value)).transpose()?)
}

async fn decoded<T: DeserializeOwned>(
    node: &NodeContext,
    room: &BareJid,
    part: RoomPart,
) -> Result<Vec<T>, Interruption> {
    let rows = node.storage.list(ReadRoomRows::new(room, part)).await?;
    Ok(rows.iter().map(|row| wire::decode(&row.value)).collect::<Result<_, _>>()?)
}

async fn messages(
    node: &NodeContext,
    room: &BareJid,
    query: ArchiveQuery,
) -> Result<Vec<RoomMessage>, StorageError> {
    Ok(node.storage.ask(ReadRoomArchive { room: room.clone(), query }).await?.unwrap_or_default().messages)
}

/// The message with this id.
pub(super) async fn message(
    node: &NodeContext,
    room: &BareJid,
    id: StanzaId,
) -> Result<Option<RoomMessage>, StorageError> {
    Ok(messages(node, room, ArchiveQuery { ids: vec![id], limit: 1, ..ArchiveQuery::default() }).await?.pop())
}

/// The number of the last message up to the time `end`.
pub(super) async fn last_message_before(
    node: &NodeContext,
    room: &BareJid,
    end: Timestamp,
) -> Result<Option<u64>, StorageError> {
    let query = ArchiveQuery { end: Some(end), limit: 1, backwards: true, ..ArchiveQuery::default() };
    Ok(messages(node, room, query).await?.last().map(RoomMessage::number))
}

/// Answers a request that the room has permitted.
pub(super) async fn answer(node: &NodeContext, room: &BareJid, read: Read) -> Option<Event> {
    let stanzas = read_stanzas(node, room, &read).await.unwrap_or_else(|error| {
        let error = match error {
            StorageError::TooLarge { .. } => {
                StanzaError::new(StanzaCondition::NotAcceptable, error.to_string())
            }
            _ => StanzaError::new(
                StanzaCondition::ResourceConstraint,
                "the store does not answer: try again later",
            ),
        };
        read.request.error(error).into_iter().collect()
    });
    let notice = Notice::Stanzas(stanzas.into_iter().map(Into::into).collect());
    Some(Event::Direct { to: read.request.from()?.clone(), notice, is_stored: false })
}

async fn read_stanzas(node: &NodeContext, room: &BareJid, read: &Read) -> Result<Vec<Stanza>, StorageError> {
    let (mut stanzas, payload) = match &read.wanted {
        Wanted::Vcard => {
            let rows = node.storage.list(ReadRoomRows::new(room, RoomPart::Vcard)).await?;
            let stored = rows.first().and_then(|row| own_xml::read_stanza(&row.value)?.payload().cloned());
            (Vec::new(), stored.unwrap_or_else(|| Element::bare("vCard", ns::VCARD)))
        }
        Wanted::ArchiveEnds => {
            let end = |backwards| async move {
                let found =
                    messages(node, room, ArchiveQuery { limit: 1, backwards, ..ArchiveQuery::default() })
                        .await?;
                Ok::<_, StorageError>(
                    found.first().map(|message| (message.archived.id, message.archived.stamp)),
                )
            };
            let (first, last) = try_join(end(false), end(true)).await?;
            (Vec::new(), described(first.zip(last).map(|(first, last)| ArchiveEnds { first, last }).as_ref()))
        }
        Wanted::ArchivePage(query, authors) => {
            match node
                .storage
                .ask(ReadRoomArchive { room: room.clone(), query: query.archive.clone() })
                .await?
            {
                // With the room as their address, the results come from it. Each session addresses its own copies.
                Ok(mut page) => {
                    page.messages.iter_mut().for_each(|message| authors.apply_to(message));
                    let most_bytes = results::most_bytes(node.config().limits.outbox_bytes);
                    results::of(page.into(), query, room, most_bytes)
                }
                Err(unknown) => {
                    let text = format!("{} is not in the archive", unknown.0);
                    return Ok(read
                        .request
                        .error(StanzaError::new(StanzaCondition::ItemNotFound, text))
                        .into_iter()
                        .collect());
                }
            }
        }
    };
    stanzas.push(read.request.result(Some(payload)));
    Ok(stanzas)
}
