//! Metrics of operations.

use std::time::Duration;

use prometheus::{HistogramVec, IntCounterVec, Result};

use super::MetricFactory;

/// Metrics of operations. An operation has series from its first call on.
#[derive(Debug, Clone)]
pub struct OperationMetrics {
    calls: IntCounterVec,
    duration: HistogramVec,
}

impl OperationMetrics {
    pub(super) fn new(make: &MetricFactory<'_>) -> Result<Self> {
        let metrics = OperationMetrics {
            calls: make.counters("althing_operations_total")?,
            duration: make.histogram_vec("althing_operation_duration_seconds")?,
        };
        // Alerts need series that exist before the first event.
        metrics.calls.with_label_values(&[Self::NO_OPERATION, "unauthorized"]);
        metrics.duration.with_label_values(&["send_message"]);
        Ok(metrics)
    }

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
