//! The progress of a drain. An operation begins it, and the node carries it out.

use tokio::sync::watch;

/// How far a node is drained. It only advances.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrainStage {
    /// The node serves.
    Serving,
    /// The node hands its sessions over.
    HandingOver {
        /// Whether the other nodes keep serving, so that the sessions must not reach them all at once.
        is_paced: bool,
    },
    /// The node has no sessions, no rooms and no leadership.
    Drained,
}

/// The stage of a node, which the admin socket reads and advances.
#[derive(Debug, Clone)]
pub struct Drain(pub watch::Sender<DrainStage>);

impl Default for Drain {
    fn default() -> Self {
        Drain(watch::Sender::new(DrainStage::Serving))
    }
}

impl Drain {
    /// The present stage.
    pub fn stage(&self) -> DrainStage {
        *self.0.borrow()
    }

    /// Begins to hand everything over, unless that has begun.
    pub fn begin(&self, is_paced: bool) {
        self.0.send_modify(|stage| {
            if *stage == DrainStage::Serving {
                *stage = DrainStage::HandingOver { is_paced };
            }
        });
    }
}
