//! The keys of the HTTP API.

mod create;
mod list;
mod revoke;
pub(crate) mod secret;

use althing_storage::ApiKey;

use crate::operations::prelude::*;

pub use create::{CreateKey, NewKey};
pub use list::{Key, ListKeys};
pub use revoke::RevokeKey;

pub(super) const TABLE: &[Entry] =
    &[Entry::of::<CreateKey>(), Entry::of::<ListKeys>(), Entry::of::<RevokeKey>()];

/// The scopes of a key that a [`Caller`](super::Caller) carries. Its `need_scope` checks the added ones.
pub(crate) fn scopes_of(key: &ApiKey) -> Vec<Scope> {
    key.scopes.iter().filter_map(|name| Scope::named(name)).collect()
}
