//! The push index of a large room: those of its followers who have a push registration.
//!
//! It changes in the same commit as the follower or the registration, so it is never behind. Only [`BuildPushIndex`] starts an
//! index, so until all nodes know that change, replicas of all releases write the same rows.

use std::ops::Bound::Excluded;

use super::followers::{ListRoomFollowers, RoomFollower, key_after};
use super::{FOLLOWERS, SETTINGS, pair_key};
use crate::concern::prelude::*;
use crate::concerns::private::namespace_key;
use crate::concerns::push::PUSH_REGISTRATIONS;
use crate::keyspace::{Holds, Keyspace};

/// 0xa4 room user: a copy of the [`RoomFollower`]. 0xa4 room alone: the [`Progress`].
pub(super) const INDEX: Keyspace = Keyspace::of_addresses(0xa4, Holds::Data);
/// 0xa5 user room: a [`Link`]. It ends with the membership.
pub(super) const LINKS: Keyspace = Keyspace::of_users_with_more(0xa5, Holds::Data);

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

/// A room whose index depends on the registrations of a user.
#[derive(Serialize, Deserialize)]
struct Link {
    room: BareJid,
    /// The state in the index. With it, a user's second device locks no room.
    has_device: bool,
}

fn has_device(rows: &Tx<'_, '_>, user: &BareJid) -> Result<bool, Fault> {
    Ok(!rows.keys(&namespace_key(user, PUSH_REGISTRATIONS), 1)?.is_empty())
}

fn add(rows: &mut Tx<'_, '_>, room: &BareJid, follower: &RoomFollower) -> Result<(), Fault> {
    let user = &follower.user;
    let (has_device, links) = (has_device(rows, user)?, rows.keys(&LINKS.of(user), MAX_LINKS)?);
    let link = pair_key(&LINKS, user, room);
    let is_linked = links.len() < MAX_LINKS || links.contains(&link);
    if is_linked {
        rows.put(link, &Link { room: room.clone(), has_device })?;
    }
    if has_device || !is_linked {
        rows.put(pair_key(&INDEX, room, user), follower)?;
    }
    Ok(())
}

/// Adds a follower, or changes its nickname.
pub(super) fn put_follower(
    rows: &mut Tx<'_, '_>,
    room: &BareJid,
    follower: &RoomFollower,
) -> Result<(), Fault> {
    let (key, copy) = (pair_key(&FOLLOWERS, room, &follower.user), pair_key(&INDEX, room, &follower.user));
    let (is_new, has_index) = (rows.get(&key)?.is_none(), rows.get(&INDEX.of(room))?.is_some());
    if rows.get(&copy)?.is_some() {
        rows.put(copy, follower)?;
    } else if is_new && has_index {
        add(rows, room, follower)?;
    }
    rows.put(key, follower)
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

/// Must be called after a push registration of `user` was added or removed.
pub(crate) fn update_push_indexes(rows: &mut Tx<'_, '_>, user: &BareJid) -> Result<(), Fault> {
    let has_device = has_device(rows, user)?;
    for (key, value) in rows.rows(&LINKS.of(user))? {
        let link: Link = decode(&key, &value)?;
        if link.has_device == has_device {
            continue;
        }
        let copy = pair_key(&INDEX, &link.room, user);
        if !has_device {
            rows.remove(copy);
        } else if let Some(follower) = rows.get(&pair_key(&FOLLOWERS, &link.room, user))? {
            rows.put_bytes(copy, follower);
        }
        rows.put(key, &Link { has_device, ..link })?;
    }
    Ok(())
}

/// Starts or continues the push index of a room. Returns whether no step is left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct BuildPushIndex {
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
        let (prefix, start) = (FOLLOWERS.of(room), key_after(&FOLLOWERS, room, after.as_ref()));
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
#[doc(hidden)]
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
