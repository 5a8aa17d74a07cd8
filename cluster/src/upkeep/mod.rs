//! Background work of a member besides Raft: requests and grants leases, declares silent nodes down, reports low disk
//! space.

pub(crate) mod clock;
pub(crate) mod first_links;
pub(crate) mod granting;
pub(crate) mod holder;
pub(crate) mod low_space;
pub(crate) mod versions;
