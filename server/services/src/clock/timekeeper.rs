//! PURE: decides which time a node uses. Clocks are represented by their [`Offset`], which changes only when they jump.

use althing_base::runtime::clock::Offset;

pub(super) const SECOND: Offset = 1_000_000;
pub(super) const MINUTE: Offset = 60 * SECOND;
pub(super) const HOUR: Offset = 60 * MINUTE;
pub(super) const DAY: Offset = 24 * HOUR;

/// Two clocks agree if they differ by at most this. It is small enough that no node's stamps count as future on another node.
const TOLERANCE: Offset = 20 * SECOND;
/// A single clock is trusted within this distance of the expiry time. It covers an outage over a weekend.
const MAX_GAP: Offset = 3 * DAY;
/// A running node ignores this many consecutive readings before it follows a larger jump.
const IGNORED_READINGS: u32 = 10;
/// The maximum age of the saved [`Times`] while the node runs.
pub(super) const SAVE_INTERVAL: Offset = 10 * MINUTE;

/// The two times of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Times {
    /// The time for stamps and validity checks.
    pub(super) now: Offset,
    /// The time by which stored data expires.
    pub(super) expiry: Offset,
}

impl Times {
    pub(super) fn both(time: Offset) -> Self {
        Times { now: time, expiry: time }
    }

    /// Whether either time has jumped since `earlier`.
    pub(super) fn has_jumped(self, earlier: Times) -> bool {
        !agree(self.now, earlier.now) || !agree(self.expiry, earlier.expiry)
    }
}

/// The response of a voter.
#[derive(Debug, Clone, Copy)]
pub(super) struct Vote {
    pub(super) system: Offset,
    /// See [`Timekeeper::settled`].
    pub(super) settled: Option<Times>,
}

/// The authority for a node's time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    /// The node is a single server, or the only voter.
    Own,
    Cluster,
    /// The node is a cluster member that has not reached the voters yet. It uses its system clock, however implausible: TLS checks
    /// the links by that clock, so a certificate that is loaded or issued for another time would keep the node from joining.
    Joining,
    /// The node is a cluster member whose time no other node has backed yet.
    Unsettled {
        is_disputed: bool,
    },
}

/// A state that needs an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Problem {
    /// The system clock is this far ahead of the cluster's time (negative: behind), and is ignored.
    Outvoted(Offset),
    /// The voters that respond have no majority for any time.
    Disputed,
    /// The only clock is this far behind the last known time, and is ignored.
    Behind(Offset),
    /// The only clock is this far ahead of the expiry time.
    Ahead(Offset),
}

/// The clock state of one node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Timekeeper {
    times: Times,
    source: Source,
    /// The last reading of the system clock.
    system: Offset,
    /// The earliest plausible time: a trusted time plus the uptime since.
    floor: Offset,
    ignored_readings: u32,
    /// Rises whenever stored times may have become future ones, or repairable.
    pub(super) revision: u64,
    /// Whether future times are known to be wrong. If this clock were behind instead, lowering them would falsify the history and
    /// make it expire early.
    pub(super) may_repair: bool,
}

impl Timekeeper {
    /// The state at startup. `saved` continues the times of the previous process, as if there had been no downtime.
    pub(super) fn new(system: Offset, saved: Option<Times>, is_member: bool) -> Self {
        let times = saved.unwrap_or(Times::both(system));
        let mut keeper = Timekeeper {
            times,
            source: if is_member { Source::Joining } else { Source::Own },
            system,
            floor: times.expiry,
            ignored_readings: IGNORED_READINGS,
            revision: 0,
            may_repair: false,
        };
        if is_member {
            return keeper;
        }
        if keeper.is_far_behind() {
            // Bind indexes derive from the start time, so it must be later than any time that the previous process has used.
            keeper.times.now += SAVE_INTERVAL;
        }
        keeper.follow_system();
        keeper
    }

    pub(super) fn now(&self) -> Offset {
        if self.source == Source::Joining { self.system } else { self.times.now }
    }

    /// The times, once they are reliable enough to delete data by.
    pub(super) fn settled(&self) -> Option<Times> {
        matches!(self.source, Source::Own | Source::Cluster).then_some(self.times)
    }

    /// Whether the voters should be asked ahead of schedule.
    pub(super) fn needs_votes(&self, system: Offset) -> bool {
        // The previous reading counts too, so that a correction clears the problem immediately.
        self.settled().is_none()
            || [system, self.system].iter().any(|own| (own - self.times.now).abs() > SECOND)
    }

    /// Takes a reading on a member that cannot ask the voters.
    pub(super) fn observe_offline(&mut self, system: Offset) {
        self.system = system;
    }

    /// Takes a reading on a node that has no other voter to ask.
    pub(super) fn observe_alone(&mut self, system: Offset) {
        (self.system, self.source) = (system, Source::Own);
        self.follow_system();
    }

    /// Takes a reading together with the responses of some of the `voters`, which include this node if it is one.
    pub(super) fn observe_votes(&mut self, system: Offset, votes: &[Vote], voters: usize) {
        self.system = system;
        let is_settled = self.settled().is_some();
        let may_borrow = !is_settled || voters == 1;
        let borrowed = if may_borrow { votes.iter().find_map(|vote| vote.settled) } else { None };

        match majority(votes, voters).map(Times::both).or(borrowed) {
            Some(target) => {
                // Responses take varying time, so a local clock that agrees is steadier.
                let now = [system, self.now()].into_iter().find(|own| agree(*own, target.now));
                let now = now.unwrap_or(target.now);
                self.step(Times { now, expiry: if agree(target.expiry, now) { now } else { target.expiry } });
                if !is_settled {
                    self.floor = self.floor.max(self.times.expiry);
                }
                self.source = Source::Cluster;
            }
            None if is_settled => self.source = Source::Cluster,
            None => {
                let is_disputed = votes.iter().any(|vote| !agree(vote.system, system));
                self.source = Source::Unsettled { is_disputed };
                self.follow_system();
            }
        }
    }

    /// Accepts the system clock on an operator's word. Returns `false` if the cluster contradicts it.
    pub(super) fn confirm(&mut self, system: Offset) -> bool {
        if self.source == Source::Cluster && !agree(system, self.times.now) {
            return false;
        }
        if self.source != Source::Own {
            self.source = Source::Cluster;
        }
        (self.times, self.system, self.floor) = (Times::both(system), system, system);
        self.revision += 1;
        self.may_repair = true;
        true
    }

    pub(super) fn problem(&self) -> Option<Problem> {
        let Times { now, expiry } = self.times;
        match self.source {
            Source::Joining => None,
            Source::Unsettled { is_disputed } => is_disputed.then_some(Problem::Disputed),
            Source::Cluster => (!agree(self.system, now)).then_some(Problem::Outvoted(self.system - now)),
            Source::Own if self.is_far_behind() => Some(Problem::Behind(now - self.system)),
            Source::Own => (now != expiry).then_some(Problem::Ahead(now - expiry)),
        }
    }

    fn is_far_behind(&self) -> bool {
        self.system < self.times.expiry - MAX_GAP
    }

    fn follow_system(&mut self) {
        let (system, Times { now, expiry }) = (self.system, self.times);
        if system > now + MAX_GAP && self.ignored_readings < IGNORED_READINGS {
            self.ignored_readings += 1;
            return;
        }
        self.ignored_readings = 0;
        // Messages with stamps from the past would expire as soon as the clock is corrected.
        if !self.is_far_behind() {
            self.step(Times { now: system, expiry: if system > expiry + MAX_GAP { expiry } else { system } });
        }
    }

    fn step(&mut self, to: Times) {
        // On a joining member, either this process or the previous one may have stored the latest times.
        if to.now < self.now().max(self.times.now) - TOLERANCE {
            self.revision += 1;
            // Such a step only undoes an earlier jump forward.
            self.may_repair = to.now == to.expiry && to.now >= self.floor - TOLERANCE;
        }
        self.times = to;
    }
}

fn agree(one: Offset, other: Offset) -> bool {
    (one - other).abs() <= TOLERANCE
}

/// The time on which the system clocks of a majority agree. One clock alone proves nothing.
fn majority(votes: &[Vote], voters: usize) -> Option<Offset> {
    let needed = (voters / 2 + 1).max(2);
    let mut clocks: Vec<Offset> = votes.iter().map(|vote| vote.system).collect();
    clocks.sort_unstable();
    clocks.windows(needed).find(|group| agree(group[0], group[needed - 1])).map(|group| group[needed / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The true time is 0 in all tests.
    const RIGHT: Option<Times> = Some(Times { now: 0, expiry: 0 });
    const FAR: Offset = 400 * DAY;

    /// The first clock is the node's own.
    fn vote(keeper: &mut Timekeeper, clocks: &[Offset], voters: usize) {
        let votes: Vec<_> = clocks.iter().map(|&system| Vote { system, settled: None }).collect();
        keeper.observe_votes(clocks[0], &votes, voters);
    }

    #[test]
    fn a_minority_is_outvoted_from_its_first_start() {
        for wrong in [FAR, HOUR, -HOUR, -FAR] {
            let mut keeper = Timekeeper::new(wrong, None, true);
            vote(&mut keeper, &[wrong, wrong, 0], 5);
            assert_eq!((keeper.settled(), keeper.problem()), (None, Some(Problem::Disputed)));
            for clocks in [&[wrong, wrong, 0, 0, 0][..], &[wrong, wrong, 0]] {
                vote(&mut keeper, clocks, 5);
                assert_eq!((keeper.settled(), keeper.problem()), (RIGHT, Some(Problem::Outvoted(wrong))));
            }
            assert!(!keeper.confirm(wrong));
            assert!(keeper.needs_votes(0));
            vote(&mut keeper, &[0, wrong, 0], 5);
            assert_eq!(keeper.problem(), None);
        }
    }

    #[test]
    fn without_a_majority_a_new_process_takes_the_time_of_a_running_voter() {
        for voters in [1, 3] {
            let mut keeper = Timekeeper::new(FAR, None, true);
            keeper.observe_votes(FAR, &[Vote { system: -FAR, settled: RIGHT }], voters);
            assert_eq!(keeper.settled(), RIGHT);
        }
    }

    #[test]
    fn a_joining_member_follows_its_corrected_clock() {
        for (at_start, saved) in [(-FAR, None), (FAR, RIGHT), (0, Some(Times::both(FAR)))] {
            let mut keeper = Timekeeper::new(at_start, saved, true);
            keeper.observe_offline(0);
            assert_eq!((keeper.now(), keeper.settled()), (0, None));
            vote(&mut keeper, &[0, 0], 3);
            keeper.observe_offline(FAR);
            assert_eq!((keeper.now(), keeper.problem()), (0, Some(Problem::Outvoted(FAR))));
        }
    }

    #[test]
    fn the_only_voter_starts_like_a_single_server() {
        for (system, now) in [(FAR, FAR), (-FAR, 0)] {
            let mut keeper = Timekeeper::new(system, RIGHT, true);
            keeper.observe_alone(system);
            assert_eq!(keeper.settled(), Some(Times { now, expiry: 0 }));
        }
    }

    #[test]
    fn a_resumed_virtual_machine_catches_up_with_the_cluster() {
        let mut keeper = Timekeeper::new(0, None, true);
        vote(&mut keeper, &[0, 0, 0], 3);
        // Its monotonic clock stood still too, so the other clocks seem to have jumped.
        vote(&mut keeper, &[0, HOUR, HOUR], 3);
        assert_eq!((keeper.now(), keeper.problem()), (HOUR, Some(Problem::Outvoted(-HOUR))));
    }

    #[test]
    fn the_first_upgraded_node_deletes_nothing_and_raises_no_alarm() {
        let mut keeper = Timekeeper::new(0, None, true);
        vote(&mut keeper, &[0], 3);
        assert_eq!((keeper.settled(), keeper.problem()), (None, None));
    }

    #[test]
    fn a_majority_is_followed_but_cannot_rewrite_the_past() {
        let mut keeper = Timekeeper::new(0, None, true);
        for (time, may_repair) in [(0, false), (FAR, false), (0, true), (-FAR, false)] {
            vote(&mut keeper, &[0, time, time], 3);
            assert_eq!((keeper.settled(), keeper.may_repair), (Some(Times::both(time)), may_repair));
        }
    }

    #[test]
    fn a_single_server_ignores_a_glitch_and_holds_expiry_after_a_jump() {
        let mut keeper = Timekeeper::new(0, None, false);
        for _ in 0..IGNORED_READINGS {
            keeper.observe_alone(FAR);
            assert_eq!(keeper.settled(), RIGHT);
        }
        keeper.observe_alone(FAR);
        let held = Some(Times { now: FAR, expiry: 0 });
        for mut keeper in [keeper, Timekeeper::new(FAR, RIGHT, false), Timekeeper::new(FAR, held, false)] {
            assert_eq!((keeper.settled(), keeper.problem()), (held, Some(Problem::Ahead(FAR))));
            assert!(keeper.confirm(FAR));
            assert_eq!((keeper.settled(), keeper.problem()), (Some(Times::both(FAR)), None));
        }
        let corrected = Timekeeper::new(0, held, false);
        assert_eq!((corrected.settled(), corrected.problem(), corrected.may_repair), (RIGHT, None, true));
    }

    #[test]
    fn a_weekend_of_downtime_needs_no_confirmation() {
        let keeper = Timekeeper::new(0, Some(Times::both(-60 * HOUR)), false);
        assert_eq!((keeper.settled(), keeper.problem()), (RIGHT, None));
    }

    #[test]
    fn a_hardware_clock_in_local_time_rewrites_nothing() {
        let keeper = Timekeeper::new(-5 * HOUR, RIGHT, false);
        assert_eq!((keeper.now(), keeper.may_repair), (-5 * HOUR, false));
    }

    #[test]
    fn a_server_without_a_hardware_clock_continues_from_its_saved_time() {
        let mut keeper = Timekeeper::new(-FAR, RIGHT, false);
        assert_eq!((keeper.now(), keeper.may_repair), (SAVE_INTERVAL, false));
        assert!(matches!(keeper.problem(), Some(Problem::Behind(_))));
        keeper.observe_alone(0);
        assert_eq!((keeper.settled(), keeper.problem()), (RIGHT, None));
    }
}
