//! Metrics of real-time block lists.

use prometheus::{IntCounter, IntGauge, Result};

use super::MetricFactory;

/// Metrics of real-time block lists. The table of metrics explains each.
#[derive(Debug, Clone)]
pub struct BlockListMetrics {
    /// `althing_block_list_entries`.
    pub entries: IntGauge,
    /// `althing_block_list_failures_total`.
    pub failures: IntCounter,
    /// `althing_block_list_refusals_total`.
    pub refusals: IntCounter,
}

impl BlockListMetrics {
    pub(super) fn new(make: &MetricFactory<'_>) -> Result<Self> {
        Ok(BlockListMetrics {
            entries: make.gauge("althing_block_list_entries")?,
            failures: make.counter("althing_block_list_failures_total")?,
            refusals: make.counter("althing_block_list_refusals_total")?,
        })
    }
}
