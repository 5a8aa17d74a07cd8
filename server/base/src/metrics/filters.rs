//! Metrics of filters.

use std::time::Duration;

use prometheus::core::Collector;
use prometheus::{Histogram, IntCounterVec, Result};

use super::MetricFactory;

/// Metrics of filters. The names of the rules come from the configuration.
#[derive(Debug, Clone)]
pub struct FilterMetrics {
    matches: IntCounterVec,
    duration: Histogram,
}

impl FilterMetrics {
    pub(super) fn new(make: &MetricFactory<'_>) -> Result<Self> {
        let metrics = FilterMetrics {
            matches: make.counters("althing_filter_matches_total")?,
            duration: make.histogram("althing_filter_question_duration_seconds")?,
        };
        // The metric is listed even without rules.
        metrics.count("", "outage", 0);
        Ok(metrics)
    }

    /// Counts messages that a rule has matched. A count of 0 creates the series.
    pub fn count(&self, rule: &str, result: &'static str, messages: u64) {
        self.matches.with_label_values(&[rule, result]).inc_by(messages);
    }

    /// The counts that are not 0, each with the name `RULE/RESULT`.
    #[must_use]
    pub fn counts(&self) -> Vec<(String, u64)> {
        let mut counts = Vec::new();
        for series in self.matches.collect().iter().flat_map(|family| family.get_metric()) {
            // Labels are sorted by name.
            let [result, rule] = series.get_label() else { continue };
            let (rule, result) = (rule.value(), result.value());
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
