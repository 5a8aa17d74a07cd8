//! Counts damaged XML. Pure code without access to a node reads XML too, so this counter belongs to the process, as the
//! log does.

use std::sync::OnceLock;

use prometheus::{IntCounter, Result};

use super::MetricFactory;

static UNREADABLE: OnceLock<IntCounter> = OnceLock::new();

/// Adds the counter to the registry of a node. The first node of a process creates it.
pub(super) fn register(make: &MetricFactory<'_>) -> Result<()> {
    let row = MetricFactory::row("althing_unreadable_xml_total")?;
    let created = IntCounter::new(row.name, row.help)?;
    make.0.register(Box::new(UNREADABLE.get_or_init(|| created).clone()))
}

/// Counts XML from the store or from another node that could not be parsed.
pub fn count_unreadable_xml() {
    if let Some(counter) = UNREADABLE.get() {
        counter.inc();
    }
}
