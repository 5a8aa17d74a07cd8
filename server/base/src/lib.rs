//! The base of an Althing node: configuration, metrics, helpers for threads and time, TLS settings, and the rules of
//! delivery. Nothing here knows a session.

pub mod config;
pub mod metrics;
pub mod rules;
pub mod runtime;
pub mod tls;
