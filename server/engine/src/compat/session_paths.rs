//! Former modules of `session`.

/// Moved to `session::transfer`.
#[deprecated(since = "0.6.0", note = "moved to `session::transfer`")]
pub mod handoff {
    pub use crate::session::transfer::handoff::*;
}

/// Moved to `session::transfer`.
#[deprecated(since = "0.6.0", note = "moved to `session::transfer`")]
pub mod resume {
    pub use crate::session::transfer::resume::*;
}

/// Moved to `session::delivery`.
#[deprecated(since = "0.6.0", note = "moved to `session::delivery`")]
pub mod reorder_buffer {
    pub use crate::session::delivery::reorder_buffer::*;
}

/// Moved to `session::stream` and `session::transfer`.
#[deprecated(since = "0.6.0", note = "moved to `session::stream` and `session::transfer`")]
pub mod stream_management {
    pub use crate::session::stream::{acknowledgements, records as stream_records};
    pub use crate::session::transfer::handover;
}
