//! The sockets for other servers.

pub mod dial;
pub mod outgoing;
pub mod trust;
