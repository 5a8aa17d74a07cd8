//! Metrics of stored messages.

use std::time::Duration;

use prometheus::{Histogram, HistogramTimer, IntCounter};

use super::factory::metrics;
use super::labels::{AdmissionStage, Counters, Histograms, StoreResult};

metrics! {
    /// Counts messages that are stored, and those that their receivers have got.
    pub struct StoredMessageMetrics {
        duration: Histogram = "althing_keep_duration_seconds",
        wait: Histogram = "althing_message_wait_seconds",
        admission: Histograms<AdmissionStage> = "althing_admission_wait_seconds",
        results: Counters<StoreResult> = "althing_keeps_total",
        received: IntCounter = "althing_messages_settled_total",
    }
}

impl StoredMessageMetrics {
    /// Counts the result of storing a message, `after` being the time since its arrival.
    pub fn record_result(&self, result: StoreResult, after: Duration) {
        self.results.inc(result);
        if result == StoreResult::Stored {
            self.duration.observe(after.as_secs_f64());
        }
    }

    /// Records the time from the routing of a message to its commit. Only for a message whose account had no other one waiting or
    /// being stored, so that accounts that flood do not distort the figure.
    pub fn record_wait(&self, wait: Duration) {
        self.wait.observe(wait.as_secs_f64());
    }

    /// Starts to time a wait before routing. It is recorded when the timer is dropped.
    pub fn time_admission(&self, stage: AdmissionStage) -> Option<HistogramTimer> {
        self.admission.get(stage).map(Histogram::start_timer)
    }

    /// The number of times that [`record_wait`](Self::record_wait) has recorded.
    pub fn wait_count(&self) -> u64 {
        self.wait.get_sample_count()
    }

    /// The sum of these times, in seconds.
    pub fn wait_seconds(&self) -> f64 {
        self.wait.get_sample_sum()
    }

    /// Counts messages that have been received and are no longer pending in the store.
    pub fn add_received(&self, count: u64) {
        self.received.inc_by(count);
    }

    /// The number of messages with this result, and the number of measured times.
    #[cfg(any(test, feature = "testing"))]
    pub fn count(&self, result: StoreResult) -> (u64, u64) {
        (self.results.get(result), self.duration.get_sample_count())
    }
}
