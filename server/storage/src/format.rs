//! PURE: the ladder of storage formats, which keeps earlier releases out of a store that they would misread.
//!
//! A store keeps its format number while a member of its cluster runs an earlier release, so that nodes can roll back. It climbs to a
//! step when the cluster has committed that step's protocol version, and at the latest before the first change of that version is
//! written. It never descends, and a release reads all steps up to its own.

use std::fmt;

use althing_cluster::link::hello::VERSION_MAX;

/// The steps that this release knows. Embedded format 3 is taken: it marks sled stores on the first step, whose rows may be split.
pub const LADDER: Ladder = Ladder::new(&[
    // Protocol version, embedded store and backups, PostgreSQL.
    Step::new(0, 2, 1),
    Step::new(6, 4, 2),
    Step::new(7, 5, 3),
    Step::new(8, 6, 4),
    Step::new(9, 7, 5),
    Step::new(10, 8, 6),
    Step::new(11, 9, 7),
]);

const _: () =
    assert!(LADDER.last().since == VERSION_MAX, "a new protocol version can add rows: add a step to LADDER");

/// The newest format of an embedded store, and of backups.
pub const CURRENT: u32 = LADDER.last().embedded;

/// The format numbers that belong to a protocol version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    /// The first protocol version that reads these formats; 0 for the first step.
    pub since: u16,
    /// The format of an embedded store, and of backups from any store.
    pub embedded: u32,
    /// The format of the tables in PostgreSQL.
    pub postgres: u32,
}

impl Step {
    /// A step with these numbers.
    pub const fn new(since: u16, embedded: u32, postgres: u32) -> Self {
        Step { since, embedded, postgres }
    }

    /// Whether a cluster with this protocol version has reached the step.
    pub(crate) const fn is_reached_at(self, version: u16) -> bool {
        version >= self.since
    }
}

/// The steps, in ascending order.
#[derive(Debug, Clone, Copy)]
pub struct Ladder(&'static [Step]);

impl Ladder {
    /// Only for constants, so that a wrong order is a compile error.
    pub(crate) const fn new(steps: &'static [Step]) -> Self {
        let mut index = 1;
        while index < steps.len() {
            let lower = steps[index - 1];
            let upper = steps[index];
            assert!(
                lower.since < upper.since
                    && lower.embedded < upper.embedded
                    && lower.postgres < upper.postgres,
                "each step raises all three numbers"
            );
            index += 1;
        }
        Ladder(steps)
    }

    /// All steps, the lowest first.
    pub const fn steps(self) -> &'static [Step] {
        self.0
    }

    /// The step of a new store, whose cluster may have members of any earlier release.
    pub const fn first(self) -> Step {
        self.0[0]
    }

    /// The highest step.
    pub const fn last(self) -> Step {
        self.0[self.0.len() - 1]
    }

    /// The highest step that is reached at a protocol version.
    pub fn at(self, version: u16) -> Step {
        self.0.iter().copied().rfind(|step| step.is_reached_at(version)).unwrap_or(self.first())
    }

    /// The step of an embedded store or a backup with this format; `None` if it cannot be read.
    pub fn find(self, embedded: u32) -> Option<Step> {
        self.0.iter().copied().find(|step| step.embedded == embedded)
    }
}

/// Lists the formats of backups: `2, 4 and 5`.
impl fmt::Display for Ladder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.first().embedded)?;
        for step in &self.0[1..] {
            let separator = if *step == self.last() { " and " } else { ", " };
            write!(f, "{separator}{}", step.embedded)?;
        }
        Ok(())
    }
}

/// `format` is the new number of the embedded store or of the tables. New stores climb the whole ladder, so only its top is news.
pub(crate) fn log_switch(format: u32, top: u32) {
    if format == top {
        tracing::info!(format, "the storage format is current; earlier releases cannot open this store");
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) const FIRST: Step = Step::new(0, 2, 1);
    pub(crate) const MIDDLE: Step = Step::new(6, 4, 2);
    pub(crate) const TOP: Step = Step::new(7, 5, 3);

    /// The ladders of three successive releases.
    pub(crate) const ONE_STEP: Ladder = Ladder::new(&[FIRST]);
    pub(crate) const TWO_STEPS: Ladder = Ladder::new(&[FIRST, MIDDLE]);
    pub(crate) const THREE_STEPS: Ladder = Ladder::new(&[FIRST, MIDDLE, TOP]);

    #[test]
    fn released_steps_never_change() {
        assert!(LADDER.steps().starts_with(THREE_STEPS.steps()));
    }

    #[test]
    fn a_cluster_is_on_the_highest_step_that_its_version_reaches() {
        let steps = [0, 3, 5, 6, 7, u16::MAX].map(|version| THREE_STEPS.at(version));
        assert_eq!(steps, [FIRST, FIRST, FIRST, MIDDLE, TOP, TOP]);
    }

    #[test]
    fn a_backup_is_read_by_the_oldest_member_of_its_cluster_and_by_later_releases() {
        let label = THREE_STEPS.at(6).embedded;
        let found = [ONE_STEP, TWO_STEPS, THREE_STEPS].map(|release| release.find(label));
        assert_eq!(found, [None, Some(MIDDLE), Some(MIDDLE)]);
        assert_eq!(TWO_STEPS.find(THREE_STEPS.at(7).embedded), None);
    }

    #[test]
    fn only_the_formats_of_steps_are_readable() {
        let readable: Vec<u32> = (0..10).filter(|format| THREE_STEPS.find(*format).is_some()).collect();
        assert_eq!(readable, [2, 4, 5]);
        assert_eq!([TWO_STEPS, THREE_STEPS].map(|ladder| ladder.to_string()), ["2 and 4", "2, 4 and 5"]);
    }
}
