//! Metrics of the event log.

use prometheus::{IntCounter, IntGauge, Result};

use super::MetricFactory;

/// Metrics of the event log.
#[derive(Debug, Clone)]
pub struct EventMetrics {
    /// Events that this node has numbered.
    pub numbered: IntCounter,
    /// The size of the log, on the node that maintains it.
    pub bytes: IntGauge,
    /// Changes that are missing in the audit log.
    pub unaudited: IntCounter,
}

impl EventMetrics {
    pub(super) fn new(make: &MetricFactory<'_>) -> Result<Self> {
        Ok(EventMetrics {
            numbered: make.counter("althing_events_total")?,
            bytes: make.gauge("althing_event_log_bytes")?,
            unaudited: make.counter("althing_audit_failures_total")?,
        })
    }
}
