//! PURE: the refusals of rooms. The store does not interpret their rows, so the caller compares them.

use bytes::Bytes;

use super::{ComparisonError, Points, RefusalKind, Refusals};
use crate::concern::prelude::*;
use crate::concerns::rooms::{AFFILIATIONS, CommitRoom, GetRoomHead, MUTES, RoomChange, SETTINGS};

/// The rows of a room at one point.
pub struct RoomState {
    /// Its settings.
    pub settings: Bytes,
    /// One row for each affiliation.
    pub affiliations: Vec<Bytes>,
    /// One row for each mute.
    pub mutes: Vec<Bytes>,
}

/// What a room has refused since the restored point.
#[derive(Default)]
pub struct RoomRefusals {
    /// The changes that repeat it.
    pub changes: Vec<RoomChange>,
    /// The users who were removed or demoted.
    pub removed: Vec<BareJid>,
    /// The users and domains that were banned.
    pub banned: Vec<BareJid>,
    /// The users who were muted, or muted for longer.
    pub muted: Vec<BareJid>,
    /// Whether its options have become stricter.
    pub is_closed: bool,
}

/// Compares a room at the restored point with the room that has its address at the later one. The third parameter tells whether a
/// user's account is the same at both; so is that of a remote user. The error describes a damaged row.
pub type CompareRoom = fn(&RoomState, &RoomState, &dyn Fn(&BareJid) -> bool) -> Result<RoomRefusals, String>;

fn read_state(rows: &Rows, room: &BareJid) -> Result<Option<RoomState>, Fault> {
    let Some(settings) = rows.tree().get(SETTINGS.of(room))? else { return Ok(None) };
    let affiliations = rows.scan(&AFFILIATIONS.of(room), None, usize::MAX, |_, value| Ok(value))?;
    let mutes = rows.scan(&MUTES.of(room), None, usize::MAX, |_, value| Ok(value))?;
    Ok(Some(RoomState { settings, affiliations, mutes }))
}

pub(super) fn carry_forward(
    points: &Points,
    rows: &mut Tx<'_, '_>,
    found: &mut Refusals,
    compare: CompareRoom,
) -> Result<(), ComparisonError> {
    let strangers = points.accounts_of_one_point()?;
    for room in points.earlier.scan(&[SETTINGS.kind()], None, usize::MAX, |key, _| SETTINGS.user(&key))? {
        let Some(earlier) = read_state(&points.earlier, &room)? else { continue };
        let Some(later) = read_state(&points.later, &room)? else { continue };
        let refusals = compare(&earlier, &later, &|user| !strangers.contains(user))
            .map_err(|reason| ComparisonError(format!("a row of {room} is damaged: {reason}")))?;
        if refusals.changes.is_empty() {
            continue;
        }

        for user in &refusals.removed {
            found.add(RefusalKind::RoomRemovals, format_args!("{user} in {room}"));
        }
        for user in &refusals.banned {
            found.add(RefusalKind::RoomBans, format_args!("{user} in {room}"));
        }
        for user in &refusals.muted {
            found.add(RefusalKind::RoomMutes, format_args!("{user} in {room}"));
        }
        if refusals.is_closed {
            found.add(RefusalKind::RoomOptions, &room);
        }

        let head = GetRoomHead { room: room.clone() }.read(&points.earlier)?;
        let based_on = head.as_ref().map(|head| head.revision);
        CommitRoom { room, based_on, head, changes: refusals.changes }.apply(rows)?;
    }
    Ok(())
}
