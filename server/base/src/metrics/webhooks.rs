//! Metrics of webhooks.

use prometheus::{IntCounter, IntGauge};

use super::factory::metrics;

metrics! {
    /// Metrics of the webhooks that this node holds.
    pub struct WebhookMetrics {
        /// The age of the oldest event that waits, in seconds.
        pub lag: IntGauge = "althing_webhook_lag_seconds",
        /// Events that endpoints have accepted.
        pub events: IntCounter = "althing_webhook_events_total",
        /// Requests that have failed.
        pub failures: IntCounter = "althing_webhook_failures_total",
        /// Times that events were gone before their delivery.
        pub gaps: IntCounter = "althing_webhook_gaps_total",
    }
}
