//! The way to sessions on any node.
//!
//! | file | content |
//! |---|---|
//! | `transit.rs` | keeps stanzas that are not stored in order while sessions start, move or end |
//! | `overflow.rs` | holds tasks while a link is full |
//! | `account_events.rs` | notifies the sessions of all nodes |

pub mod account_events;
pub mod overflow;
pub mod transit;
