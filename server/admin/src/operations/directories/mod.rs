//! The synchronization with LDAP directories.

mod adopt;
mod list;
mod sync;

use super::{Call, Entry, Error};

pub use adopt::AdoptAccount;
pub use list::{Directories, Directory, DirectoryRound, ListDirectories};
pub use sync::{RequestedSync, SyncDirectory};

pub(super) const TABLE: &[Entry] =
    &[Entry::of::<ListDirectories>(), Entry::of::<SyncDirectory>(), Entry::of::<AdoptAccount>()];

fn need_current_nodes(call: &Call<'_>) -> Result<(), Error> {
    if call.node.storage.has_directories() {
        return Ok(());
    }
    Err(Error::unavailable("this is available once all nodes of the cluster run this release"))
}
