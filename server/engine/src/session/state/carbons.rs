//! PURE: the state of a session for carbon copies (XEP-0280): whether its client wants them, and which of its own messages were
//! copied.

use std::collections::VecDeque;

use super::SessionState;

/// Number of copied messages that a session remembers. An error that answers one of them is copied too (§6.1).
const REMEMBERED: usize = 32;

/// The state for carbon copies.
#[derive(Debug, Default)]
pub(crate) struct Carbons {
    enabled: bool,
    /// Hashes of receiver and message id.
    copied: VecDeque<u64>,
}

impl SessionState {
    /// Whether the client wants carbon copies.
    pub fn wants_carbons(&self) -> bool {
        self.carbons.enabled
    }

    /// The client enables or disables carbon copies.
    pub(crate) fn set_carbons(&mut self, enabled: bool) {
        self.carbons.enabled = enabled;
    }

    /// Records that the message with this hash was copied.
    pub(crate) fn note_copied(&mut self, hash: u64) {
        let copied = &mut self.carbons.copied;
        if copied.len() >= REMEMBERED {
            copied.pop_front();
        }
        copied.push_back(hash);
    }

    /// Whether the message with this hash was copied, as far as the session remembers.
    pub fn was_copied(&self, hash: u64) -> bool {
        self.carbons.copied.contains(&hash)
    }
}
