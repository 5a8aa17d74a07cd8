//! Metrics of streams to and from other servers. No label names a domain, because strangers choose domains.

use prometheus::{Gauge, IntCounterVec, IntGauge, IntGaugeVec};

use super::factory::metrics;

metrics! {
    /// Metrics of federation. The table of metrics explains each.
    pub struct ServerMetrics {
        /// `althing_s2s_streams`.
        pub streams: IntGaugeVec = "althing_s2s_streams" with [["in"], ["out"]],
        /// `althing_s2s_connection_attempts_total`.
        pub attempts: IntCounterVec = "althing_s2s_connection_attempts_total"
            with [["connected"], ["no_service"], ["forbidden"], ["unreachable"], ["timeout"], ["tls"], ["refused"]],
        /// `althing_s2s_pairs`.
        pub pairs: IntGauge = "althing_s2s_pairs",
        /// `althing_s2s_outbox_messages`.
        pub outbox_rows: IntGauge = "althing_s2s_outbox_messages",
        /// `althing_s2s_outbox_usage_ratio`.
        pub outbox_usage: Gauge = "althing_s2s_outbox_usage_ratio",
        /// `althing_s2s_queued_bytes`.
        pub queued_bytes: IntGauge = "althing_s2s_queued_bytes",
        outgoing_stanzas: IntCounterVec = "althing_s2s_outgoing_stanzas_total" with [["sent"], ["failed"]],
    }
}

impl ServerMetrics {
    /// Counts stanzas that another server has confirmed.
    pub fn record_sent(&self, count: u64) {
        self.outgoing_stanzas.with_label_values(&["sent"]).inc_by(count);
    }

    /// Counts a stanza for another server that was refused or given up.
    pub fn record_failed(&self) {
        self.outgoing_stanzas.with_label_values(&["failed"]).inc();
    }
}
