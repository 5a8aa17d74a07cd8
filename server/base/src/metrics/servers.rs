//! Metrics of streams to and from other servers. No label names a domain, because strangers choose domains.

use prometheus::{Gauge, IntCounterVec, IntGauge, IntGaugeVec, Result};

use super::MetricFactory;

/// Metrics of federation. The table of metrics explains each.
#[derive(Debug, Clone)]
pub struct ServerMetrics {
    /// `althing_s2s_streams`.
    pub streams: IntGaugeVec,
    /// `althing_s2s_connection_attempts_total`.
    pub attempts: IntCounterVec,
    /// `althing_s2s_pairs`.
    pub pairs: IntGauge,
    /// `althing_s2s_outbox_messages`.
    pub outbox_rows: IntGauge,
    /// `althing_s2s_outbox_usage_ratio`.
    pub outbox_usage: Gauge,
    /// `althing_s2s_queued_bytes`.
    pub queued_bytes: IntGauge,
    outgoing_stanzas: IntCounterVec,
}

impl ServerMetrics {
    pub(super) fn new(make: &MetricFactory<'_>) -> Result<Self> {
        let metrics = ServerMetrics {
            streams: make.gauges("althing_s2s_streams")?,
            attempts: make.counters("althing_s2s_connection_attempts_total")?,
            pairs: make.gauge("althing_s2s_pairs")?,
            outbox_rows: make.gauge("althing_s2s_outbox_messages")?,
            outbox_usage: make
                .add(Gauge::with_opts(MetricFactory::opts("althing_s2s_outbox_usage_ratio")?.0)?)?,
            queued_bytes: make.gauge("althing_s2s_queued_bytes")?,
            outgoing_stanzas: make.counters("althing_s2s_outgoing_stanzas_total")?,
        };
        // A series that begins at 0 has a rate from its first event on, and an idle server has data.
        for direction in ["in", "out"] {
            metrics.streams.with_label_values(&[direction]);
        }
        for outcome in ["connected", "no_service", "forbidden", "unreachable", "timeout", "tls", "refused"] {
            metrics.attempts.with_label_values(&[outcome]);
        }
        for outcome in ["sent", "failed"] {
            metrics.outgoing_stanzas.with_label_values(&[outcome]);
        }
        Ok(metrics)
    }

    /// Counts stanzas that another server has confirmed.
    pub fn record_sent(&self, count: u64) {
        self.outgoing_stanzas.with_label_values(&["sent"]).inc_by(count);
    }

    /// Counts a stanza for another server that was refused or given up.
    pub fn record_failed(&self) {
        self.outgoing_stanzas.with_label_values(&["failed"]).inc();
    }
}
