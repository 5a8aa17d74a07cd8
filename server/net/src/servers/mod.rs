//! The sockets for other servers.

pub mod dial;
pub mod incoming;
pub mod outgoing;
pub mod refused_certificates;
pub mod resolve;
pub mod targets;
pub mod traffic;
pub mod trust;
mod writer;
