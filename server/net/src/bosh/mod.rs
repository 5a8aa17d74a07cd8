//! Streams over HTTP requests: BOSH (XEP-0124, XEP-0206). `proto/src/bosh/` has the rules of the protocol.
//!
//! A session stays on the node that has got its first request, its owner. Its `sid` names that node.
//!
//! | file       | content                                                            |
//! |------------|--------------------------------------------------------------------|
//! | `http`     | reads a request and writes its answer; CORS                        |
//! | `dispatch` | brings requests to their sessions and answers back, on any node    |
//! | `session`  | runs a session and its stream                                      |
//! | `pipe`     | what the stream has in place of a socket                           |

pub mod dispatch;
pub(super) mod http;
pub mod pipe;
mod session;
