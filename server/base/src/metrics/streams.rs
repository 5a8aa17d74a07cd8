//! Metrics of streams with stream management (XEP-0198).

use prometheus::IntGauge;

use super::Waiting;
use super::factory::metrics;
use super::labels::{Counters, Resumed};

metrics! {
    /// Metrics of streams with stream management (XEP-0198).
    pub struct StreamMetrics {
        unacknowledged: IntGauge = "althing_stanzas_unacknowledged",
        detached: IntGauge = "althing_sessions_detached",
        relayed: IntGauge = "althing_relayed_connections",
        resumed: Counters<Resumed> = "althing_streams_resumed_total",
    }
}

impl StreamMetrics {
    /// The gauge for stanzas that clients have not acknowledged.
    pub fn unacknowledged(&self) -> Waiting {
        Waiting(self.unacknowledged.clone())
    }

    /// The gauge for sessions that have no connection and wait to be resumed.
    pub fn detached(&self) -> Waiting {
        Waiting(self.detached.clone())
    }

    /// The gauge for connections that this node relays.
    pub fn relayed(&self) -> Waiting {
        Waiting(self.relayed.clone())
    }

    /// Counts the result of an attempt to resume a stream.
    pub fn resumed(&self, how: Resumed) {
        self.resumed.inc(how);
    }
}
