//! PURE: the push policy, which decides whether, when and how a device is notified. `docs/operators/push.md` describes it for operators.
//!
//! | file | question | runs in |
//! |---|---|---|
//! | `watch.rs` | Has a connected device received what alerts its user? | the device's session |
//! | `queue.rs` | Which notification does a device get next, and when? | the node that learns of the message |
//! | `failures.rs` | When is a failed notification retried, and when does its registration end? | the same |
//!
//! `tests.rs` has the rules as a table, and the session model runs them with the real outbox.

mod failures;
mod queue;
mod watch;

pub use failures::{Failure, MAX_RETRY_DELAY};
pub use queue::{Candidate, Channel, DeviceQueue, Facts, HOLD, Next, Notice, Reading, Urgency, Verdict};
pub use watch::{Line, Receipt, SILENCE, Unannounced, Watch, is_in_use, receipt};

#[cfg(test)]
mod tests;
