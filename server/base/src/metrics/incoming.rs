//! Metrics of streams from other servers.

use super::factory::metrics;
use super::labels::{Counters, IncomingEvent};

metrics! {
    /// Counts what happens on streams from other servers.
    pub struct IncomingMetrics {
        events: Counters<IncomingEvent> = "althing_s2s_incoming_total",
    }
}

impl IncomingMetrics {
    /// Counts an event.
    pub fn count(&self, event: IncomingEvent) {
        self.events.inc(event);
    }
}
