//! Metrics of the throttle for many logins at once, and of the rate limit of accounts.

use std::time::Duration;

use prometheus::{Histogram, IntCounter, IntGauge};

use super::Waiting;
use super::factory::metrics;
use super::labels::{BindRefused, Counters};

metrics! {
    /// Metrics of the throttle that is used when many clients connect or disconnect at once, and of the rate limit of accounts.
    pub struct ThrottleMetrics {
        waiting: IntGauge = "althing_turns_waiting",
        wait: Histogram = "althing_turn_wait_seconds",
        binds_waiting: IntGauge = "althing_binds_waiting",
        binds_refused: Counters<BindRefused> = "althing_binds_refused_total",
        account_pauses: IntCounter = "althing_account_pauses_total",
    }
}

impl ThrottleMetrics {
    /// Counts a task that starts to wait for the throttle of its arbiter.
    pub fn waits(&self) {
        self.waiting.inc();
    }

    /// Counts a task that does not wait any more.
    pub(crate) fn waits_no_more(&self) {
        self.waiting.dec();
    }

    /// Records how long a task has waited for the throttle.
    pub fn granted(&self, after: Duration) {
        self.wait.observe(after.as_secs_f64());
    }

    /// The gauge for binds that wait.
    pub fn binds_waiting(&self) -> Waiting {
        Waiting(self.binds_waiting.clone())
    }

    /// Counts a resource that was not bound.
    pub fn bind_refused(&self, reason: BindRefused) {
        self.binds_refused.inc(reason);
    }

    /// The resources that were not bound for this reason.
    pub(super) fn refused_binds(&self, reason: BindRefused) -> u64 {
        self.binds_refused.get(reason)
    }

    /// Counts a pause of a connection whose account is heavy or above its rate limit.
    pub fn count_account_pause(&self) {
        self.account_pauses.inc();
    }

    /// Metrics that are not exported.
    #[cfg(any(test, feature = "testing"))]
    #[allow(clippy::unwrap_used, reason = "only tests use this")]
    pub fn for_tests() -> Self {
        let registry = prometheus::Registry::new();
        super::NodeMetrics::register(&registry, "node-0").unwrap().turns
    }
}
