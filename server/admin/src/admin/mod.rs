//! The administration interfaces: metrics and health checks over HTTP, and requests over a Unix socket or mutual TLS.

pub mod backend;
pub mod bans;
pub mod certificates;
pub mod client;
pub mod domain_check;
pub mod groups;
pub mod health;
pub mod http;
pub mod invitations;
pub mod line;
pub mod members;
pub mod moving;
pub mod offline;
mod operator;
pub(crate) mod port;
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

pub use backend::{AdminBackend, NodeAdmin, account_address};
pub use client::AdminClient;
pub use health::{Check, Health};
pub use http::serve;
pub use socket::AdminSocket;
