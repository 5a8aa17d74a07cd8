//! The format switch, which keeps earlier releases out of a store that they would misread.
//!
//! A store keeps its earlier format number while a member of its cluster runs an earlier release, so that nodes can roll back. The
//! number is raised when all members speak [`SINCE`], and at the latest before the first change of that version is written.

use althing_cluster::link::hello::VERSION_MAX;

/// The format of an embedded store, and of backups, after the switch. 3 is taken: it marks sled stores with split rows.
pub const CURRENT: u32 = 4;

/// The format of the rows before the switch.
pub const EARLIER: u32 = 2;

/// The protocol version of the first release that reads [`CURRENT`].
pub const SINCE: u16 = 6;

const _: () = assert!(
    SINCE == VERSION_MAX,
    "a new protocol version can add rows: raise CURRENT, SINCE, and FORMAT in postgres/schema.rs"
);

pub(crate) fn log_switch() {
    tracing::info!("the storage format is upgraded; earlier releases cannot open this store any more");
}
