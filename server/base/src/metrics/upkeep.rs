//! Metrics for the upkeep of a server: periodic jobs, backups, drains, memory and the connection limit.

use prometheus::{Gauge, IntCounter, IntCounterVec, IntGauge, IntGaugeVec};

use althing_proto::time::Timestamp;

use super::factory::metrics;

metrics! {
    /// Metrics for the upkeep of a server.
    pub struct UpkeepMetrics {
        /// The time of the last complete backup, in seconds since 1970; 0 if none is known.
        pub last_backup: IntGauge = "althing_last_backup_timestamp_seconds",
        /// Requests to drain this node that the cluster has not permitted yet.
        pub drain_deferrals: IntCounter = "althing_drain_deferrals_total",
        /// The memory that this process can use, in bytes; 0 if that is not known.
        pub memory_limit: IntGauge = "althing_memory_limit_bytes",
        /// The time of the newest restorable point, in seconds since 1970; 0 if none is known.
        pub restorable_point: IntGauge = "althing_backup_restorable_timestamp_seconds",
        /// The age above which that point is overdue, in seconds; 0 without scheduled backups.
        pub restorable_max_age: IntGauge = "althing_backup_restorable_max_age_seconds",
        connection_limit: IntGauge = "althing_connections_limit",
        connection_ratio: Gauge = "althing_connections_utilization_ratio",
        conditions: IntGaugeVec = "althing_health_condition",
        job_successes: IntGaugeVec = "althing_job_last_success_timestamp_seconds",
        job_failures: IntCounterVec = "althing_job_failures_total",
    }
}

impl UpkeepMetrics {
    /// Sets the severity of a health condition, from 0 (none) to 3 (critical).
    pub fn set_condition(&self, name: &str, level: i64) {
        self.conditions.with_label_values(&[name]).set(level);
    }

    /// Sets the limit on client connections, and the share of it that is in use.
    pub fn set_connection_usage(&self, limit: usize, ratio: f64) {
        self.connection_limit.set(i64::try_from(limit).unwrap_or(i64::MAX));
        self.connection_ratio.set(ratio);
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
