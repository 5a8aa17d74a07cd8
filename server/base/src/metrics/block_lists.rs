//! Metrics of real-time block lists.

use prometheus::{IntCounter, IntGauge};

use super::factory::metrics;

metrics! {
    /// Metrics of real-time block lists. The table of metrics explains each.
    pub struct BlockListMetrics {
        /// `althing_block_list_entries`.
        pub entries: IntGauge = "althing_block_list_entries",
        /// `althing_block_list_failures_total`.
        pub failures: IntCounter = "althing_block_list_failures_total",
        /// `althing_block_list_refusals_total`.
        pub refusals: IntCounter = "althing_block_list_refusals_total",
    }
}
