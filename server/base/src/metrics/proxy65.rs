//! Metrics of the proxy for file transfers (XEP-0065).

use prometheus::{IntCounter, IntGauge, Result};

use super::labels::{Counters, ProxyConnection};
use super::{MetricFactory, Waiting};

/// Metrics of the proxy for file transfers.
#[derive(Debug, Clone)]
pub struct ProxyMetrics {
    connections: Counters<ProxyConnection>,
    transfers: IntGauge,
    bytes: IntCounter,
}

impl ProxyMetrics {
    pub(super) fn new(make: &MetricFactory<'_>) -> Result<Self> {
        Ok(ProxyMetrics {
            connections: make.by_label("althing_proxy65_connections_total")?,
            transfers: make.gauge("althing_proxy65_transfers")?,
            bytes: make.counter("althing_proxy65_bytes_total")?,
        })
    }

    /// Counts the result of a connection.
    pub fn connection(&self, result: ProxyConnection) {
        self.connections.inc(result);
    }

    /// The gauge for active transfers.
    #[must_use]
    pub fn transfers(&self) -> Waiting {
        Waiting(self.transfers.clone())
    }

    /// Counts bytes that were relayed.
    pub fn relayed(&self, bytes: usize) {
        self.bytes.inc_by(bytes as u64);
    }
}
