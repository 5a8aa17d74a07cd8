//! The synchronization with LDAP directories, and the reassignment of accounts.

mod adopt;
mod link;
mod list;
mod reset_binding;
mod sync;

use super::Entry;

pub use adopt::AdoptAccount;
pub use link::LinkByExternalId;
pub use list::{Directories, Directory, DirectoryRound, ListDirectories};
pub use reset_binding::{BindingReset, ResetBinding};
pub use sync::{RequestedSync, SyncDirectory};

pub(super) const TABLE: &[Entry] = &[
    Entry::of::<ListDirectories>(),
    Entry::of::<SyncDirectory>(),
    Entry::of::<AdoptAccount>(),
    Entry::of::<ResetBinding>(),
    Entry::of::<LinkByExternalId>(),
];
