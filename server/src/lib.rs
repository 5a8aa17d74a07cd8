//! The Althing node, in layers: each module uses only those before it (`docs/architecture.md`).

pub mod auth;
pub mod cli;
pub mod config;
pub mod core;
pub mod metrics;
pub mod modules;
pub mod net;
pub mod node;
pub mod routing;
pub mod rules;
pub mod runtime;
pub mod session;

pub use ::althing_storage as storage;
