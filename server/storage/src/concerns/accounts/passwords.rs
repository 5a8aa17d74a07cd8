//! New passwords that end the sessions of the old one, and those that do not.
//!
//! A session ends if its password and its generation are both outdated. So a node that misses a change finds it in the store.

use althing_proto::sasl::Credentials;

use super::SetCredentials;
use crate::LifeCycle;
use crate::concern::prelude::*;
use crate::concerns::life_cycle::remove_revoked_rows;

/// Sets a password, and revokes all tokens, sessions and push registrations. Returns `false` if there is no such account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacePassword {
    /// The user.
    pub user: BareJid,
    /// The new credentials.
    pub credentials: Credentials,
}

impl Apply for ReplacePassword {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let ReplacePassword { user, credentials } = self;
        rows.note_change(&user, LifeCycle::PasswordReset);
        SetCredentials { user, credentials }.replace_keys(rows)
    }
}

/// Sets a password and keeps the generation, so that the sessions of the old password continue. Tokens depend on the password, and
/// end with it. Returns `false` if there is no such account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotatePassword {
    /// The user.
    pub user: BareJid,
    /// The new credentials.
    pub credentials: Credentials,
}

impl Apply for RotatePassword {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let RotatePassword { user, credentials } = self;
        let exists = SetCredentials { user: user.clone(), credentials }.replace_keys(rows)?;
        if exists {
            remove_revoked_rows(rows, &user, LifeCycle::PasswordChanged)?;
        }
        Ok(exists)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::{account, jid, on_every_backend};
    use crate::tagged::assert_golden;
    use crate::{Command, CreateAccount, GetAccess, Storage};

    on_every_backend!(only_a_rotation_keeps_the_generation);

    async fn only_a_rotation_keeps_the_generation(storage: Storage) {
        let rotate = || RotatePassword { user: jid("j@d"), credentials: account(2).credentials };
        let replace = || ReplacePassword { user: jid("j@d"), credentials: account(3).credentials };
        let read = async || storage.ask(GetAccess { user: jid("j@d") }).await.unwrap().unwrap();
        assert_eq!(storage.run(rotate()).await, Ok(false));
        assert_eq!(storage.run(replace()).await, Ok(false));

        storage.run(CreateAccount { user: jid("j@d"), account: account(1) }).await.unwrap();
        let first = read().await;

        assert_eq!(storage.run(rotate()).await, Ok(true));
        let rotated = read().await;
        assert_eq!(rotated.identity, first.identity);
        assert!(rotated.check(&first.grant()).is_err());

        assert_eq!(storage.run(replace()).await, Ok(true));
        assert_eq!(read().await.identity.generation, first.identity.generation + 1);
    }

    #[test]
    fn the_encoding_is_stable() {
        let replace = ReplacePassword { user: jid("j@d"), credentials: Credentials::default() };
        let rotate = RotatePassword { user: jid("j@d"), credentials: Credentials::default() };
        let commands: [(&str, Command); 2] = [
            ("06cc036a4064000000000000000000000000", replace.into()),
            ("06cd036a4064000000000000000000000000", rotate.into()),
        ];
        assert_golden!(Command, commands);
    }
}
