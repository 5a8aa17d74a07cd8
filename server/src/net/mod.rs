//! The sockets for clients, components and browsers.

pub mod acme;
pub mod bosh;
pub mod certificate;
pub mod component;
pub mod connection;
pub mod listener;
pub mod login;
mod proxy65;
mod proxy_protocol;
pub mod resume;
mod sasl2;
pub mod servers;
pub mod sni;
pub mod socket;
pub mod tls;
pub(crate) mod trust;
pub mod web;

pub(crate) use resume::hand_over;
