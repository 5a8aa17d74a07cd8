//! Metrics of filters.

use std::time::Duration;

use prometheus::core::Collector;
use prometheus::{Histogram, IntCounterVec};

use super::factory::metrics;

metrics! {
    /// Metrics of filters. The names of the rules come from the configuration.
    pub struct FilterMetrics {
        matches: IntCounterVec = "althing_filter_matches_total" with [["", "outage"]],
        duration: Histogram = "althing_filter_question_duration_seconds",
    }
}

impl FilterMetrics {
    /// Counts messages that a rule has matched. A count of 0 creates the series.
    pub fn count(&self, rule: &str, result: &'static str, messages: u64) {
        self.matches.with_label_values(&[rule, result]).inc_by(messages);
    }

    /// The counts that are not 0, each with the name `RULE/RESULT`.
    pub fn counts(&self) -> Vec<(String, u64)> {
        let mut counts = Vec::new();
        for series in self.matches.collect().iter().flat_map(|family| family.get_metric()) {
            // Labels are sorted by name.
            let [result, rule] = series.get_label() else { continue };
            let rule = rule.value();
            let result = result.value();
            let count = self.matches.with_label_values(&[rule, result]).get();
            counts.extend((count > 0).then(|| (format!("{rule}/{result}"), count)));
        }
        counts
    }

    /// Records how long a message has waited for a URL.
    pub fn record_question(&self, duration: Duration) {
        self.duration.observe(duration.as_secs_f64());
    }
}
