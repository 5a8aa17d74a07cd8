//! The creation and the end of a room: the count of a user's rooms, and the tombstones of destroyed ones.
//!
//! All rows are found by their keys. A walk through a range would pass the deleted rows of all earlier rooms.

use std::ops::Range;

use super::{CREATED, CREATORS, CommitRoom, RoomChange, TOMBSTONE_ORDER, TOMBSTONES, pair_key};
use crate::concern::prelude::*;

/// Maximum number of tombstones, and of those for the rooms of one creator. A further one replaces the oldest. The numbers never
/// change, because all replicas have to decide alike.
const MAX_TOMBSTONES: u64 = 100_000;
pub(super) const MAX_TOMBSTONES_PER_CREATOR: usize = 100;
/// A new tombstone deletes up to this many expired ones.
const DELETIONS_PER_TOMBSTONE: usize = 8;

/// The record of a destroyed room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomTombstone {
    /// The time of the destruction.
    pub since: Timestamp,
    /// When the tombstone expires.
    pub until: Timestamp,
    /// The user for whom the tombstone counts.
    pub creator: Option<BareJid>,
    /// The user who has destroyed the room; `None` for an operator's command.
    pub destroyer: Option<BareJid>,
    /// The room to use instead.
    pub alternative: Option<BareJid>,
    /// The reason that was given.
    pub reason: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct TombstoneRow {
    number: u64,
    pub(crate) tombstone: RoomTombstone,
}

#[derive(Serialize, Deserialize)]
struct Creator {
    /// The number of the user's rows in `CREATED`.
    rooms: u64,
    /// The numbers of the latest tombstones of the user's rooms, oldest first.
    tombstones: Vec<u64>,
}

impl Creator {
    /// The row of a user. The rooms are counted only if there is none yet.
    fn read(rows: &Tx<'_, '_>, user: &BareJid) -> Result<Creator, Fault> {
        if let Some(creator) = rows.read(&CREATORS.of(user))? {
            return Ok(creator);
        }
        Ok(Creator { rooms: rows.keys(&CREATED.of(user), usize::MAX)?.len() as u64, tombstones: Vec::new() })
    }
}

/// A [`CommitRoom`] for a step that creates or ends a room. A creation deletes the tombstone of the address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateOrEndRoom {
    /// The changes of the room.
    pub commit: CommitRoom,
    /// The tombstone, if the step destroys the room.
    pub tombstone: Option<RoomTombstone>,
}

impl Apply for CreateOrEndRoom {
    type Outcome = bool;

    fn needed_space(&self) -> SpaceLevel {
        self.commit.needed_space()
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        if !self.commit.replace_head(rows)? {
            return Ok(false);
        }
        let CommitRoom { room, changes, .. } = self.commit;
        for change in changes {
            match change {
                RoomChange::Created { by, limit } => add_room(rows, &room, &by, limit)?,
                RoomChange::Destroyed(creator) => remove_room(rows, &room, &creator)?,
                other => other.apply(&room, rows)?,
            }
        }
        if let Some(tombstone) = self.tombstone {
            add_tombstone(rows, &room, tombstone)?;
        }
        Ok(true)
    }
}

fn add_room(
    rows: &mut Tx<'_, '_>,
    room: &BareJid,
    user: &BareJid,
    limit: Option<u32>,
) -> Result<(), Refusal> {
    let mut creator = Creator::read(rows, user)?;
    let key = pair_key(&CREATED, user, room);
    if let Some(limit) = limit.map(u64::from).filter(|limit| creator.rooms >= *limit) {
        return Err(StorageError::Full { what: "rows", limit }.into());
    }
    creator.rooms += u64::from(rows.get(&key)?.is_none());
    rows.put_bytes(key, "");
    rows.take(TOMBSTONES.of(room))?;
    Ok(rows.put(CREATORS.of(user), &creator)?)
}

fn remove_room(rows: &mut Tx<'_, '_>, room: &BareJid, user: &BareJid) -> Result<(), Fault> {
    let key = pair_key(&CREATED, user, room);
    // The row is gone if the account was deleted.
    if rows.get(&key)?.is_none() {
        return Ok(());
    }
    let mut creator = Creator::read(rows, user)?;
    creator.rooms = creator.rooms.saturating_sub(1);
    rows.remove(key);
    rows.put(CREATORS.of(user), &creator)
}

fn order_key(number: u64) -> Vec<u8> {
    [&[TOMBSTONE_ORDER.kind()], number.to_be_bytes().as_slice()].concat()
}

fn add_tombstone(rows: &mut Tx<'_, '_>, room: &BareJid, tombstone: RoomTombstone) -> Result<(), Fault> {
    let range_key = vec![TOMBSTONE_ORDER.kind()];
    let mut numbers: Range<u64> = rows.read(&range_key)?.unwrap_or_default();
    for _ in 0..DELETIONS_PER_TOMBSTONE {
        let is_valid = |(_, oldest): (BareJid, RoomTombstone)| oldest.until > tombstone.since;
        let has_space = numbers.end - numbers.start < MAX_TOMBSTONES;
        if numbers.is_empty() || has_space && find_tombstone(rows, numbers.start)?.is_some_and(is_valid) {
            break;
        }
        remove_tombstone(rows, numbers.start)?;
        numbers.start += 1;
    }

    let number = numbers.end;
    if let Some(user) = &tombstone.creator
        && rows.has_account(user)?
    {
        let mut creator = Creator::read(rows, user)?;
        if creator.tombstones.len() >= MAX_TOMBSTONES_PER_CREATOR {
            remove_tombstone(rows, creator.tombstones.remove(0))?;
        }
        creator.tombstones.push(number);
        rows.put(CREATORS.of(user), &creator)?;
    }

    rows.put(range_key, &(numbers.start..number + 1))?;
    rows.put(order_key(number), room)?;
    rows.put(TOMBSTONES.of(room), &TombstoneRow { number, tombstone })
}

/// The tombstone with this number and its room, unless it was deleted or replaced.
fn find_tombstone(rows: &Tx<'_, '_>, number: u64) -> Result<Option<(BareJid, RoomTombstone)>, Fault> {
    let Some(room) = rows.read::<BareJid>(&order_key(number))? else { return Ok(None) };
    let row = rows.read::<TombstoneRow>(&TOMBSTONES.of(&room))?;
    Ok(row.filter(|row| row.number == number).map(|row| (room, row.tombstone)))
}

fn remove_tombstone(rows: &mut Tx<'_, '_>, number: u64) -> Result<(), Fault> {
    if let Some((room, _)) = find_tombstone(rows, number)? {
        rows.remove(TOMBSTONES.of(&room));
    }
    rows.take(order_key(number)).map(drop)
}

/// The tombstone of a room. It may have expired.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetRoomTombstone {
    /// The room.
    pub room: BareJid,
}

impl Lookup for GetRoomTombstone {
    type Answer = Option<RoomTombstone>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        Ok(rows.read::<TombstoneRow>(&TOMBSTONES.of(&self.room))?.map(|row| row.tombstone))
    }
}
