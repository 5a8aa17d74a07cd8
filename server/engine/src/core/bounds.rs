//! Limits that a reload of the configuration also changes for open sessions.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use althing_base::config::Limits;

/// A limit that many parts read and a reload of the configuration changes.
#[derive(Debug, Clone)]
pub struct Bound(Arc<AtomicUsize>);

impl Bound {
    /// The current value.
    pub fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    fn set(&self, number: usize) {
        self.0.store(number, Ordering::Relaxed);
    }
}

impl From<usize> for Bound {
    fn from(number: usize) -> Self {
        Bound(Arc::new(AtomicUsize::new(number)))
    }
}

/// The limits for the queues of a session.
#[derive(Debug)]
pub struct Bounds {
    /// `limits.outbox_bytes`.
    pub outbox_bytes: Bound,
    /// `limits.mailbox_bytes`.
    pub mailbox_bytes: Bound,
    /// `limits.unacked_stanzas`.
    pub unacked_stanzas: Bound,
    /// `limits.unacked_bytes`.
    pub unacked_bytes: Bound,
}

impl Bounds {
    /// The limits of a configuration.
    pub fn new(limits: &Limits) -> Self {
        Bounds {
            outbox_bytes: limits.outbox_bytes.into(),
            mailbox_bytes: limits.mailbox_bytes.into(),
            unacked_stanzas: limits.unacked_stanzas.into(),
            unacked_bytes: limits.unacked_bytes.into(),
        }
    }

    /// Changes the limits for all sessions.
    pub fn set(&self, limits: &Limits) {
        self.outbox_bytes.set(limits.outbox_bytes);
        self.mailbox_bytes.set(limits.mailbox_bytes);
        self.unacked_stanzas.set(limits.unacked_stanzas);
        self.unacked_bytes.set(limits.unacked_bytes);
    }
}
