//! Metrics of certificates that the server orders itself (RFC 8555).

use prometheus::{IntGauge, Result};

use super::MetricFactory;
use super::labels::{AcmeOrder, Counters};

/// Metrics of certificates that the server orders itself.
#[derive(Debug, Clone)]
pub struct AcmeMetrics {
    orders: Counters<AcmeOrder>,
    missing: IntGauge,
    failing: IntGauge,
}

impl AcmeMetrics {
    pub(super) fn new(make: &MetricFactory<'_>) -> Result<Self> {
        Ok(AcmeMetrics {
            orders: make.by_label("althing_acme_orders_total")?,
            missing: make.gauge("althing_acme_names_missing")?,
            failing: make.gauge("althing_acme_names_failing")?,
        })
    }

    /// Counts an attempt of this node to get a certificate.
    pub fn order(&self, result: AcmeOrder) {
        self.orders.inc(result);
    }

    /// Sets the number of names for which this node has no certificate from the authority, or an expired one.
    pub fn set_missing(&self, names: usize) {
        self.missing.set(i64::try_from(names).unwrap_or(i64::MAX));
    }

    /// Sets the number of names that need an order, and whose last attempt has failed.
    pub fn set_failing(&self, names: usize) {
        self.failing.set(i64::try_from(names).unwrap_or(i64::MAX));
    }
}
