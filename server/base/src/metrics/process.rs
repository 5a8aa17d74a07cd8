//! Counts damaged XML, panics and dropped log lines. They also occur in code without access to a node, so these counters belong to
//! the process, as the log does.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use prometheus::{IntCounter, Registry, Result};

use super::factory::find_row;

static UNREADABLE: OnceLock<IntCounter> = OnceLock::new();
static PANICS: OnceLock<IntCounter> = OnceLock::new();
static DROPPED_LOG_LINES: OnceLock<IntCounter> = OnceLock::new();
static HAS_NEW_UNREADABLE: AtomicBool = AtomicBool::new(false);

/// Adds the counters to the registry of a node. The first node of a process creates them.
pub(super) fn register(registry: &Registry) -> Result<()> {
    let counters = [
        get_or_create(&UNREADABLE, "althing_unreadable_xml_total")?,
        get_or_create(&PANICS, "althing_panics_total")?,
        dropped_log_lines()?,
    ];
    for counter in counters {
        registry.register(Box::new(counter.clone()))?;
    }
    Ok(())
}

fn get_or_create(cell: &'static OnceLock<IntCounter>, name: &'static str) -> Result<&'static IntCounter> {
    if let Some(counter) = cell.get() {
        return Ok(counter);
    }
    let created = IntCounter::new(name, find_row(name)?.help)?;
    Ok(cell.get_or_init(|| created))
}

fn dropped_log_lines() -> Result<&'static IntCounter> {
    get_or_create(&DROPPED_LOG_LINES, "althing_log_lines_dropped_total")
}

/// Counts a line that the log has lost, even before the first node exists.
pub fn count_dropped_log_line() {
    if let Ok(counter) = dropped_log_lines() {
        counter.inc();
    }
}

/// Counts XML from the store or from another node that could not be parsed.
pub fn count_unreadable_xml() {
    HAS_NEW_UNREADABLE.store(true, Ordering::Relaxed);
    if let Some(counter) = UNREADABLE.get() {
        counter.inc();
    }
}

/// Whether unreadable XML was counted since the last call. Only the health list calls this.
pub fn take_unreadable_xml() -> bool {
    HAS_NEW_UNREADABLE.swap(false, Ordering::Relaxed)
}

/// Counts all panics of this process from now on, including those of short-lived tasks and of threads. Call it once.
pub fn count_panics() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICS.get().into_iter().for_each(IntCounter::inc);
        print(panic);
    }));
}
