//! The owners and the member count of a large room, in one row, so that describing the room does not read all its affiliations.
//!
//! The row is updated or deleted in the same commit as an affiliation, so it is never behind. Only [`PutMemberSummary`] creates it, so
//! until all nodes know that change, replicas of all releases write the same rows.

use althing_cluster::wire;
use althing_proto::muc::Affiliation;

use super::keys::pair_key;
use super::{AFFILIATIONS, RoomHead, head_key};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent};

/// 0xa6 room: the [`MemberSummary`]. It is made again after a restore.
pub(super) const SUMMARIES: Keyspace = Keyspace::of_addresses(0xa6, RowContent::Data).left_out();

/// Maximum number of owners in a stored summary, which each new member rewrites.
pub const MAX_SUMMARIZED_OWNERS: usize = 100;

/// The summary of a room's affiliations.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberSummary {
    /// The owners, sorted by domain and name.
    pub owners: Vec<BareJid>,
    /// The number of members, with owners and admins.
    pub members: u32,
}

impl MemberSummary {
    /// Adds the next of the room's affiliations.
    pub fn add(&mut self, user: BareJid, affiliation: Affiliation) {
        self.members += counted(affiliation);
        if affiliation == Affiliation::Owner {
            self.owners.push(user);
        }
    }
}

/// The amount that an affiliation adds to [`MemberSummary::members`].
fn counted(affiliation: Affiliation) -> u32 {
    u32::from(affiliation >= Affiliation::Member)
}

/// The affiliation in a row, which begins with the user and the affiliation. `None` if the row is damaged.
fn affiliation_in(row: Option<&[u8]>) -> Option<Affiliation> {
    let Some(row) = row else { return Some(Affiliation::None) };
    let ((_, affiliation), _) = wire::decode_first::<(BareJid, Affiliation)>(row).ok()?;
    Some(affiliation)
}

/// Must be called before the affiliation row of `user` is replaced by `new`, or deleted.
pub(super) fn update(
    rows: &mut Tx<'_, '_>,
    room: &BareJid,
    user: &BareJid,
    new: Option<&[u8]>,
) -> Result<(), Fault> {
    let key = SUMMARIES.of(room);
    let Some(summary) = rows.read::<MemberSummary>(&key)? else { return Ok(()) };

    let old = rows.get(&pair_key(&AFFILIATIONS, room, user))?;
    match (affiliation_in(old.as_deref()), affiliation_in(new)) {
        (Some(old), Some(new)) if old == new => {}
        (Some(old), Some(new)) if old != Affiliation::Owner && new != Affiliation::Owner => {
            let members = (summary.members + counted(new)).saturating_sub(counted(old));
            rows.put(key, &MemberSummary { members, ..summary })?;
        }
        // Owners rarely change, so the next reader makes a new summary.
        _ => rows.remove(key),
    }
    Ok(())
}

/// Stores the summary that a reader has made. Returns `false` and changes nothing if the room has changed meanwhile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutMemberSummary {
    /// The room.
    pub room: BareJid,
    /// The room's revision before its affiliations were read.
    pub based_on: u64,
    /// The summary.
    pub summary: MemberSummary,
}

impl Apply for PutMemberSummary {
    type Outcome = bool;

    fn check(&self) -> Result<(), StorageError> {
        within("rows", self.summary.owners.len(), MAX_SUMMARIZED_OWNERS)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let head = rows.read::<RoomHead>(&head_key(&self.room))?;
        let is_current = head.is_some_and(|head| head.revision == self.based_on);
        if is_current {
            rows.put(SUMMARIES.of(&self.room), &self.summary)?;
        }
        Ok(is_current)
    }
}

/// The stored summary of a room, if it has one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetMemberSummary {
    /// The room.
    pub room: BareJid,
}

impl Lookup for GetMemberSummary {
    type Answer = Option<MemberSummary>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        rows.read(&SUMMARIES.of(&self.room))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::{jid, on_every_backend, with_users};
    use crate::tagged::assert_golden;
    use crate::{Command, CommitRoom, DeleteAccount, GetRoomHead, Query, RoomChange, Storage};

    on_every_backend!(a_summary_is_never_behind_the_affiliations);

    fn affiliate(user: &str, affiliation: Affiliation) -> RoomChange {
        let row = wire::encode(&(jid(user), affiliation, "other fields")).unwrap();
        let value = (affiliation != Affiliation::None).then(|| row.into());
        RoomChange::Affiliation {
            user: jid(user),
            value,
            outlasts_account: affiliation == Affiliation::Outcast,
        }
    }

    /// Returns the new revision.
    async fn commit(storage: &Storage, changes: Vec<RoomChange>) -> u64 {
        let room = jid("r@c");
        let based_on =
            storage.ask(GetRoomHead { room: room.clone() }).await.unwrap().map(|head| head.revision);
        let revision = based_on.unwrap_or(0) + 1;
        let head = Some(RoomHead { revision, ..RoomHead::default() });
        assert!(storage.run(CommitRoom { room, based_on, head, changes }).await.unwrap());
        revision
    }

    fn put(based_on: u64, members: u32) -> PutMemberSummary {
        let summary = MemberSummary { owners: vec![jid("o@d")], members };
        PutMemberSummary { room: jid("r@c"), based_on, summary }
    }

    async fn a_summary_is_never_behind_the_affiliations(storage: Storage) {
        with_users(&storage).await;
        let members = async || {
            let summary = storage.ask(GetMemberSummary { room: jid("r@c") }).await.unwrap();
            summary.map(|summary| summary.members)
        };
        let first = commit(&storage, vec![affiliate("o@d", Affiliation::Owner)]).await;
        let second = commit(&storage, vec![affiliate("juliet@example.com", Affiliation::Member)]).await;
        assert_eq!(storage.run(put(first, 1)).await, Ok(false));
        assert_eq!(members().await, None);
        assert_eq!(storage.run(put(second, 2)).await, Ok(true));

        for (changes, expected) in [
            (vec![affiliate("a@d", Affiliation::Member), affiliate("a@d", Affiliation::Admin)], 3),
            (vec![affiliate("b@d", Affiliation::Member), affiliate("o@d", Affiliation::Owner)], 4),
            (vec![affiliate("a@d", Affiliation::Outcast), affiliate("far", Affiliation::Outcast)], 3),
            (vec![affiliate("b@d", Affiliation::None), affiliate("a@d", Affiliation::None)], 2),
        ] {
            commit(&storage, changes).await;
            assert_eq!(members().await, Some(expected));
        }
        assert_eq!(storage.run(DeleteAccount { user: jid("juliet@example.com") }).await, Ok(true));
        assert_eq!(members().await, Some(1));

        for ending in [
            affiliate("a@d", Affiliation::Owner),
            affiliate("o@d", Affiliation::Member),
            RoomChange::Settings(None),
        ] {
            let revision = commit(&storage, Vec::new()).await;
            assert_eq!(storage.run(put(revision, 1)).await, Ok(true));
            commit(&storage, vec![ending]).await;
            assert_eq!(members().await, None);
        }
    }

    #[test]
    fn golden_bytes() {
        assert_golden!(Command, [("07a9037240630501036f406402", Command::from(put(5, 2)))]);
        assert_golden!(Query, [("07a903724063", Query::from(GetMemberSummary { room: jid("r@c") }))]);
    }
}
