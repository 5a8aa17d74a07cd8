//! The logins of the web console: sessions, and links that begin one. Nodes read a session for each request.

use althing_proto::sasl::PasswordStamp;

use crate::concern::prelude::*;
use crate::concern::within;
use crate::keyspace::{Keyspace, RowContent};

/// `>` hash of the secret: the [`ConsoleLogin`]. A restore must not bring back a session that has ended.
const LOGINS: Keyspace = Keyspace::of_nobody(b'>', RowContent::CheckedAccess).left_out();
pub(crate) const ROWS: &[Keyspace] = &[LOGINS];

/// Maximum number of sessions and links. A further one replaces the one that expires first.
pub const MAX_CONSOLE_LOGINS: usize = 1_000;
/// Maximum size of a name, in bytes. Each address fits.
const MAX_NAME_BYTES: usize = 2_048;

fn row_key(hash: &[u8; 32]) -> Vec<u8> {
    [&[LOGINS.kind()], hash.as_slice()].concat()
}

/// A session of the console, or a link that begins one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsoleLogin {
    /// The name in the audit log.
    pub name: String,
    /// The administrator who has logged in with a password. `None` for a link and its session.
    pub user: Option<BareJid>,
    /// The stamp of that password, if the server has its keys.
    pub stamp: Option<PasswordStamp>,
    /// The id of the API key that has made the link.
    pub key: Option<u64>,
    /// Whether it is a link.
    pub is_link: bool,
    /// Whether it permits no changes.
    pub is_read_only: bool,
    /// When it expires.
    pub expires: Timestamp,
}

/// Stores a login, and removes those that have expired. Returns `false` if `link` is used up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutConsoleLogin {
    /// The SHA-256 of its secret.
    pub hash: [u8; 32],
    /// The login.
    pub login: ConsoleLogin,
    /// The hash of the link that it uses up.
    pub link: Option<[u8; 32]>,
    /// The present time.
    pub now: Timestamp,
}

impl Apply for PutConsoleLogin {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn check(&self) -> Result<(), StorageError> {
        within("name", self.login.name.len(), MAX_NAME_BYTES)
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let own = row_key(&self.hash);
        let link = self.link.as_ref().map(row_key);
        let mut others = Vec::new();
        for (key, value) in rows.rows(&[LOGINS.kind()])? {
            // The change may be a repetition.
            if key == own {
                return Ok(true);
            }
            others.push((decode::<ConsoleLogin>(&key, &value)?.expires, key));
        }

        if let Some(link) = link {
            let Some(index) = others.iter().position(|(_, key)| *key == link) else { return Ok(false) };
            others.swap_remove(index);
            rows.remove(link);
        }

        others.sort();
        let excess = (others.len() + 1).saturating_sub(MAX_CONSOLE_LOGINS);
        for (index, (expires, key)) in others.into_iter().enumerate() {
            if index < excess || expires <= self.now {
                rows.remove(key);
            }
        }

        rows.put(own, &self.login)?;
        Ok(true)
    }
}

/// Removes one login, or all. Returns whether there was any.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveConsoleLogins {
    /// The hash of the login; `None` for all.
    pub hash: Option<[u8; 32]>,
}

impl Apply for RemoveConsoleLogins {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Nothing;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let found = rows.rows(&self.hash.as_ref().map_or_else(|| vec![LOGINS.kind()], row_key))?;
        let has_found = !found.is_empty();
        for (key, _) in found {
            rows.remove(key);
        }
        Ok(has_found)
    }
}

/// The login with this hash. It may have expired.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetConsoleLogin {
    /// The SHA-256 of its secret.
    pub hash: [u8; 32],
}

impl Lookup for GetConsoleLogin {
    type Answer = Option<ConsoleLogin>;

    fn read(&self, rows: &Rows) -> Result<Option<ConsoleLogin>, Fault> {
        rows.read(&row_key(&self.hash))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::on_every_backend;
    use crate::tagged::assert_golden;
    use crate::{Command, Storage};

    on_every_backend!(a_link_is_used_once_and_expired_logins_go);

    fn put(hash: u8, link: Option<u8>, now: u64) -> PutConsoleLogin {
        let login = ConsoleLogin {
            name: "a".to_owned(),
            user: None,
            stamp: None,
            key: None,
            is_link: link.is_none(),
            is_read_only: false,
            expires: Timestamp::from_millis(now + 10),
        };
        let link = link.map(|link| [link; 32]);
        let now = Timestamp::from_millis(now);
        PutConsoleLogin { hash: [hash; 32], login, link, now }
    }

    async fn a_link_is_used_once_and_expired_logins_go(storage: Storage) {
        for (change, is_stored) in [
            (put(1, None, 0), true),
            (put(2, Some(1), 1), true),
            (put(2, Some(1), 1), true),
            (put(3, Some(1), 2), false),
            (put(4, None, 11), true),
        ] {
            assert_eq!(storage.run(change).await, Ok(is_stored));
        }
        for hash in 1..=4 {
            let found = storage.ask(GetConsoleLogin { hash: [hash; 32] }).await.unwrap();
            assert_eq!(found.is_some(), hash == 4);
        }
        for (hash, has_found) in [(Some([2; 32]), false), (None, true), (None, false)] {
            assert_eq!(storage.run(RemoveConsoleLogins { hash }).await, Ok(has_found));
        }
    }

    #[test]
    fn golden_bytes() {
        let stored = format!("01fe{}016100000001000b0001", "01".repeat(32));
        let commands: [(&str, Command); 2] =
            [(&stored, put(1, None, 1).into()), ("01ff00", RemoveConsoleLogins { hash: None }.into())];
        assert_golden!(Command, commands);
    }
}
