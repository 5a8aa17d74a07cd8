//! Counts the accounts of a domain that are not linked to its provider.

use std::collections::BTreeSet;

use althing_base::config::OidcSource;
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_storage::{ListAccounts, ListBoundAccounts, ListDisabled, ListProvisioned, StorageError};

use crate::conditions::{Condition, Severity, Topic};

/// The condition for the enabled accounts without a binding. It is a warning if a leaver among them would keep access indefinitely.
pub(crate) async fn find_condition(
    node: &NodeContext,
    source: &OidcSource,
) -> Result<Option<Condition>, StorageError> {
    let storage = &node.storage;
    let domain = &source.domain;
    let list = ListAccounts::of(domain, None, usize::MAX);
    let mut unlinked: BTreeSet<BareJid> = storage.list(list.clone()).await?.into_iter().collect();
    let bound = storage.list(ListBoundAccounts { list: list.clone() }).await?;
    let disabled = storage.list(ListDisabled { list: list.clone() }).await?;
    for user in bound.iter().map(|(user, _)| user).chain(&disabled) {
        unlinked.remove(user);
    }
    unlinked.retain(|user| allows(node, user, Ability::SingleSignOn));
    if unlinked.is_empty() {
        return Ok(None);
    }

    let total = unlinked.len();
    let mut unreachable = unlinked;
    for (user, _) in storage.list(ListProvisioned { list }).await? {
        unreachable.remove(&user);
    }
    let have_passwords_ended = source.refuses_passwords(node.now());
    unreachable.retain(|user| !have_passwords_ended && !allows(node, user, Ability::DirectorySync));
    let mut summary = format!("Accounts of {domain} that are not linked to its provider: {total}.");
    if let Some(example) = unreachable.first() {
        let count = unreachable.len();
        summary += &format!(" The provider cannot end the access of {count} of them, such as {example}.");
    }
    let is_unbounded = !unreachable.is_empty() && source.passwords_until.is_none();
    let severity = if is_unbounded { Severity::Warning } else { Severity::Notice };
    let fix = "`althing user list --unlinked` lists them. Link them as in docs/operators/single-sign-on.md, and disable \
               those that belong to nobody. List service accounts in sources.local_accounts.";
    Ok(Some(Condition::new(Topic::People, severity, summary, fix).about(format!("{domain}/unlinked"))))
}
