//! The keys that rooms share with their push index. Other concerns update that, and must not depend on all of `rooms.rs`.

use crate::concern::prelude::*;
use crate::keyspace::{Keyspace, RowContent, push_user};

/// `G` room: the settings.
pub(crate) const SETTINGS: Keyspace = Keyspace::of_addresses(b'G', RowContent::Data);
/// `0` room user: a follower. `0` room alone: the numbers of the messages that the followers are still to be notified of.
pub(super) const FOLLOWERS: Keyspace = Keyspace::of_addresses(b'0', RowContent::Data);

pub(super) fn pair_key(kind: &Keyspace, first: &BareJid, second: &BareJid) -> Vec<u8> {
    let mut key = kind.of(first);
    push_user(&mut key, second);
    key
}
