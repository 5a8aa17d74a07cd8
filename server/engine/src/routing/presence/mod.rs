//! The way of presence to and from many accounts.

pub mod broadcast;
pub mod probes;
