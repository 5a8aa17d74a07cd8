//! The public rooms of a service with their settings, for a search.

use std::ops::Bound::Excluded;

use bytes::Bytes;

use super::{DIRECTORY, HEADS, MAX_PAGE_BYTES, MAX_PAGE_ROOMS, RoomHead, SETTINGS, end_of, unlocked};
use crate::concern::prelude::*;

/// A public room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribedRoom {
    /// Its address.
    pub room: BareJid,
    /// The number of its occupants.
    pub occupants: u32,
    /// Its settings, as they were committed. Empty if the room has just ended.
    pub settings: Bytes,
}

/// A page of the public rooms of a service, sorted by address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribePublicRooms {
    /// The last room of the previous page, or the service.
    pub after: BareJid,
}

impl Lookup for DescribePublicRooms {
    type Answer = Page<DescribedRoom>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let end = end_of(&DIRECTORY.of_domain(self.after.domain().as_str()));
        let listed = unlocked(rows).range((Excluded(DIRECTORY.of(&self.after)), Excluded(end)));
        let keys = listed.expecting(MAX_PAGE_ROOMS).keys().take(MAX_PAGE_ROOMS);
        let keys: Vec<Bytes> = keys.collect::<Result<_, _>>()?;
        let mut page = Page { rows: Vec::new(), more: keys.len() == MAX_PAGE_ROOMS };
        let mut bytes = 0;
        for key in keys {
            if bytes >= MAX_PAGE_BYTES {
                page.more = true;
                break;
            }
            let room = DIRECTORY.user(&key)?;
            let occupants = rows.read::<RoomHead>(&HEADS.of(&room))?.map_or(0, |head| head.occupants);
            let settings = rows.get(&SETTINGS.of(&room))?.unwrap_or_default();
            bytes += key.len() + settings.len();
            page.rows.push(DescribedRoom { room, occupants, settings });
        }
        Ok(page)
    }
}
