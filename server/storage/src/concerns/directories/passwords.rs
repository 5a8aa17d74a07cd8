//! The time at which each user's password in a directory has last changed. A later time revokes the access of the old password.

use crate::concern::prelude::*;
use crate::concern::within;
use crate::concerns::accounts::identity_of;
use crate::keyspace::{Keyspace, RowContent};
use crate::{LifeCycle, MAX_PAGE};

/// `0xe7` user: the [`DirectoryPassword`].
pub(super) const PASSWORDS: Keyspace = Keyspace::of_users(0xe7, RowContent::Data);

/// What is known about a user's password in a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryPassword {
    /// When it was set, in steps of 100 ns since 1601. It is 0 if the user has to choose another, and `None` if the entry shows no
    /// time.
    pub time: Option<u64>,
    /// The sessions of earlier generations have used an earlier password.
    pub first_generation: u64,
}

impl DirectoryPassword {
    /// Whether an entry with this time has a newer password. An earlier time comes from a replica that lags behind.
    pub fn is_replaced_at(self, time: Option<u64>) -> bool {
        time != self.time && (time == Some(0) || time > self.time)
    }
}

/// Records the time that a user's entry shows. Returns whether it has revoked all tokens, sessions and push registrations. The first
/// time that is recorded for an account revokes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotePasswordTime {
    /// The user.
    pub user: BareJid,
    /// See [`DirectoryPassword::time`].
    pub time: Option<u64>,
    /// Whether the directory's passwords log in to the account. Otherwise a new one revokes nothing.
    pub is_in_use: bool,
}

impl Apply for NotePasswordTime {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let NotePasswordTime { user, time, is_in_use } = self;
        let key = PASSWORDS.of(&user);
        let known: Option<DirectoryPassword> = rows.read(&key)?;
        if !rows.has_account(&user)? || known.is_some_and(|known| !known.is_replaced_at(time)) {
            return Ok(false);
        }

        let revokes = is_in_use && known.is_some();
        let mut first_generation = known.map_or(0, |known| known.first_generation);
        if revokes {
            rows.note_change(&user, LifeCycle::PasswordReset);
            first_generation = identity_of(&*rows, &user)?.generation.wrapping_add(1);
        }
        rows.put(key, &DirectoryPassword { time, first_generation })?;
        Ok(revokes)
    }
}

/// The [`DirectoryPassword`] of each user, in the same order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetDirectoryPasswords {
    /// At most [`MAX_PAGE`] users.
    pub users: Vec<BareJid>,
}

impl Lookup for GetDirectoryPasswords {
    type Answer = Vec<Option<DirectoryPassword>>;

    fn check(&self) -> Result<(), StorageError> {
        within("list of accounts", self.users.len(), MAX_PAGE)
    }

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        self.users.iter().map(|user| rows.read(&PASSWORDS.of(user))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::{account, jid, on_every_backend};
    use crate::tagged::assert_golden;
    use crate::{Command, CreateAccount, GetAccess, Query, Storage};

    on_every_backend!(only_a_newer_password_revokes_access);

    fn note(time: Option<u64>) -> NotePasswordTime {
        NotePasswordTime { user: jid("j@d"), time, is_in_use: true }
    }

    async fn only_a_newer_password_revokes_access(storage: Storage) {
        assert_eq!(storage.run(note(Some(9))).await, Ok(false));
        storage.run(CreateAccount { user: jid("j@d"), account: account(1) }).await.unwrap();

        for (time, revokes) in [
            (None, false),
            (Some(5), true),
            (Some(5), false),
            (Some(4), false),
            (None, false),
            (Some(0), true),
            (Some(0), false),
            (Some(6), true),
        ] {
            assert_eq!(storage.run(note(time)).await, Ok(revokes), "{time:?}");
        }
        assert_eq!(storage.run(NotePasswordTime { is_in_use: false, ..note(Some(7)) }).await, Ok(false));

        let access = storage.ask(GetAccess { user: jid("j@d") }).await.unwrap().unwrap();
        let expected = DirectoryPassword { time: Some(7), first_generation: access.identity.generation };
        let users = vec![jid("j@d"), jid("r@d")];
        assert_eq!(storage.ask(GetDirectoryPasswords { users }).await, Ok(vec![Some(expected), None]));
    }

    #[test]
    fn the_encoding_is_stable() {
        assert_golden!(Command, [("06ce036a4064010501", Command::from(note(Some(5))))]);
        let query = GetDirectoryPasswords { users: vec![jid("j@d")] };
        assert_golden!(Query, [("06cc01036a4064", Query::from(query))]);
    }
}
