//! The requests of the command line, over a Unix socket or mutual TLS.

mod adapters;
pub mod backend;
pub mod check;
pub mod client;
pub mod copies;
pub mod domain_check;
mod gate;
pub mod line;
pub mod members;
pub mod moving;
mod operator;
pub mod port;
pub mod probe;
pub mod protocol;
pub mod recovery;
pub mod remote;
pub mod restore;
mod short_path;
pub mod socket;
pub mod status;
pub mod users;

pub use backend::{AdminBackend, NodeAdmin, account_address};
pub use client::AdminClient;
pub use socket::AdminSocket;
