//! Metrics of the proxy for file transfers (XEP-0065).

use prometheus::{IntCounter, IntGauge};

use super::Waiting;
use super::factory::metrics;
use super::labels::{Counters, ProxyConnection};

metrics! {
    /// Metrics of the proxy for file transfers.
    pub struct ProxyMetrics {
        connections: Counters<ProxyConnection> = "althing_proxy65_connections_total",
        transfers: IntGauge = "althing_proxy65_transfers",
        bytes: IntCounter = "althing_proxy65_bytes_total",
    }
}

impl ProxyMetrics {
    /// Counts the result of a connection.
    pub fn connection(&self, result: ProxyConnection) {
        self.connections.inc(result);
    }

    /// The gauge for active transfers.
    pub fn transfers(&self) -> Waiting {
        Waiting(self.transfers.clone())
    }

    /// Counts bytes that were relayed.
    pub fn relayed(&self, bytes: usize) {
        self.bytes.inc_by(bytes as u64);
    }
}
