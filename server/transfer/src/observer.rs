//! The callbacks by which a transfer informs its operator.

/// Shows the progress of one step until it is dropped. It calls its argument only if it needs the text.
pub type Progress = Box<dyn FnMut(&dyn Fn() -> String)>;

/// Receives the messages of a transfer. The default discards them.
#[derive(Debug, Clone, Copy)]
pub struct Observer {
    /// Takes a line that the operator should read.
    pub on_note: fn(String),
    /// Begins a long step.
    pub on_step: fn() -> Progress,
}

impl Default for Observer {
    fn default() -> Self {
        Observer { on_note: drop, on_step: || Box::new(|_| {}) }
    }
}

/// A part of some bytes as text.
pub fn share(done: u64, all: u64) -> String {
    let percent = done.saturating_mul(100).checked_div(all).unwrap_or(100);
    format!("{} of {} MiB ({percent} %)", done >> 20, all.div_ceil(1 << 20))
}
