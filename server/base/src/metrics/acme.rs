//! Metrics of certificates that the server orders itself (RFC 8555).

use prometheus::IntGauge;

use super::factory::metrics;
use super::labels::{AcmeOrder, Counters};

metrics! {
    /// Metrics of certificates that the server orders itself.
    pub struct AcmeMetrics {
        orders: Counters<AcmeOrder> = "althing_acme_orders_total",
        missing: IntGauge = "althing_acme_names_missing",
        failing: IntGauge = "althing_acme_names_failing",
    }
}

impl AcmeMetrics {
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
