//! The lowest layer of the server: the shared context of a node, the pipeline for modules, effects, and the state of a session.
//! It performs no effects itself.

pub mod acknowledgements;
pub mod background;
pub mod command;
pub mod context;
pub mod copies;
pub mod delivery_rules;
pub mod effect;
pub mod event_order;
pub mod faults;
pub mod handover;
pub mod known_presences;
pub mod message_entry;
pub mod module;
pub mod own_requests;
pub mod own_xml;
pub mod pipeline;
pub mod pressure;
pub mod privacy_rules;
pub mod published_presence;
pub mod room_events;
pub mod roster_pushes;
pub mod session;
pub mod session_handle;
pub mod shared_stanza;
pub mod statistics;
pub mod stream_records;
