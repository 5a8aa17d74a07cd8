//! Metrics of webhooks.

use prometheus::{IntCounter, IntGauge, Result};

use super::MetricFactory;

/// Metrics of the webhooks that this node holds.
#[derive(Debug, Clone)]
pub struct WebhookMetrics {
    /// The age of the oldest event that waits, in seconds.
    pub lag: IntGauge,
    /// Events that endpoints have accepted.
    pub events: IntCounter,
    /// Requests that have failed.
    pub failures: IntCounter,
    /// Times that events were gone before their delivery.
    pub gaps: IntCounter,
}

impl WebhookMetrics {
    pub(super) fn new(make: &MetricFactory<'_>) -> Result<Self> {
        Ok(WebhookMetrics {
            lag: make.gauge("althing_webhook_lag_seconds")?,
            events: make.counter("althing_webhook_events_total")?,
            failures: make.counter("althing_webhook_failures_total")?,
            gaps: make.counter("althing_webhook_gaps_total")?,
        })
    }
}
