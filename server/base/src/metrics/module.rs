//! Metrics of the modules.

use prometheus::{Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec};

use super::NodeMetrics;
use super::factory::metrics;

/// The running time of modules is measured in one of this number of stages, because reading the clock twice (about 50 ns) takes
/// longer than most modules. It is a prime number, so that stages which alternate are all measured.
pub const SAMPLED: u32 = 61;

metrics! {
    /// The series of all modules.
    pub(super) struct Modules {
        handled: IntCounterVec = "althing_module_handled_total",
        duration: HistogramVec = "althing_module_duration_seconds",
        computing: HistogramVec = "althing_module_computing_seconds",
        queue: IntGaugeVec = "althing_module_queue",
        dropped: IntCounterVec = "althing_module_dropped_total",
    }
}

impl Modules {
    /// The series of the module `name`.
    pub(super) fn of(&self, name: &str) -> ModuleMetrics {
        ModuleMetrics(Some(Series {
            handled: self.handled.with_label_values(&[name]),
            duration: self.duration.with_label_values(&[name]),
            computing: self.computing.with_label_values(&[name]),
            queue: self.queue.with_label_values(&[name]),
            dropped: self.dropped.with_label_values(&[name]),
        }))
    }
}

impl NodeMetrics {
    /// The series of the module `name`. They exist from now on with zero, because a rate needs a zero before the first packet.
    pub fn module(&self, name: &str) -> ModuleMetrics {
        self.modules.of(name)
    }
}

/// The series of one module. There are none by default, for modules in tests.
#[derive(Debug, Clone, Default)]
pub struct ModuleMetrics(Option<Series>);

#[derive(Debug, Clone)]
struct Series {
    handled: IntCounter,
    duration: Histogram,
    computing: Histogram,
    queue: IntGauge,
    dropped: IntCounter,
}

/// The numbers of a module since the start.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct ModuleNumbers {
    /// Packets that the module has handled.
    pub handled: u64,
    /// Completed packets for which the module had to wait.
    pub waited: u64,
    /// Total waiting time for these packets, in seconds.
    pub waited_seconds: f64,
    /// Number of measured calls. Calls for one of [`SAMPLED`] stanzas are measured.
    pub timed: u64,
    /// Total time of the measured calls, in seconds.
    pub timed_seconds: f64,
    /// Packets that are now in the queue.
    pub queue: u64,
    /// Packets that were refused because the queue was full.
    pub dropped: u64,
}

impl ModuleMetrics {
    /// Counts a packet that the module has handled.
    pub fn handled(&self) {
        if let Some(series) = &self.0 {
            series.handled.inc();
        }
    }

    /// Records how long the module had to wait for the effects of a packet.
    pub fn waited(&self, seconds: f64) {
        if let Some(series) = &self.0 {
            series.duration.observe(seconds);
        }
    }

    /// Records how long a call of the module took.
    pub fn computed(&self, seconds: f64) {
        if let Some(series) = &self.0 {
            series.computing.observe(seconds);
        }
    }

    /// Counts a packet that was added to the queue (1) or removed from it (-1).
    pub fn queued(&self, change: i64) {
        if let Some(series) = &self.0 {
            series.queue.add(change);
        }
    }

    /// Counts a packet that was refused because the queue was full.
    pub fn dropped(&self) {
        if let Some(series) = &self.0 {
            series.dropped.inc();
        }
    }

    /// The numbers of the module since the start.
    pub fn numbers(&self) -> ModuleNumbers {
        self.0.as_ref().map_or_else(ModuleNumbers::default, |series| ModuleNumbers {
            handled: series.handled.get(),
            waited: series.duration.get_sample_count(),
            waited_seconds: series.duration.get_sample_sum(),
            timed: series.computing.get_sample_count(),
            timed_seconds: series.computing.get_sample_sum(),
            queue: u64::try_from(series.queue.get()).unwrap_or(0),
            dropped: series.dropped.get(),
        })
    }
}
