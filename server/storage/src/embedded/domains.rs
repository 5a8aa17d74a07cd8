//! Renames rows of internationalized domains that an earlier release stored under the ASCII form (`xn--`).
//!
//! Both forms are the same domain (RFC 7622 §3.2), and keys now have the Unicode form. Every replica does this at its
//! start, without the Raft log. The result depends only on the rows, so all replicas get the same ones.

use althing_proto::jid::DomainPart;

use super::batch::Batch;
use super::fault::Fault;
use super::rows::Rows;
use crate::concerns::keyspaces;
use crate::keyspace::Keyspace;

/// Maximum number of rows that are renamed in one batch.
const AT_ONCE: usize = 1_000;

/// Gives all rows of such domains the keys with the Unicode form.
pub(crate) fn rename(rows: &Rows) -> Result<(), Fault> {
    for kind in keyspaces().filter(|kind| kind.of_users).map(Keyspace::kind) {
        let mut from = vec![kind];
        // Jumps from one domain to the next, without reading the rows in between.
        while let Some(key) = rows.tree().range(from..vec![kind + 1]).keys().next().transpose()? {
            let end = key.iter().position(|byte| *byte == 0).unwrap_or(key.len());
            let domain =
                key.get(1..end).and_then(|domain| std::str::from_utf8(domain).ok()).unwrap_or_default();
            let prepared = DomainPart::new(domain).map(|prepared| prepared.stored().into_owned());
            if let Some(prepared) = prepared.ok().filter(|prepared| prepared != domain) {
                rename_one(rows, kind, domain, &prepared)?;
            }
            from = [&key[..end], &[1]].concat();
        }
    }
    Ok(())
}

fn rename_one(rows: &Rows, kind: u8, old: &str, new: &str) -> Result<(), Fault> {
    let prefix = [&[kind], old.as_bytes(), &[0]].concat();
    loop {
        let mut batch = Batch::new();
        for row in rows.tree().scan_prefix(&prefix).take(AT_ONCE) {
            let (key, value) = row?;
            let renamed = replaced(&key, old.as_bytes(), new.as_bytes());
            // If there is a row with the new key already, it is newer.
            if !rows.tree().contains_key(&renamed)? {
                batch.insert(renamed.into(), Some(value[..].into()));
            }
            batch.insert(key[..].into(), None);
        }
        if batch.is_empty() {
            return Ok(());
        }
        rows.write(batch)?;
    }
}

/// Replaces the domain everywhere in the key, because contacts in the rest of the key may have the same one.
fn replaced(key: &[u8], old: &[u8], new: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(key.len());
    let mut rest = key;
    while let Some((first, others)) = rest.split_first() {
        if let Some(behind) = rest.strip_prefix(old) {
            out.extend_from_slice(new);
            rest = behind;
        } else {
            out.push(*first);
            rest = others;
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::super::super::Storage;
    use super::super::super::conformance::{account, change, jid, named};
    use super::super::tests::{OPTIONS, with_rows};
    use super::*;
    use crate::{CreateAccount, GetAccount, GetRosterItem, LoadRoster};

    /// The rows are as the first release stored them for a domain that was configured in its ASCII form.
    #[tokio::test]
    async fn accounts_under_the_ascii_form_are_found() {
        const UNICODE: &str = "m\u{fc}nchen.example";
        let dir = tempfile::tempdir().unwrap();
        let storage = Storage::open_embedded(dir.path(), OPTIONS).unwrap();
        let juliet = format!("juliet@{UNICODE}");
        let other = format!("romeo@{UNICODE}");
        storage.run(CreateAccount { user: jid(&juliet), account: account(1) }).await.unwrap();
        change(&storage, &juliet, &other, named("Romeo")).await.unwrap();
        let roster = storage.ask(LoadRoster { owner: jid(&juliet) }).await.unwrap();
        storage.close().await.unwrap();

        with_rows(dir.path(), |tree| {
            for row in Vec::from_iter(tree.iter()) {
                let (key, value) = row.unwrap();
                let old = replaced(&key, UNICODE.as_bytes(), b"xn--mnchen-3ya.example");
                tree.remove(&key).unwrap();
                tree.insert(old, value).unwrap();
            }
        });
        let storage = Storage::open_embedded(dir.path(), OPTIONS).unwrap();
        assert_eq!(storage.ask(GetAccount { user: jid(&juliet) }).await, Ok(Some(account(1))));
        assert_eq!(storage.ask(LoadRoster { owner: jid(&juliet) }).await.unwrap(), roster);
        assert_eq!(
            storage
                .ask(GetRosterItem { owner: jid(&juliet), contact: jid(&other) })
                .await
                .unwrap()
                .unwrap()
                .name
                .as_deref(),
            Some("Romeo")
        );
    }
}
