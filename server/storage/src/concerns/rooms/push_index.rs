//! The push index of a large room: those of its followers who have a push registration.
//!
//! It changes in the same commit as the follower or the registration, so it is never behind. Only [`BuildPushIndex`] starts an
//! index, so until all nodes know that change, replicas of all releases write the same rows.

use std::ops::Bound::Excluded;

use super::followers::{ListRoomFollowers, RoomFollower, key_after};
use super::keys::{FOLLOWERS, SETTINGS, pair_key};
use crate::concern::prelude::*;
use crate::concerns::private::{PUSH_REGISTRATIONS, namespace_key};
use crate::keyspace::{Keyspace, RowContent};

/// 0xa4 room user: a copy of the [`RoomFollower`]. 0xa4 room alone: the [`Progress`].
pub(super) const INDEX: Keyspace = Keyspace::of_addresses(0xa4, RowContent::Data);
/// 0xa5 user room: a link to a room whose index depends on the registrations of the user. It ends with the membership.
pub(super) const LINKS: Keyspace = Keyspace::of_users_with_more(0xa5, RowContent::Data);

/// A registration updates at most this many rooms. Any additional room lists the user even without a registration.
const MAX_LINKS: usize = 200;
/// The number of followers in one step of [`BuildPushIndex`], which locks their accounts in PostgreSQL.
const STEP_FOLLOWERS: usize = 64;

#[derive(Serialize, Deserialize)]
enum Progress {
    /// The followers after this one may be missing.
    Through(BareJid),
    Complete,
}

fn has_device(rows: &Tx<'_, '_>, user: &BareJid) -> Result<bool, Fault> {
    Ok(!rows.keys(&namespace_key(user, PUSH_REGISTRATIONS), 1)?.is_empty())
}

fn add(rows: &mut Tx<'_, '_>, room: &BareJid, follower: &RoomFollower) -> Result<(), Fault> {
    let user = &follower.user;
    let has_device = has_device(rows, user)?;
    let links = rows.keys(&LINKS.of(user), MAX_LINKS)?;
    let link = pair_key(&LINKS, user, room);
    let is_linked = links.len() < MAX_LINKS || links.contains(&link);
    if is_linked {
        rows.put(link, room)?;
    }
    if has_device || !is_linked {
        rows.put(pair_key(&INDEX, room, user), follower)?;
    }
    Ok(())
}

/// Adds a follower, or changes its nickname.
pub(super) fn put_follower(rows: &mut Tx<'_, '_>, room: &BareJid, row: &RoomFollower) -> Result<(), Fault> {
    let key = pair_key(&FOLLOWERS, room, &row.user);
    let copy = pair_key(&INDEX, room, &row.user);
    let is_new = rows.get(&key)?.is_none();
    let has_index = rows.get(&INDEX.of(room))?.is_some();
    if rows.get(&copy)?.is_some() {
        rows.put(copy, row)?;
    } else if is_new && has_index {
        add(rows, room, row)?;
    }
    rows.put(key, row)
}

/// Removes a follower. Its link stays, so that leaving a room does not lock the account.
pub(super) fn remove_follower(rows: &mut Tx<'_, '_>, room: &BareJid, user: &BareJid) -> Result<(), Fault> {
    rows.take(pair_key(&FOLLOWERS, room, user))?;
    rows.take(pair_key(&INDEX, room, user)).map(drop)
}

/// Removes a follower whose membership has ended.
pub(super) fn remove_member(rows: &mut Tx<'_, '_>, room: &BareJid, user: &BareJid) -> Result<(), Fault> {
    rows.take(pair_key(&LINKS, user, room))?;
    remove_follower(rows, room, user)
}

/// Must be called before a push registration is added, and after one is removed. Only a user's first and last one lock any room.
pub(crate) fn update_push_indexes(rows: &mut Tx<'_, '_>, user: &BareJid, adds: bool) -> Result<(), Fault> {
    let links = if has_device(rows, user)? { Vec::new() } else { rows.rows(&LINKS.of(user))? };
    for (key, value) in links {
        let room: BareJid = decode(&key, &value)?;
        match rows.get(&pair_key(&FOLLOWERS, &room, user))? {
            Some(follower) if adds => rows.put_bytes(pair_key(&INDEX, &room, user), follower),
            _ => rows.remove(pair_key(&INDEX, &room, user)),
        }
    }
    Ok(())
}

/// Starts or continues the push index of a room. Returns whether no step is left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuildPushIndex {
    /// The room.
    pub room: BareJid,
}

impl Apply for BuildPushIndex {
    type Outcome = bool;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let room = &self.room;
        let after = match (rows.get(&SETTINGS.of(room))?, rows.read::<Progress>(&INDEX.of(room))?) {
            (None, _) | (_, Some(Progress::Complete)) => return Ok(true),
            (_, Some(Progress::Through(user))) => Some(user),
            (_, None) => None,
        };
        let prefix = FOLLOWERS.of(room);
        let start = key_after(&FOLLOWERS, room, after.as_ref());
        let page = rows.scan(&prefix, Excluded(start.as_slice())).take(STEP_FOLLOWERS);
        let page = page.map(|row| row.and_then(|(key, value)| decode(&key, &value)));
        let followers = page.collect::<Result<Vec<RoomFollower>, Fault>>()?;
        for follower in &followers {
            add(rows, room, follower)?;
        }
        let last = followers.get(STEP_FOLLOWERS - 1);
        rows.put(INDEX.of(room), &last.map_or(Progress::Complete, |it| Progress::Through(it.user.clone())))?;
        Ok(last.is_none())
    }
}

/// As [`ListRoomFollowers`], for the followers in the push index. `None` until the index is complete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadPushIndex(pub ListRoomFollowers);

impl Lookup for ReadPushIndex {
    type Answer = Option<Page<RoomFollower>>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        // Both are read in any case, so that PostgreSQL sends them in one round trip.
        let progress = rows.read::<Progress>(&INDEX.of(&self.0.room))?;
        let page = self.0.read_from(&INDEX, rows)?;
        Ok(matches!(progress, Some(Progress::Complete)).then_some(page))
    }
}

#[cfg(test)]
mod tests;
