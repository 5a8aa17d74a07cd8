//! The contract between modules and the node: the shared context of a node, the pipeline for modules, and effects. It performs no
//! effects itself.

pub mod activity;
mod async_method;
pub mod background;
pub(crate) mod bounds;
pub mod cached_tables;
pub mod capabilities;
pub mod command;
pub mod context;
pub mod directory_admins;
pub mod effect;
pub mod faults;
pub mod housekeeping;
pub mod jobs;
pub mod message_entry;
pub mod module;
pub mod offer;
pub mod own_requests;
pub mod pipeline;
pub mod priority;
pub mod rights;
pub mod screening;
pub(crate) mod shared_commits;
pub mod shares;
pub mod statistics;
pub mod store_retry;
pub mod timers;
pub mod why;
