//! Section `[why]`: what a node remembers for `althing why`.

use std::time::Duration;

use super::section::section;

section! {
    /// The records that `althing why` shows: what was refused, dropped or ended, and the reason. Each node keeps them in memory.
    Why = "why" {
        /// How long a node remembers a record, in seconds. It names who wrote to whom, but has no message text. 0 turns the records off.
        retention_s: u64 = 86_400, in 0..=86_400 => Kept, Reload;
    }
}

impl Why {
    /// `retention_s` as a duration.
    pub fn retention(&self) -> Duration {
        Duration::from_secs(self.retention_s)
    }
}
