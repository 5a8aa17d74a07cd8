//! Metrics of operations.

use std::time::Duration;

use prometheus::{HistogramVec, IntCounterVec};

use super::factory::metrics;

metrics! {
    /// Metrics of operations. An operation has series from its first call on.
    pub struct OperationMetrics {
        calls: IntCounterVec = "althing_operations_total" with [[Self::NO_OPERATION, "unauthorized"]],
        duration: HistogramVec = "althing_operation_duration_seconds" with [["send_message"]],
    }
}

impl OperationMetrics {
    /// The label of a request that was refused before its operation was known.
    pub const NO_OPERATION: &str = "none";

    /// Counts a call that has run.
    pub fn record(&self, operation: &'static str, outcome: &'static str, duration: Duration) {
        self.calls.with_label_values(&[operation, outcome]).inc();
        self.duration.with_label_values(&[operation]).observe(duration.as_secs_f64());
    }

    /// Counts a request that was refused before its operation ran.
    pub fn refuse(&self, operation: &'static str, outcome: &'static str) {
        self.calls.with_label_values(&[operation, outcome]).inc();
    }
}
