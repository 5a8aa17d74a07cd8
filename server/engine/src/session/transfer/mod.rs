//! How a session gets a new connection or a new node: its client resumes it (XEP-0198 §5), or its node gives it away.

pub mod handoff;
pub mod handover;
pub mod resume;
