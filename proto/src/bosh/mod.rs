//! Streams over HTTP requests: BOSH (XEP-0124, XEP-0206).
//!
//! A [`Session`] stands between the requests of a client and its [`StreamMachine`](crate::stream::StreamMachine). It turns the
//! requests into the bytes that the machine reads, and the bytes that the server writes into answers. In both directions, these
//! bytes have the form [`Framing::Bosh`](crate::stream::Framing::Bosh).
//!
//! | file      | content                                                        |
//! |-----------|----------------------------------------------------------------|
//! | `request` | reads the `<body/>` of a request                               |
//! | `answer`  | writes the `<body/>` of an answer; terminal conditions         |
//! | `session` | order and repetition of requests, their times, and the end     |

mod answer;
mod request;
mod session;
#[cfg(test)]
mod tests;

pub use answer::{Answer, Condition, Refusal};
pub use request::{Head, max_request_bytes};
pub use session::{MAX_WAIT, Session};
