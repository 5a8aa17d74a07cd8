//! Metrics of plug-ins.

use std::time::Duration;

use prometheus::{HistogramVec, IntCounterVec, IntGaugeVec};

use super::factory::metrics;

metrics! {
    /// Metrics of plug-ins, whose names come from the operator.
    pub struct PluginMetrics {
        calls: IntCounterVec = "althing_plugin_calls_total" with [["", "", "failed"]],
        duration: HistogramVec = "althing_plugin_call_duration_seconds" with [[""]],
        cpu: HistogramVec = "althing_plugin_cpu_seconds" with [[""]],
        bot_messages: IntCounterVec = "althing_bot_messages_total" with [["", "failed"]],
        bot_backlog: IntGaugeVec = "althing_bot_backlog_messages" with [[""]],
    }
}

impl PluginMetrics {
    /// Counts a call of a handler.
    pub fn count(&self, plugin: &str, hook: &str, result: &str) {
        self.calls.with_label_values(&[plugin, hook, result]).inc();
    }

    /// Counts messages that a bot has taken from its inbox.
    pub fn count_bot_messages(&self, plugin: &str, result: &str, messages: usize) {
        self.bot_messages.with_label_values(&[plugin, result]).inc_by(messages as u64);
    }

    /// Changes the number of unanswered questions to a plug-in's bots.
    pub fn add_bot_backlog(&self, plugin: &str, messages: i64) {
        self.bot_backlog.with_label_values(&[plugin]).add(messages);
    }

    /// Records how long a call has taken, and its CPU time.
    pub fn record(&self, plugin: &str, duration: Duration, cpu: Duration) {
        self.duration.with_label_values(&[plugin]).observe(duration.as_secs_f64());
        self.cpu.with_label_values(&[plugin]).observe(cpu.as_secs_f64());
    }
}
