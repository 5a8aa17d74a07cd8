//! A round of expiry, with the commands of the server but without its pauses.

use althing_proto::time::Timestamp;
use althing_storage::{
    ArchiveQuery, FindDue, ReadRoomArchive, RoomChange, Storage, SweepPace, SweepRules, Swept,
};
use futures_util::future::try_join_all;
use tokio::time::Instant;

use crate::Result;
use crate::rooms::Room;
use crate::site::{DOMAIN, now};

/// Deletes the messages before `cutoff`. Returns the number of archive entries, of which a chat message has two.
pub(crate) async fn expire(storage: &Storage, rooms: &mut [Room], cutoff: Timestamp) -> Result<u64> {
    let mut expired = 0;
    for rooms in rooms.chunks_mut(1_000) {
        let counts = try_join_all(rooms.iter_mut().map(|room| expire_room(storage, room, cutoff))).await?;
        expired += counts.into_iter().sum::<u64>();
    }
    let rules = SweepRules { now: now(), archive_before: Some(cutoff), archive_bytes: None };
    let mut after = None;
    loop {
        let due = storage.ask(FindDue { domain: DOMAIN.to_owned(), after, rules, look: 1_000 }).await?;
        let count = |step: Swept| {
            expired += u64::from(step.archive);
            true
        };
        let pace = SweepPace { deadline: Some(Instant::now()), ..SweepPace::IMMEDIATE };
        storage.sweep_messages(due.users, rules, pace, |_| false, count).await?;
        after = due.next;
        if after.is_none() {
            return Ok(expired);
        }
    }
}

async fn expire_room(storage: &Storage, room: &mut Room, cutoff: Timestamp) -> Result<u64> {
    if room.head.oldest_message.is_none_or(|oldest| oldest >= cutoff) {
        return Ok(0);
    }
    let query = ArchiveQuery { start: Some(cutoff), limit: 1, ..ArchiveQuery::default() };
    let page = storage.ask(ReadRoomArchive { room: room.jid.clone(), query }).await?;
    let kept = page.map_err(|_| "a room has refused a query")?.messages.pop();
    let start = room.head.deleted_messages;
    let end = kept.as_ref().map_or(room.head.messages.end, |message| message.number());
    room.head.oldest_message = kept.map(|message| message.archived.stamp);
    room.head.messages.start = end;
    room.head.deleted_messages = end;
    match storage.run(room.commit(RoomChange::DeleteMessages(start..end))).await? {
        true => Ok(end - start),
        false => Err("a room has another revision".into()),
    }
}
