//! Metrics for the upkeep of a server: periodic jobs, backups, drains and memory.

use prometheus::{IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Result};

use althing_proto::time::Timestamp;

use super::MetricFactory;

/// Metrics for the upkeep of a server.
#[derive(Debug, Clone)]
pub struct UpkeepMetrics {
    /// The time of the last complete backup, in seconds since 1970; 0 if none is known.
    pub last_backup: IntGauge,
    /// Requests to drain this node that the cluster has not permitted yet.
    pub drain_deferrals: IntCounter,
    /// The memory that this process can use, in bytes; 0 if that is not known.
    pub memory_limit: IntGauge,
    job_successes: IntGaugeVec,
    job_failures: IntCounterVec,
}

impl UpkeepMetrics {
    pub(super) fn new(make: &MetricFactory<'_>) -> Result<Self> {
        Ok(UpkeepMetrics {
            last_backup: make.gauge("althing_last_backup_timestamp_seconds")?,
            drain_deferrals: make.counter("althing_drain_deferrals_total")?,
            memory_limit: make.gauge("althing_memory_limit_bytes")?,
            job_successes: make.gauges("althing_job_last_success_timestamp_seconds")?,
            job_failures: make.counters("althing_job_failures_total")?,
        })
    }

    /// Creates the series of a job, because a rate needs a zero before the first failure.
    pub fn add_job(&self, name: &str) {
        self.job_successes.with_label_values(&[name]);
        self.job_failures.with_label_values(&[name]);
    }

    /// Records a successful round of a job.
    pub fn job_succeeded(&self, name: &str, now: Timestamp) {
        self.job_successes.with_label_values(&[name]).set((now.as_millis() / 1_000).cast_signed());
    }

    /// Counts a failed round of a job.
    pub fn job_failed(&self, name: &str) {
        self.job_failures.with_label_values(&[name]).inc();
    }
}
