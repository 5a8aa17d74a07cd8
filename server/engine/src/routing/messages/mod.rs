//! The way of a stored message.
//!
//! | file | content |
//! |---|---|
//! | `submission.rs` | sends the message of an application, which has no session |
//! | `turns.rs` | decides whose message is stored next |
//! | `stored_messages.rs`, `in_flight.rs` | stores a message, in the order of its sender |
//! | `notifications.rs` | notifies the sessions of an account of it |
//! | `waiting_messages.rs`, `inbox.rs` | messages that no session has received |
//! | `timestamps.rs` | adds the time of arrival to a late message |
//! | `deferred_receipts.rs` | lets receipts and markers share commits |
//! | `inbox_acks.rs` | removes the messages that a client has received |
//!
//! - **One command** adds the message to both archives and to the recipient's inbox. It also checks whether the recipient exists,
//!   blocks the sender or has too many pending messages, so no prior read is needed.
//! - **One task** on the sending session's thread handles all results of a commit, so a client receives them in a single write.
//!
//! A message is retried even if the result of its commit is unknown, because the store deduplicates by message ID. With stream
//! management the command also carries the message's position in the stream, so a message that was delivered and removed in the
//! meantime is not stored again.

mod deferred_receipts;
pub mod in_flight;
pub mod inbox;
pub mod inbox_acks;
pub mod notifications;
pub mod stored_messages;
pub mod submission;
pub mod timestamps;
pub(crate) mod turns;
pub mod waiting_messages;
