//! Tells the operator of nodes that have no protocol version in common with this one.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use parking_lot::Mutex;

use crate::link::hello::Hello;

/// Maximum number of names. Beyond it, all are forgotten, and so reported again.
const MAX_NAMES: usize = 1024;

/// The names of the nodes that were reported. Each of them tries again and again, on all lanes.
#[derive(Default)]
pub(crate) struct VersionMismatches(Mutex<BTreeSet<String>>);

impl VersionMismatches {
    /// Logs that the node `member` knows only the versions `theirs`, unless that was logged since its last connection. Its
    /// certificate must have proved the name.
    pub(crate) fn report(&self, ours: &Hello, member: &str, theirs: RangeInclusive<u16>) {
        if !self.insert(member) {
            return;
        }
        let (min, max) = theirs.into_inner();
        let reason = format!(
            "it supports protocol versions {min} to {max}, and this node {} to {}",
            ours.min, ours.max
        );
        if max < ours.min {
            tracing::error!(
                member,
                reason,
                "another node runs a release that is too old for a rolling upgrade: stop all nodes that run it, \
                 then start them with this release"
            );
        } else {
            tracing::error!(
                member,
                reason,
                "another node runs a release that is too new for a rolling upgrade: stop all nodes, then \
                 start them all with that release"
            );
        }
    }

    /// Records that the node has a common version now.
    pub(crate) fn forget(&self, member: &str) {
        self.0.lock().remove(member);
    }

    /// Returns whether the name is new.
    fn insert(&self, member: &str) -> bool {
        let mut names = self.0.lock();
        if names.len() >= MAX_NAMES {
            names.clear();
        }
        names.insert(member.to_owned())
    }
}
