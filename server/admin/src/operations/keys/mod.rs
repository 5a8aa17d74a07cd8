//! The keys of the HTTP API.

mod create;
mod list;
mod revoke;
pub(crate) mod secret;

use crate::operations::prelude::*;

pub use create::{CreateKey, NewKey};
pub use list::{Key, ListKeys};
pub use revoke::RevokeKey;

pub(super) const TABLE: &[Entry] =
    &[Entry::of::<CreateKey>(), Entry::of::<ListKeys>(), Entry::of::<RevokeKey>()];
