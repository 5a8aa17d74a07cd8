//! The way of a stored message.
//!
//! | file | content |
//! |---|---|
//! | `submission.rs` | sends the message of an application, which has no session |
//! | `turns.rs` | decides whose message is stored next |
//! | `stored_messages.rs`, `in_flight.rs` | stores a message, in the order of its sender |
//! | `notifications.rs` | notifies the sessions of an account of it |
//! | `waiting_messages.rs`, `inbox.rs` | messages that no session has received |
//! | `deferred_receipts.rs` | lets receipts and markers share commits |
//! | `inbox_acks.rs` | removes the messages that a client has received |

mod deferred_receipts;
pub mod in_flight;
pub mod inbox;
pub mod inbox_acks;
pub mod notifications;
pub mod stored_messages;
pub mod submission;
pub(crate) mod turns;
pub mod waiting_messages;
