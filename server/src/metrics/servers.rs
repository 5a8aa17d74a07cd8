//! Metrics of streams to and from other servers. No label names a domain, because strangers choose domains.

use prometheus::{IntGaugeVec, Result};

use super::Maker;

/// Metrics of federation. The table of metrics explains each.
#[derive(Debug, Clone)]
pub struct ServerMetrics {
    /// `althing_s2s_streams`.
    pub streams: IntGaugeVec,
}

impl ServerMetrics {
    pub(super) fn new(make: &Maker<'_>) -> Result<Self> {
        Ok(ServerMetrics { streams: make.gauges("althing_s2s_streams")? })
    }
}
