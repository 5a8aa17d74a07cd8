//! The contract between modules and the node: the shared context of a node, the pipeline for modules, effects, and the state of a session.
//! It performs no effects itself.

pub mod acknowledgements;
pub mod background;
pub mod command;
pub mod context;
pub mod effect;
pub mod faults;
pub mod handover;
pub mod message_entry;
pub mod module;
pub mod own_requests;
pub mod pipeline;
pub mod pressure;
pub mod roster_pushes;
pub mod session;
pub mod session_handle;
pub mod statistics;
pub mod stream_records;
