//! A seeded model of one account: the life cycle and the delivery of three devices, driven through random orders of events.
//!
//! | file | content |
//! |---|---|
//! | `account` | the store and the route table |
//! | `alerts` | a second model: one phone with the real outbox and the push policy |
//! | `device` | a session around the two real state machines, and its client |
//! | `ledger` | the promises: what each stream is owed, and what it has received |
//! | `world` | the random steps, and the calm at the end |

mod account;
mod alerts;
mod device;
mod ledger;
mod world;

use std::ops::Range;

use althing_base::config::Config;

use crate::core::faults::{ACTIVE, Fault};
use world::{Fixtures, World};

/// Runs the seeds until one breaks a promise, and returns its report.
fn find_violation(seeds: Range<u64>) -> Option<String> {
    let fixtures = Fixtures::new();
    for seed in seeds {
        if World::new(seed, &fixtures, false).run().is_err() {
            let mut world = World::new(seed, &fixtures, true);
            let violation = world.run().unwrap_err();
            return Some(format!(
                "{}\nseed {seed}: {violation} (see docs/contributors/promises.md)",
                world.trace()
            ));
        }
    }
    None
}

/// The same for the model of alerts. It needs a paused clock.
async fn find_missed_alert(seeds: Range<u64>) -> Option<String> {
    let config = Config::default();
    for seed in seeds {
        if let Err(violation) = alerts::Phone::new(seed, &config).run().await {
            return Some(format!("seed {seed}: {violation} (see docs/contributors/promises.md)"));
        }
    }
    None
}

/// `make test-session-model` sets the variables.
fn seeds() -> Range<u64> {
    let number = |name, default| match std::env::var(name) {
        Ok(text) if !text.is_empty() => text.parse().expect(name),
        _ => default,
    };
    let (first, count) = (number("ALTHING_MODEL_SEED", 0), number("ALTHING_MODEL_RUNS", 1_000));
    first..first + count
}

/// Promise 4. Promise 19.
#[test]
fn promises_hold_in_every_order() {
    if let Some(report) = find_violation(seeds()) {
        panic!("{report}");
    }
}

/// Promise 23.
#[tokio::test(start_paused = true)]
async fn promises_about_alerts_hold_in_every_order() {
    let Range { start, end } = seeds();
    // A run takes several times as long as one of the other model.
    assert_eq!(find_missed_alert(start..start + (end - start).div_ceil(5)).await, None);
}

#[tokio::test(start_paused = true)]
async fn the_model_of_alerts_finds_fixed_bugs_when_they_are_put_back() {
    for (bug, symptom) in [
        (Fault::SilenceIgnored, "does not alert"),
        (Fault::ActivityUnwatched, "team@rooms.d does not alert"),
        (Fault::UseIgnored, "rings while the user is at the desk"),
    ] {
        ACTIVE.set(Some(bug));
        let report = find_missed_alert(0..200).await.unwrap_or_else(|| panic!("{bug:?} is not found"));
        assert!(report.contains(symptom), "{bug:?}: {report}");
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
