//! Each command is applied once, at the same position on all replicas, and never after it was reported to have no effect.

use std::cell::RefCell;
use std::collections::HashMap;

thread_local! {
    /// The position of each number; `None` if its write was refused.
    static POSITIONS: RefCell<HashMap<u64, Option<usize>>> = RefCell::default();
}

pub(crate) fn applied(number: u64, position: usize) {
    super::acknowledged_survives::applied(number, position);
    record(number, Some(position));
}

pub(crate) fn refused(number: u64) {
    record(number, None);
}

fn record(number: u64, position: Option<usize>) {
    let first = POSITIONS.with_borrow_mut(|positions| *positions.entry(number).or_insert(position));
    require!(first == position, "a write has the positions {first:?} and {position:?}");
}
