//! The keys of the HTTP API.

pub mod create;
pub mod list;
mod revoke;
pub(crate) mod secret;

use althing_storage::ApiKey;

use crate::operations::prelude::*;

pub use create::NewKey;
pub use revoke::RevokeKey;

pub use crate::compat::keys::{CreateKey, Key, ListKeys, ScopedKey};

pub(super) const TABLE: &[Entry] =
    &[Entry::of::<create::CreateKey>(), Entry::of::<list::ListKeys>(), Entry::of::<RevokeKey>()];

/// The scopes of a key that a [`Caller`](super::Caller) carries. Its `need_scope` checks the added ones.
pub(crate) fn scopes_of(key: &ApiKey) -> Vec<Scope> {
    key.scopes.iter().filter_map(|name| Scope::named(name)).collect()
}
