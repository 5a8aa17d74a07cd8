//! The requests of the command line, over a Unix socket or mutual TLS.

pub mod backend;
pub mod bans;
pub mod client;
pub mod domain_check;
pub mod groups;
pub mod invitations;
pub mod line;
pub mod members;
pub mod moving;
mod offline;
mod operator;
pub mod port;
pub mod probe;
pub mod protocol;
pub mod remote;
pub mod restore;
mod rooms;
pub mod servers;
pub mod sessions;
pub mod setup;
pub mod socket;
mod statistics;
pub mod status;
pub mod users;

pub use althing_services::acme::report as certificates;
pub use althing_services::health::{self, Check, Health};
pub use backend::{AdminBackend, NodeAdmin, account_address};
pub use client::AdminClient;
pub use socket::AdminSocket;
