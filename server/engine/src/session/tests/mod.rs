//! A seeded model of one account: the life cycle and the delivery of three devices, driven through random orders of events.
//!
//! | file | content |
//! |---|---|
//! | `account` | the store and the route table |
//! | `device` | a session around the two real state machines, and its client |
//! | `ledger` | the promises: what each stream is owed, and what it has received |
//! | `world` | the random steps, and the calm at the end |

mod account;
mod device;
mod ledger;
mod world;

use std::ops::Range;

use crate::core::faults::{ACTIVE, Fault};
use world::{Fixtures, World};

/// Runs the seeds until one breaks a promise, and returns its report.
fn find_violation(seeds: Range<u64>) -> Option<String> {
    let fixtures = Fixtures::new();
    for seed in seeds {
        if World::new(seed, &fixtures, false).run().is_err() {
            let mut world = World::new(seed, &fixtures, true);
            let violation = world.run().unwrap_err();
            return Some(format!("{}\nseed {seed}: {violation}", world.trace()));
        }
    }
    None
}

/// `make session-model` sets the variables.
#[test]
fn promises_hold_in_every_order() {
    let number = |name, default| match std::env::var(name) {
        Ok(text) if !text.is_empty() => text.parse().expect(name),
        _ => default,
    };
    let (first, count) = (number("ALTHING_MODEL_SEED", 0), number("ALTHING_MODEL_RUNS", 1_000));
    if let Some(report) = find_violation(first..first + count) {
        panic!("{report}");
    }
}

#[test]
fn the_model_finds_fixed_bugs_when_they_are_put_back() {
    for (bug, symptom) in [
        (Fault::OrphanSkipped, "promise 19"),
        (Fault::OriginalFollowsCopy, "promise 4"),
        (Fault::ResponseOvertakes, "catch-up"),
    ] {
        ACTIVE.set(Some(bug));
        let report = find_violation(0..1_000).unwrap_or_else(|| panic!("{bug:?} is not found"));
        assert!(report.lines().last().unwrap().contains(symptom), "{bug:?}: {report}");
    }
}
