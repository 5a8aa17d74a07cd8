//! The paths under which this crate offers the contents of `althing_admin` and `althing_services`.

pub use althing_admin::reload::{Reloader, Source};
pub use althing_admin::{api, operations, telemetry};
pub use althing_services::{acme, backup, database, history, identity, missing_keys};

/// The admin socket, the admin port and the probes.
pub mod admin {
    pub use althing_admin::control::*;

    pub use crate::offline;
    pub use crate::probes::{self as http, serve};
}

/// The event log.
pub mod events {
    pub use althing_admin::operations::events::parse_kinds;
    pub use althing_services::events::*;
}
