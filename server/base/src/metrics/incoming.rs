//! Metrics of streams from other servers.

use prometheus::Result;

use super::MetricFactory;
use super::labels::{Counters, IncomingEvent};

/// Counts what happens on streams from other servers.
#[derive(Debug, Clone)]
pub struct IncomingMetrics(Counters<IncomingEvent>);

impl IncomingMetrics {
    pub(super) fn new(make: &MetricFactory<'_>) -> Result<Self> {
        Ok(IncomingMetrics(make.by_label("althing_s2s_incoming_total")?))
    }

    /// Counts an event.
    pub fn count(&self, event: IncomingEvent) {
        self.0.inc(event);
    }
}
