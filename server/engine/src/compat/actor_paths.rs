//! Former modules of `session::actor`.

/// Moved to `session::transfer::resume` and `session::handle`.
#[deprecated(since = "0.6.0", note = "moved to `session::transfer::resume` and `session::handle`")]
pub mod attachment {
    pub use crate::session::handle::{AttachRequest, Serve};
    pub use crate::session::transfer::resume::attach;
}

/// Moved to `session::delivery::recent_ids`.
#[deprecated(since = "0.6.0", note = "moved to `session::delivery::recent_ids`")]
pub mod offline_messages {
    pub use crate::session::delivery::recent_ids::RecentIds;
}

/// Has no public items.
#[deprecated(since = "0.6.0", note = "has no public items")]
pub mod handlers {}

/// Has no public items.
#[deprecated(since = "0.6.0", note = "has no public items")]
pub mod order {}
