//! PURE: selects the rows of a backup that the restore of some users or rooms needs. Most of a backup is the archives of others.

use std::collections::HashSet;

use althing_proto::jid::BareJid;
use bytes::Bytes;

use super::filter_rows;
use crate::concerns::kind_of;
use crate::concerns::messages::{BodyHead, MESSAGES};
use crate::concerns::rooms::MEMBERSHIPS;
use crate::keyspace::{LockScope, push_user};

/// Drops all archives except those of some users or rooms, and of the rooms in which these users are members.
pub struct ArchiveFilter {
    /// The owners of the wanted archives, as keys contain them.
    owners: HashSet<Vec<u8>>,
}

fn key_form(address: &BareJid) -> Vec<u8> {
    let mut key = Vec::new();
    push_user(&mut key, address);
    key
}

/// Splits a key into the address after its kind, and the rest.
fn split_owner(key: &[u8]) -> Option<(&[u8], &[u8])> {
    let fields = key.get(1..)?;
    let (end, _) = fields.iter().enumerate().filter(|(_, byte)| **byte == 0).nth(1)?;
    Some(fields.split_at(end + 1))
}

impl ArchiveFilter {
    /// A filter for these users or rooms.
    pub fn new(owners: &[BareJid]) -> Self {
        ArchiveFilter { owners: owners.iter().map(key_form).collect() }
    }

    /// The wanted rows of a part; `None` if it has none. The parts must come in key order, as in a backup, where memberships
    /// precede the messages of rooms.
    ///
    /// # Errors
    /// A description of what is wrong with the rows.
    pub fn select(&mut self, part: &Bytes) -> Result<Option<Bytes>, String> {
        filter_rows(part, |key, value| {
            if MESSAGES.has(key) {
                // A damaged text is kept, so that reading it reports the damage.
                let head = BodyHead::split(key, &part.slice_ref(value)).ok().map(|(head, _)| head);
                return head.is_none_or(|head| {
                    head.owners.iter().any(|(user, _)| self.owners.contains(&key_form(user)))
                });
            }
            let Some((owner, rest)) = split_owner(key) else { return true };
            if MEMBERSHIPS.has(key) && self.owners.contains(owner) {
                self.owners.insert(rest.to_vec());
            }
            let is_archive =
                kind_of(key).is_some_and(|kind| kind.is_cold && kind.scope == LockScope::Fields(2));
            !is_archive || self.owners.contains(owner)
        })
    }
}
