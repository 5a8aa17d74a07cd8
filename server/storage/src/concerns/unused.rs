//! Restoring over the accounts that the setup of a new server has created, as long as they are unused.

use std::collections::HashSet;

use althing_proto::jid::BareJid;
use serde::{Deserialize, Serialize};

use super::activity::LAST_LOGINS;
use super::directories::LINKS;
use super::logouts::LOGOUTS;
use super::messages::{ARCHIVES_WITH, MAILBOXES};
use super::uploads::UPLOADS;
use super::{imports, rooms};
use crate::concern::{Apply, Fault, Lookup, ReadRows, Refusal, Rows, Tx};
use crate::embedded::keys;
use crate::keyspace::{ACCOUNTS, Keyspace};
use crate::outcomes::RestoreRefusal;

pub(crate) const ROWS: &[Keyspace] = &[];

/// Maximum number of rows in one scan.
const PAGE_ROWS: usize = 1_000;

/// A single row of these kinds shows that the server is in use.
const EVIDENCE: [(u8, &str); 5] = [
    (LAST_LOGINS.kind(), "a user has logged in"),
    (LOGOUTS.kind(), "a user has logged in"),
    (UPLOADS.kind(), "a file was uploaded"),
    (imports::MARKS.kind(), "data was imported"),
    (rooms::MESSAGES.kind(), "a room has messages"),
];

/// Searches one page of accounts for data that a restore must not replace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindAccountUse {
    /// The administrators. They need no directory entry, and may have notifications from their domain.
    pub admins: Vec<BareJid>,
    /// The last account of the previous page.
    pub after: Option<BareJid>,
}

/// The result of [`FindAccountUse`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountUse {
    /// All remaining accounts are unused.
    Unused,
    /// The search continues after this account.
    UnusedUntil(BareJid),
    /// The server is in use, for this reason.
    Used(String),
}

impl FindAccountUse {
    fn has_messages(&self, rows: &Rows, user: &BareJid) -> Result<bool, Fault> {
        if !self.admins.contains(user) {
            return Ok(true);
        }
        let prefix = ARCHIVES_WITH.of(user);
        let notices = [prefix.as_slice(), user.domain().stored().as_bytes(), b"\0\0".as_slice()].concat();
        let are_notices = rows.scan(&prefix, None, PAGE_ROWS, |key, _| Ok(key.starts_with(&notices)))?;
        Ok(are_notices.len() == PAGE_ROWS || are_notices.contains(&false))
    }
}

impl Lookup for FindAccountUse {
    type Answer = AccountUse;

    fn read(&self, rows: &Rows) -> Result<AccountUse, Fault> {
        for (kind, reason) in EVIDENCE {
            if !rows.scan(&[kind], None, 1, |_, _| Ok(()))?.is_empty() {
                return Ok(AccountUse::Used(reason.to_owned()));
            }
        }
        let page = |kind: &Keyspace| {
            let after = self.after.as_ref().map(|user| kind.of(user));
            rows.scan(&[kind.kind()], after.as_deref(), PAGE_ROWS, |key, _| kind.user(&key))
        };
        for user in page(&MAILBOXES)? {
            if self.has_messages(rows, &user)? {
                return Ok(AccountUse::Used(format!("{user} has messages")));
            }
        }
        // Only accounts have links, so a page of links reaches at least as far as a page of accounts.
        let (accounts, linked) = (page(&ACCOUNTS)?, page(&LINKS)?);
        let expected: HashSet<&BareJid> = linked.iter().chain(&self.admins).collect();
        if let Some(user) = accounts.iter().find(|user| !expected.contains(user)) {
            return Ok(AccountUse::Used(format!("{user} is neither an administrator nor from a directory")));
        }
        Ok(accounts.get(PAGE_ROWS - 1).cloned().map_or(AccountUse::Unused, AccountUse::UnusedUntil))
    }
}

/// Begins a restore although there are accounts, which [`FindAccountUse`] has found unused. [`BeginRestore`](crate::BeginRestore)
/// then deletes them. It is refused if a user has logged in since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiscardUnusedAccounts {
    /// The number of the restore.
    pub id: u64,
}

impl Apply for DiscardUnusedAccounts {
    type Outcome = ();

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<(), Refusal> {
        // A retry can arrive after its restore has begun or finished.
        if rows.get(keys::RESTORING)?.is_some() || rows.read(keys::RESTORED)? == Some(self.id) {
            return Ok(());
        }
        for (kind, _) in EVIDENCE {
            if !rows.keys(&[kind], 1)?.is_empty() {
                return Err(RestoreRefusal::Occupied.into());
            }
        }
        Ok(rows.put(keys::RESTORING.to_vec(), &self.id)?)
    }
}

#[cfg(test)]
mod tests {
    use althing_proto::time::Timestamp;

    use super::*;
    use crate::conformance::{jid, on_every_backend};
    use crate::tagged::assert_golden;
    use crate::{
        Account, Answer, BeginRestore, Command, CreateAccount, FinishRestore, GetAccount, NoteLogins, Storage,
    };

    on_every_backend!(only_an_unused_administrator_is_replaced);

    async fn only_an_unused_administrator_is_replaced(storage: Storage) {
        let (user, created) = (jid("admin@d"), Timestamp::from_millis(1));
        let create = CreateAccount {
            user: user.clone(),
            account: Account { credentials: Default::default(), created },
        };
        let find = |admins| FindAccountUse { admins, after: None };
        storage.run(create.clone()).await.unwrap();
        assert!(matches!(storage.ask(find(Vec::new())).await, Ok(AccountUse::Used(_))));
        assert_eq!(storage.ask(find(vec![user.clone()])).await, Ok(AccountUse::Unused));
        storage.run(DiscardUnusedAccounts { id: 1 }).await.unwrap();
        while !storage.run(BeginRestore { id: 1 }).await.unwrap() {}
        storage.run(FinishRestore { id: 1 }).await.unwrap();
        storage.run(DiscardUnusedAccounts { id: 1 }).await.unwrap();
        assert!(storage.ask(GetAccount { user: user.clone() }).await.unwrap().is_none());

        storage.run(create).await.unwrap();
        storage.run(NoteLogins { logins: vec![(user.clone(), created)] }).await.unwrap();
        assert!(storage.run(DiscardUnusedAccounts { id: 2 }).await.is_err());
        assert!(matches!(storage.ask(find(vec![user])).await, Ok(AccountUse::Used(_))));
    }

    #[test]
    fn golden_bytes() {
        assert_golden!(Command, [("008507", Command::from(DiscardUnusedAccounts { id: 7 }))]);
        assert_golden!(Answer, [("0085020161", Answer::FindAccountUse(AccountUse::Used("a".to_owned())))]);
    }
}
