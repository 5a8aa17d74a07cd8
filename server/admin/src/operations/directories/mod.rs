//! The synchronization with LDAP directories, and the reassignment of accounts.

mod adopt;
mod link;
mod list;
mod reset_binding;
mod sync;

use super::{Call, Entry, Error};
use althing_cluster::feature::Feature;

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

fn need_current_nodes(call: &Call<'_>) -> Result<(), Error> {
    if call.node.storage.engine.supports(Feature::Directories) {
        return Ok(());
    }
    Err(Error::unavailable("this is available once all nodes of the cluster run this release"))
}
