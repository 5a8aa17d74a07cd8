//! Reads a room, its archive and its vCard from the store, and commits its steps.

use std::ops::ControlFlow;

use futures_util::future::{try_join, try_join5};
use serde::de::DeserializeOwned;

use althing_base::rules::own_xml;
use althing_base::rules::room_events::{Event, Notice};
use althing_cluster::feature::Feature as ProtocolFeature;
use althing_cluster::wire::{self, WireError};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::{Stanza, StanzaCondition, StanzaError};
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_proto::xml::Element;
use althing_storage::{
    ArchiveEnds, ArchiveQuery, CommitRoom, CreateOrEndRoom, GetRoomHead, GetRoomTombstone, MAX_PAGE,
    ReadRoomArchive, ReadRoomRows, RoomChange, RoomMessage, RoomPart, RoomTombstone, StorageError,
};

use super::room::{MAX_HISTORY_BYTES, Membership, Mute, Read, Rows, Settings, Wanted, fits_history};
use crate::archive::search::ArchiveOf;
use crate::archive::{described, results, scheduler};

/// The history is searched for in this many pages of up to 500 messages. The others are reactions, markers and the like.
const MAX_HISTORY_PAGES: usize = 40;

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
        return Ok(Rows { tombstone: tombstone(node, room).await?, ..Rows::default() });
    };
    let (settings, members, occupants, events, messages) = try_join5(
        settings(node, room),
        members(node, room),
        decoded(node, room, RoomPart::Occupants),
        // A search from the first number would walk over all deleted rows.
        decoded(node, room, RoomPart::EventsAfter(head.expired_events)),
        async { Ok(history(node, room).await?) },
    )
    .await?;
    let tombstone = match settings.as_ref().is_some_and(Settings::is_in_use) {
        true => None,
        false => tombstone(node, room).await?,
    };
    Ok(Rows { head: Some(head), settings, members, occupants, events, messages, tombstone })
}

async fn tombstone(node: &NodeContext, room: &BareJid) -> Result<Option<RoomTombstone>, StorageError> {
    node.storage.ask(GetRoomTombstone { room: room.clone() }).await
}

/// Commits a step.
pub(super) async fn commit(
    node: &NodeContext,
    commit: CommitRoom,
    tombstone: Option<RoomTombstone>,
) -> Result<(), Interruption> {
    let is_counted =
        |change: &RoomChange| matches!(change, RoomChange::Created { .. } | RoomChange::Destroyed(_));
    let creates_or_ends = tombstone.is_some() || commit.changes.iter().any(is_counted);
    let is_made = if creates_or_ends {
        node.storage.run(CreateOrEndRoom { commit, tombstone }).await?
    } else {
        node.storage.run(commit).await?
    };
    if is_made { Ok(()) } else { Err(Interruption::Outdated) }
}

/// The messages for the history and the last one, oldest first.
async fn history(node: &NodeContext, room: &BareJid) -> Result<Vec<RoomMessage>, StorageError> {
    let wanted = node.config().rooms.history;
    let mut messages = Vec::new();
    let mut texts = 0;
    let mut bytes = 0;
    let latest =
        ArchiveQuery { limit: wanted.clamp(1, MAX_PAGE) as u32, backwards: true, ..ArchiveQuery::default() };
    read_pages(node, room, latest, MAX_HISTORY_PAGES, |message| {
        if fits_history(&message) {
            (texts, bytes) = (texts + 1, bytes + message.archived.xml.len());
        }
        if fits_history(&message) || messages.is_empty() {
            messages.push(message);
        }
        if texts >= wanted || bytes >= MAX_HISTORY_BYTES {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })
    .await?;
    messages.reverse();
    Ok(messages)
}

/// Passes the results of a query to `visit`, in the direction of the query. Its limit applies to the first page only.
pub(super) async fn read_pages(
    node: &NodeContext,
    room: &BareJid,
    mut query: ArchiveQuery,
    max_pages: usize,
    mut visit: impl FnMut(RoomMessage) -> ControlFlow<()>,
) -> Result<(), StorageError> {
    for _ in 0..max_pages {
        // An unknown id belongs to a message that was deleted meanwhile, together with all earlier ones.
        let Ok(mut page) =
            node.storage.ask(ReadRoomArchive { room: room.clone(), query: query.clone() }).await?
        else {
            break;
        };
        if query.backwards {
            page.messages.reverse();
        }

        let last = page.looked.or(page.messages.last().map(|message| message.archived.id));
        let is_done = page.messages.into_iter().try_for_each(&mut visit).is_break() || page.complete;
        if is_done {
            break;
        }
        let Some(last) = last else { break };
        *(if query.backwards { &mut query.before } else { &mut query.after }) = vec![last];
        query.limit = MAX_PAGE as u32;
    }
    Ok(())
}

/// The settings of a room, if it exists.
pub(super) async fn settings(node: &NodeContext, room: &BareJid) -> Result<Option<Settings>, Interruption> {
    let rows = node.storage.list(ReadRoomRows::new(room, RoomPart::Settings)).await?;
    Ok(rows.first().map(|row| serde_json::from_slice(&row.value)).transpose()?)
}

/// The affiliations of a room, including bans.
pub(super) async fn members(node: &NodeContext, room: &BareJid) -> Result<Vec<Membership>, Interruption> {
    let rows = node.storage.list(ReadRoomRows::new(room, RoomPart::Affiliations)).await?;
    Ok(rows.iter().map(|row| Membership::from_row(&row.value)).collect::<Result<_, _>>()?)
}

/// The members who do not have the room among their conversations.
pub(super) async fn unlisted(node: &NodeContext, room: &BareJid) -> Result<Vec<BareJid>, Interruption> {
    decoded(node, room, RoomPart::Unlisted).await
}

/// The mutes of a room, including expired ones that it has not deleted yet.
pub(super) async fn mutes(node: &NodeContext, room: &BareJid) -> Result<Vec<Mute>, Interruption> {
    if !supports_mutes(node) {
        return Ok(Vec::new());
    }
    decoded(node, room, RoomPart::Mutes).await
}

/// Whether all nodes know mutes and read-only rooms.
pub(super) fn supports_mutes(node: &NodeContext) -> bool {
    node.storage.engine.supports(ProtocolFeature::LastingVoice)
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
                "the store is not responding: try again later",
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
            let Some(reader) = read.request.from() else { return Ok(Vec::new()) };
            let found = match scheduler::read(node, reader, ArchiveOf::Room(room), query).await {
                Ok(found) => found?,
                Err(busy) => return Ok(read.request.error(busy).into_iter().collect()),
            };
            match found {
                // With the room as their address, the results come from it. Each session addresses its own copies.
                Ok(mut page) => {
                    page.messages.iter_mut().for_each(|message| authors.apply_to(message));
                    let most_bytes = results::most_bytes(node.config().limits.outbox_bytes);
                    results::of(page.into(), query, room, most_bytes)
                }
                Err(_) => {
                    let text = "no such id is in the archive";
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
