//! Metrics of the event log.

use prometheus::{IntCounter, IntGauge};

use super::factory::metrics;

metrics! {
    /// Metrics of the event log.
    pub struct EventMetrics {
        /// Events that this node has numbered.
        pub numbered: IntCounter = "althing_events_total",
        /// The size of the log, on the node that maintains it.
        pub bytes: IntGauge = "althing_event_log_bytes",
        /// Changes that are missing in the audit log.
        pub unaudited: IntCounter = "althing_audit_failures_total",
    }
}
