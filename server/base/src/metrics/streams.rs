//! Metrics of streams with stream management (XEP-0198).

use prometheus::{IntGauge, Result};

use super::labels::{Counters, Resumed};
use super::{MetricFactory, Waiting};

/// Metrics of streams with stream management (XEP-0198).
#[derive(Debug, Clone)]
pub struct StreamMetrics {
    unacknowledged: IntGauge,
    detached: IntGauge,
    resumed: Counters<Resumed>,
}

impl StreamMetrics {
    pub(super) fn new(make: &MetricFactory<'_>) -> Result<Self> {
        Ok(StreamMetrics {
            unacknowledged: make.gauge("althing_stanzas_unacknowledged")?,
            detached: make.gauge("althing_sessions_detached")?,
            resumed: make.by_label("althing_streams_resumed_total")?,
        })
    }

    /// The gauge for stanzas that clients have not acknowledged.
    #[must_use]
    pub fn unacknowledged(&self) -> Waiting {
        Waiting(self.unacknowledged.clone())
    }

    /// The gauge for sessions that have no connection and wait to be resumed.
    #[must_use]
    pub fn detached(&self) -> Waiting {
        Waiting(self.detached.clone())
    }

    /// Counts the result of an attempt to resume a stream.
    pub fn resumed(&self, how: Resumed) {
        self.resumed.inc(how);
    }
}
