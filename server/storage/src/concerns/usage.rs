//! The size of the data that the store has of an account, by concern.

use super::messages::{MAILBOXES, MailboxTotals};
use crate::concern::prelude::*;
use crate::concerns::keyspaces_by_concern;
use crate::keyspace::Keyspace;

/// This concern only reads the rows of others.
pub(crate) const ROWS: &[Keyspace] = &[];

/// Measures the data of an account. This takes longer the more data there is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeasureAccount {
    /// The user.
    pub user: BareJid,
}

/// The size of an account's data in one concern.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The name of the concern.
    pub concern: String,
    /// Number of rows.
    pub rows: u64,
    /// Their size in bytes, before the engine compresses them.
    pub bytes: u64,
}

impl Lookup for MeasureAccount {
    /// The concerns that have data of the account; empty if there is no such account.
    type Answer = Vec<Usage>;

    fn read(&self, rows: &Rows) -> Result<Vec<Usage>, Fault> {
        let mut usages = Vec::new();
        for (concern, kinds) in keyspaces_by_concern() {
            let mut usage = Usage { concern: concern.to_owned(), rows: 0, bytes: 0 };
            for kind in kinds.iter().filter(|kind| kind.of_users) {
                for row in rows.tree().scan_prefix(kind.of(&self.user)) {
                    let (key, value) = row?;
                    usage.rows += 1;
                    usage.bytes += (key.len() + value.len()) as u64;
                }
            }
            if kinds.iter().any(|kind| kind.has(&MAILBOXES.of(&self.user))) {
                // The text of a message is shared by its owners and has no user in its key. Its full size counts for
                // each owner.
                let head: Option<MailboxTotals> = rows.read(&MAILBOXES.of(&self.user))?;
                usage.bytes += head.map_or(0, |head| head.archived_bytes.max(head.waiting_bytes));
            }
            usages.extend((usage.rows > 0).then_some(usage));
        }
        Ok(usages)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::messages::{JULIET, keep};
    use crate::conformance::{jid, on_every_backend, with_users};
    use crate::tagged::assert_golden;
    use crate::{Answer, DeleteAccount, Query, Storage};

    on_every_backend!(an_account_has_what_its_concerns_have, a_deleted_account_has_nothing);

    async fn measured(storage: &Storage) -> Vec<Usage> {
        storage.ask(MeasureAccount { user: jid(JULIET) }).await.unwrap()
    }

    async fn an_account_has_what_its_concerns_have(storage: Storage) {
        with_users(&storage).await;
        let before = measured(&storage).await;
        keep(&storage, 1..=10).await;
        let after = measured(&storage).await;
        let of = |usages: &[Usage], concern: &str| {
            let found = usages.iter().find(|usage| usage.concern == concern);
            found.map_or((0, 0), |usage| (usage.rows, usage.bytes))
        };
        assert_eq!(of(&before, "accounts"), of(&after, "accounts"));
        assert!(of(&after, "accounts").0 > 0 && of(&before, "messages") == (0, 0));
        let (rows, bytes) = of(&after, "messages");
        assert!(rows > 20 && bytes > 1_000, "{after:?}");
    }

    async fn a_deleted_account_has_nothing(storage: Storage) {
        with_users(&storage).await;
        keep(&storage, 1..=10).await;
        storage.run(DeleteAccount { user: jid(JULIET) }).await.unwrap();
        assert_eq!(measured(&storage).await, []);
    }

    #[test]
    fn golden_bytes() {
        let user = BareJid::new("j@d").unwrap();
        assert_golden!(Query, [("00a0036a4064", Query::MeasureAccount(MeasureAccount { user }))]);
        let usage = Usage { concern: "m".to_owned(), rows: 5, bytes: 300 };
        assert_golden!(Answer, [("00a001016d05fb2c01", Answer::MeasureAccount(vec![usage]))]);
    }
}
