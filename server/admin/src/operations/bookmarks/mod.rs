//! The bookmarks of a user (XEP-0402): the rooms that the user's clients list and join.

mod list;
mod notify;
mod put;
mod remove;

use althing_proto::jid::BareJid;

use super::{Entry, Error, parse_address};

pub use list::{Bookmark, ListBookmarks};
pub use notify::Notify;
pub use put::PutBookmark;
pub use remove::RemoveBookmark;

pub(super) const TABLE: &[Entry] =
    &[Entry::of::<ListBookmarks>(), Entry::of::<PutBookmark>(), Entry::of::<RemoveBookmark>()];

/// Parses the address of a room on any server.
fn parse_room(text: &str) -> Result<BareJid, Error> {
    let room = parse_address(text)?;
    if room.resource().is_some() {
        return Err(Error::invalid(format!("\"{text}\" has a resource; a room is name@service")));
    }
    Ok(room.into_bare())
}
