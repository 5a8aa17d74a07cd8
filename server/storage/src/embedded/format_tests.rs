//! Tests of a store that three successive releases open, each of which knows one more step of the ladder of formats.

use std::path::Path;

use super::rows::Rows;
use super::{EmbeddedOptions, writer};
use crate::concerns::events::with_cause_now;
use crate::conformance::messages::{JULIET, message};
use crate::conformance::{account, jid};
use crate::format::Ladder;
use crate::format::tests::{FIRST, MIDDLE, ONE_STEP, THREE_STEPS, TOP, TWO_STEPS};
use crate::{ApplyLifeCycle, Command, CreateAccount, InboxShares, LifeCycle, StorageError, StoreReceipt};

fn open(dir: &Path, release: Ladder) -> Result<Rows, StorageError> {
    Rows::open(dir, EmbeddedOptions { cache_bytes: 8 << 20, ..EmbeddedOptions::default() }, release)
}

/// The format for which `release` refuses the store, if it does.
fn refusal(dir: &Path, release: Ladder) -> Option<u32> {
    match open(dir, release) {
        Ok(_) => None,
        Err(StorageError::WrongVersion { found, .. }) => Some(found),
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn each_step_shuts_out_only_the_releases_before_it() {
    let climb = [
        (FIRST, [None, None, None]),
        (MIDDLE, [Some(4), None, None]),
        (TOP, [Some(5), Some(5), None]),
        // As when a backup of the middle step is restored.
        (MIDDLE, [Some(5), Some(5), None]),
    ];
    let dir = tempfile::tempdir().unwrap();
    for (step, expected) in climb {
        open(dir.path(), THREE_STEPS).unwrap().raise_format(step).unwrap();
        let refusals = [ONE_STEP, TWO_STEPS, THREE_STEPS].map(|release| refusal(dir.path(), release));
        assert_eq!(refusals, expected, "after {step:?}");
    }
}

#[test]
fn a_change_raises_the_format_to_its_own_step_only() {
    let dir = tempfile::tempdir().unwrap();
    let rows = open(dir.path(), THREE_STEPS).unwrap();
    writer::apply_one(&rows, CreateAccount { user: jid(JULIET), account: account(1) }.into()).unwrap();
    assert!(!rows.has_reached(MIDDLE));
    let of_version_6 = ApplyLifeCycle { user: jid(JULIET), change: LifeCycle::DomainRemoved };
    writer::apply_one(&rows, of_version_6.into()).unwrap();
    assert!(rows.has_reached(MIDDLE) && !rows.has_reached(TOP));
}

#[test]
fn an_older_wrapper_does_not_hide_the_step_of_a_change() {
    let dir = tempfile::tempdir().unwrap();
    let rows = open(dir.path(), THREE_STEPS).unwrap();
    let receipt =
        StoreReceipt { message: message(1, 0), handled: None, key: None, shares: InboxShares::UNLIMITED };
    let wrapped = with_cause_now(Some("shop".to_owned()), || Command::from(receipt).with_current_cause());
    assert_eq!(wrapped.since(), 5);
    writer::apply_one(&rows, wrapped).unwrap();
    assert!(rows.has_reached(MIDDLE));
}
