//! The event log, and the switch of its kinds.

mod kinds;
mod list;

use super::Entry;

pub use kinds::{EventKindList, EventKindState, ListEventKinds, SwitchEventKinds, parse_kinds};
pub use list::{EventBatch, ListEvents};

pub(super) const TABLE: &[Entry] =
    &[Entry::of::<ListEvents>(), Entry::of::<ListEventKinds>(), Entry::of::<SwitchEventKinds>()];
