//! Restoring over the accounts that the setup of a new server has created, as long as they are unused.

use std::collections::HashSet;

use super::activity::LAST_LOGINS;
use super::directories::LINKS;
use super::inbox::InboxRow;
use super::logouts::LOGOUTS;
use super::messages::{ARCHIVES_WITH, INBOXES};
use super::uploads::UPLOADS;
use super::{imports, rooms};
use crate::concern::prelude::*;
use crate::embedded::keys;
use crate::keyspace::{self, ACCOUNTS, Keyspace};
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

/// Searches one page of accounts or messages for data that a restore must not replace.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindAccountUse {
    /// The administrators, who need no directory entry.
    pub admins: Vec<BareJid>,
    /// Senders whose messages do not count: domains send notifications, and a directory's rooms send invitations.
    pub automatic_senders: Vec<BareJid>,
    /// The position from [`AccountUse::UnusedUntil`]. Empty for the first page.
    pub after: Vec<u8>,
}

/// The result of [`FindAccountUse`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountUse {
    /// All accounts are unused.
    Unused,
    /// The search continues after this key.
    UnusedUntil(Vec<u8>),
    /// The server is in use, for this reason.
    Used(String),
}

/// The other party of a row in [`INBOXES`] or [`ARCHIVES_WITH`].
fn peer_of(key: &[u8], value: &[u8]) -> Result<BareJid, Fault> {
    if INBOXES.has(key) {
        let row: InboxRow = decode(key, value)?;
        return Ok(row.from.to_bare());
    }
    // The owner ends with the second NUL, which takes the place of the kind. A number follows the contact.
    let owner_end = (0..key.len()).filter(|&at| key[at] == 0).nth(1);
    let contact = owner_end.and_then(|start| key.get(start..key.len().saturating_sub(size_of::<u64>())));
    contact.and_then(keyspace::user).ok_or_else(|| Fault::Row("an archive index names no contact".to_owned()))
}

impl Lookup for FindAccountUse {
    type Answer = AccountUse;

    fn read(&self, rows: &Rows) -> Result<AccountUse, Fault> {
        for (kind, reason) in EVIDENCE {
            if !rows.scan(&[kind], None, 1, |_, _| Ok(()))?.is_empty() {
                return Ok(AccountUse::Used(reason.to_owned()));
            }
        }

        let (kind, position) =
            self.after.split_first().map_or((ACCOUNTS.kind(), None), |(kind, rest)| (*kind, Some(rest)));
        let page = |kind: u8| {
            let after = position.map(|rest| [[kind].as_slice(), rest].concat());
            rows.scan(&[kind], after.as_deref(), PAGE_ROWS, |key, value| Ok((key, value)))
        };
        let found = page(kind)?;

        if kind == ACCOUNTS.kind() {
            // Only accounts have links, so a page of links reaches at least as far as a page of accounts.
            let linked: HashSet<BareJid> =
                page(LINKS.kind())?.iter().map(|(key, _)| LINKS.user(key)).collect::<Result<_, _>>()?;
            for (key, _) in &found {
                let user = ACCOUNTS.user(key)?;
                if !linked.contains(&user) && !self.admins.contains(&user) {
                    return Ok(AccountUse::Used(format!(
                        "{user} is neither an administrator nor from a directory"
                    )));
                }
            }
        } else {
            for (key, value) in &found {
                let peer = peer_of(key, value)?;
                if !self.automatic_senders.contains(&peer) {
                    return Ok(AccountUse::Used(format!("an account has messages from or to {peer}")));
                }
            }
        }

        // The kinds are searched in key order.
        let next_kind = [ARCHIVES_WITH.kind(), INBOXES.kind()].into_iter().find(|next| *next > kind);
        let next = found.get(PAGE_ROWS - 1).map(|(key, _)| key.to_vec()).or(next_kind.map(|next| vec![next]));
        Ok(next.map_or(AccountUse::Unused, AccountUse::UnusedUntil))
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

/// Whether a restore into this store has ever finished.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WasRestored;

impl Lookup for WasRestored {
    type Answer = bool;

    fn read(&self, rows: &Rows) -> Result<bool, Fault> {
        Ok(rows.get(keys::RESTORED)?.is_some())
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
        let user = jid("admin@d");
        let created = Timestamp::from_millis(1);
        let create = CreateAccount {
            user: user.clone(),
            account: Account { credentials: Default::default(), created },
        };
        let find = |admins| FindAccountUse { admins, ..FindAccountUse::default() };
        storage.run(create.clone()).await.unwrap();
        assert!(matches!(storage.ask(find(Vec::new())).await, Ok(AccountUse::Used(_))));
        let mut search = find(vec![user.clone()]);
        while let Ok(AccountUse::UnusedUntil(key)) = storage.ask(search.clone()).await {
            search.after = key;
        }
        assert_eq!(storage.ask(search).await, Ok(AccountUse::Unused));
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
