//! A node fails only if its disk was replaced by an old copy, and then it says what to do.

use crate::host::Host;

pub(crate) fn exited(host: &Host, why: &str) {
    require!(host.has_old_disk.get() && why.contains("empty node.data_dir"), "{} fails: {why}", host.name);
}
