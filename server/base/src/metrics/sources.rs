//! Metrics of sources of accounts.

use prometheus::{Histogram, IntGauge, Result};

use super::MetricFactory;
use super::labels::{CounterMatrix, Counters, SourceAnswer, SourceKind};

/// Metrics of sources of accounts.
#[derive(Debug, Clone)]
pub struct SourceMetrics {
    requests: CounterMatrix<SourceKind, SourceAnswer>,
    failures: Counters<SourceKind>,
    duration: Histogram,
    /// The number of directories whose last synchronization has failed.
    pub failed_syncs: IntGauge,
}

impl SourceMetrics {
    pub(super) fn new(make: &MetricFactory<'_>) -> Result<Self> {
        Ok(SourceMetrics {
            requests: CounterMatrix::new(&make.counters("althing_source_requests_total")?),
            failures: make.by_label("althing_source_failures_total")?,
            duration: make.histogram("althing_source_duration_seconds")?,
            failed_syncs: make.gauge("althing_directories_failing")?,
        })
    }

    /// Counts a login or a lookup, which took `seconds`.
    pub fn request(&self, kind: SourceKind, answer: SourceAnswer, seconds: f64) {
        self.requests.inc(kind, answer);
        self.duration.observe(seconds);
    }

    /// Counts a failure of one server of a source.
    pub fn failure(&self, kind: SourceKind) {
        self.failures.inc(kind);
    }
}
