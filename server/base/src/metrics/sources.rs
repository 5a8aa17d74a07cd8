//! Metrics of sources of accounts.

use prometheus::{Histogram, IntGauge};

use super::factory::metrics;
use super::labels::{CounterMatrix, Counters, SourceAnswer, SourceKind};

metrics! {
    /// Metrics of sources of accounts.
    pub struct SourceMetrics {
        requests: CounterMatrix<SourceKind, SourceAnswer> = "althing_source_requests_total",
        failures: Counters<SourceKind> = "althing_source_failures_total",
        duration: Histogram = "althing_source_duration_seconds",
        /// The number of directories whose last synchronization has failed.
        pub failed_syncs: IntGauge = "althing_directories_failing",
        /// The number of accounts that single sign-on has suspended.
        pub suspended: IntGauge = "althing_sso_suspended_accounts",
    }
}

impl SourceMetrics {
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
