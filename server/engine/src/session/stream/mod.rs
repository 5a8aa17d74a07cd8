//! Stream management (XEP-0198): the stanzas of both directions that are not acknowledged yet.
//!
//! - A message waits until its commit can update the count in the stream's record: up to 25 s for the record of a new or resumed
//!   stream, after which the sender gets an error, and up to 1 s for earlier background requests. Other stanzas update the count
//!   within 5 s.
//! - In a resumable stream, the message id is derived from the stream, the stanza's number, its content and a cluster secret. A
//!   stanza resent under the same number is therefore stored once, while different content under that number is a new message.
//! - The stream id contains the resource, so any node can find the session in the route table. The rest is random, and the server
//!   stores only its hash.
//! - If a client's acknowledgements are stuck behind more than 256 KiB of its own waiting stanzas, the server writes one window
//!   every 100 ms without them.
//! - A client *miscounts* if its count is too low and unchanged in two responses at least 1 s apart. Each response to `<r/>` then
//!   moves the window past everything before that request.

pub(super) mod ack_pacer;
pub mod acknowledgements;
pub mod records;
pub(super) mod resend_buffer;
