//! The members that a room notifies of its texts while they are absent, and how far it has done so.

use std::ops::Range;

use super::keys::{FOLLOWERS, pair_key};
use crate::concern::prelude::*;
use crate::keyspace::Keyspace;

/// Maximum number of followers in a page.
const MAX_PAGE_FOLLOWERS: usize = 250;

/// A member who has entered a room, and has not left it by a request of its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomFollower {
    /// The member.
    pub user: BareJid,
    /// Its last nickname.
    pub nick: String,
}

/// Adds a message to those of which the followers are still to be notified.
pub(super) fn add_unnotified(rows: &mut Tx<'_, '_>, room: &BareJid, number: u64) -> Result<(), Fault> {
    let first = rows.read::<Range<u64>>(&FOLLOWERS.of(room))?.map_or(number, |numbers| numbers.start);
    rows.put(FOLLOWERS.of(room), &(first..number + 1))
}

/// Records that the followers are notified of the messages up to a number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordRoomNotified {
    /// The room.
    pub room: BareJid,
    /// The number of the last such message.
    pub through: u64,
}

impl Apply for RecordRoomNotified {
    type Outcome = ();
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        let key = FOLLOWERS.of(&self.room);
        let Some(mut numbers) = rows.read::<Range<u64>>(&key)? else { return Ok(()) };
        numbers.start = numbers.start.max(self.through.saturating_add(1));
        match numbers.is_empty() {
            true => rows.remove(key),
            false => rows.put(key, &numbers)?,
        }
        Ok(())
    }
}

/// The numbers of the messages of which the followers are still to be notified.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetUnnotified {
    /// The room.
    pub room: BareJid,
}

impl Lookup for GetUnnotified {
    type Answer = Option<Range<u64>>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        rows.read(&FOLLOWERS.of(&self.room))
    }
}

/// A page of the followers of a room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListRoomFollowers {
    /// The room.
    pub room: BareJid,
    /// The last user of the previous page.
    pub after: Option<BareJid>,
}

impl Lookup for ListRoomFollowers {
    type Answer = Page<RoomFollower>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        self.read_from(&FOLLOWERS, rows)
    }
}

/// The key after which a page of followers begins.
pub(super) fn key_after(kind: &Keyspace, room: &BareJid, last: Option<&BareJid>) -> Vec<u8> {
    // The row with the prefix as its key is no follower.
    last.map_or_else(|| [kind.of(room).as_slice(), &[0]].concat(), |user| pair_key(kind, room, user))
}

impl ListRoomFollowers {
    pub(super) fn read_from(&self, kind: &Keyspace, rows: &Rows) -> Result<Page<RoomFollower>, Fault> {
        let prefix = kind.of(&self.room);
        let after = key_after(kind, &self.room, self.after.as_ref());
        Page::read(u64::MAX, MAX_PAGE_FOLLOWERS, |limit| {
            rows.scan(&prefix, Some(&after), limit, |key, value| decode(&key, &value))
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::conformance::{account, jid, on_every_backend};
    use crate::tagged::assert_golden;
    use crate::{Answer, Command, CommitRoom, CreateAccount, DeleteAccount, RoomChange, RoomHead, Storage};

    on_every_backend!(a_follower_ends_with_its_membership, the_numbers_only_advance);

    fn room() -> BareJid {
        jid("r@c")
    }

    async fn commit(storage: &Storage, changes: Vec<RoomChange>) {
        let head = storage.ask(crate::GetRoomHead { room: room() }).await.unwrap();
        let based_on = head.map(|head| head.revision);
        let commit = CommitRoom { room: room(), based_on, head: Some(RoomHead::default()), changes };
        assert_eq!(storage.run(commit).await, Ok(true));
    }

    async fn a_follower_ends_with_its_membership(storage: Storage) {
        let affiliation = |user, value: Option<&'static str>, outlasts_account| RoomChange::Affiliation {
            user: jid(user),
            value: value.map(Bytes::from),
            outlasts_account,
        };
        storage.run(CreateAccount { user: jid("deleted@d"), account: account(1) }).await.unwrap();
        for user in ["banned@d", "deleted@d", "left@d", "removed@d", "stays@d"] {
            let follower = RoomChange::Follower(jid(user), Some("n".to_owned()));
            commit(&storage, vec![affiliation(user, Some("member"), false), follower]).await;
        }
        let changes = vec![
            affiliation("banned@d", Some("outcast"), true),
            affiliation("removed@d", None, false),
            affiliation("stays@d", Some("admin"), false),
            RoomChange::Follower(jid("left@d"), None),
            RoomChange::Unnotified(1),
        ];
        commit(&storage, changes).await;
        storage.run(DeleteAccount { user: jid("deleted@d") }).await.unwrap();
        let page = storage.ask(ListRoomFollowers { room: room(), after: None }).await.unwrap();
        assert_eq!(page.rows, [RoomFollower { user: jid("stays@d"), nick: "n".to_owned() }]);
    }

    async fn the_numbers_only_advance(storage: Storage) {
        commit(&storage, vec![RoomChange::Unnotified(3), RoomChange::Unnotified(7)]).await;
        for (through, left) in [(1, Some(3..8)), (5, Some(6..8)), (4, Some(6..8)), (7, None), (2, None)] {
            storage.run(RecordRoomNotified { room: room(), through }).await.unwrap();
            assert_eq!(storage.ask(GetUnnotified { room: room() }).await, Ok(left));
        }
    }

    #[test]
    fn golden_bytes() {
        let changes = vec![RoomChange::Follower(jid("j@d"), Some("n".to_owned())), RoomChange::Unnotified(7)];
        let commands: [(&str, Command); 2] = [
            ("019a0372406307", RecordRoomNotified { room: room(), through: 7 }.into()),
            (
                "00c8037240630000020a036a406401016e0b07",
                CommitRoom { room: room(), based_on: None, head: None, changes }.into(),
            ),
        ];
        assert_golden!(Command, commands);
        let page = Page { rows: vec![RoomFollower { user: jid("j@d"), nick: "n".to_owned() }], more: false };
        let answers = [
            ("019a010307", Answer::GetUnnotified(Some(3..7))),
            ("019b01036a4064016e00", Answer::ListRoomFollowers(page)),
        ];
        assert_golden!(Answer, answers);
    }
}
