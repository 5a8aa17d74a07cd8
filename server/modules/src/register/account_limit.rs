//! Enforces the setting `max_accounts` of a domain.
//!
//! The store keeps no count, so the accounts are counted before one is created. A node does this for one new account of the domain at
//! a time. Concurrent requests can therefore exceed the limit by at most one account for each additional node.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use althing_engine::auth::deleted_names;
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_storage::{ListAccounts, StorageError};

/// The number of accounts that one query counts.
const ACCOUNTS_PER_QUERY: usize = 5_000;

/// A lock for each domain that has had a limit.
#[derive(Default)]
pub(super) struct CreationLocks(Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>);

/// Permission to create one account. Hold it until the account is stored.
pub struct AccountPermit {
    _lock: Option<OwnedMutexGuard<()>>,
}

/// Why no account may be created.
#[derive(Debug, thiserror::Error)]
pub enum AccountLimitError {
    /// The domain has this many accounts, which is its limit.
    #[error("the domain has reached its limit of {0} accounts")]
    Reached(u64),
    /// The accounts could not be counted.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// The error for a client that tries to register. It does not reveal the limit.
pub(crate) fn domain_is_full() -> StanzaError {
    let text = "this domain cannot have more accounts: contact its administrator";
    StanzaError::new(StanzaCondition::NotAllowed, text)
}

/// Checks that the domain of `user` may have another account. Anonymous users do not count. If the name is that of a
/// deleted account, this also ends the subscriptions that the new one would inherit.
///
/// # Errors
/// It has reached its limit, or the store does not respond.
pub async fn permit_account(
    node: &Arc<NodeContext>,
    user: &BareJid,
) -> Result<AccountPermit, AccountLimitError> {
    deleted_names::prepare_reuse(node, user).await?;

    let domain = user.domain().as_str();
    let limit = node.config().settings_of(domain).max_accounts;
    if limit == 0 {
        return Ok(AccountPermit { _lock: None });
    }
    let lock = Arc::clone(node.state::<CreationLocks>().0.lock().entry(domain.to_owned()).or_default());
    let lock = lock.lock_owned().await;
    let mut count = 0_u64;
    let mut after = None;
    loop {
        let mut page = node.storage.ask(ListAccounts::of(domain, after.as_ref(), ACCOUNTS_PER_QUERY)).await?;
        count += page.rows.iter().filter(|account| allows(node, account, Ability::Persist)).count() as u64;
        if count >= limit {
            return Err(AccountLimitError::Reached(limit));
        }
        if !page.more {
            return Ok(AccountPermit { _lock: Some(lock) });
        }
        after = page.rows.pop();
    }
}
