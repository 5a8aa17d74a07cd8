//! Metrics for the upkeep of a server: backups, drains and memory.

use prometheus::{IntCounter, IntGauge, Result};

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
}

impl UpkeepMetrics {
    pub(super) fn new(make: &MetricFactory<'_>) -> Result<Self> {
        Ok(UpkeepMetrics {
            last_backup: make.gauge("althing_last_backup_timestamp_seconds")?,
            drain_deferrals: make.counter("althing_drain_deferrals_total")?,
            memory_limit: make.gauge("althing_memory_limit_bytes")?,
        })
    }
}
