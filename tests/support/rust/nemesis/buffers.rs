//! The sizes of the nodes' buffers for each client. Small ones overflow often, and are cheap to fill.

use super::rng::Rng;

/// Separates these random numbers from those of the clients and the plan.
const RNG_USAGE: u64 = 3_000;

/// The sizes of a run.
#[derive(Debug, Clone, Copy)]
pub struct Buffers {
    /// `limits.unacked_stanzas`.
    pub window_stanzas: usize,
    /// `limits.outbox_bytes`.
    pub outbox_bytes: usize,
}

impl Buffers {
    /// The server's defaults.
    pub const DEFAULT: Buffers = Buffers { window_stanzas: 250, outbox_bytes: 1 << 20 };

    /// Derives smaller sizes from a seed.
    pub fn small(seed: u64) -> Buffers {
        let mut rng = Rng::new(seed, RNG_USAGE);
        Buffers { window_stanzas: 16 << rng.below(3), outbox_bytes: 65_536 << rng.below(3) }
    }

    /// The configuration of the nodes. The largest stanza and the longest block list must fit into the outbox.
    pub fn overlay(self) -> String {
        format!(
            "[limits]\nunacked_stanzas = {}\noutbox_bytes = {}\n\
             stanza_bytes = 65536\nblock_entries = 1000\nblock_bytes = 16384\n",
            self.window_stanzas, self.outbox_bytes
        )
    }
}
