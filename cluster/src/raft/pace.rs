//! PURE: when a failed snapshot is sent to a member again, and whether the operator is informed.
//!
//! For each snapshot the leader copies its whole store. A member that refuses snapshots, or a connection that breaks
//! in between, must not cause this ten times per second.

use std::collections::HashMap;
use std::time::Duration;

use crate::backoff::Backoff;
use crate::node_id::NodeId;

/// First delay. Each further one is twice as long.
const FIRST_DELAY: Duration = Duration::from_millis(100);
/// Maximum delay while there is no connection. An attempt is cheap then, and a member that returns should not wait.
const MAX_DELAY_DISCONNECTED: Duration = Duration::from_secs(1);
/// Maximum delay after other failures.
const MAX_DELAY: Duration = Duration::from_secs(10);
/// Time for which the size of the last snapshot is used for the next one. Until then, there is no attempt with
/// members that have less space.
const SIZE_LIFETIME: Duration = Duration::from_mins(10);
/// After this time without a further failure, the record of a member is dropped.
const RECORD_LIFETIME: Duration = Duration::from_mins(15);

/// Why a member has no snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failure {
    /// There is no connection.
    Away,
    /// The member did not accept the snapshot, or not all of it, or this node could not create a copy.
    Other,
}

/// The record of one member.
#[derive(Debug)]
struct Pace {
    last: Failure,
    backoff: Backoff,
    next: Duration,
    told: bool,
}

/// The members of a group whose last snapshot has failed. Times are those of any monotonic clock.
#[derive(Debug, Default)]
pub(crate) struct Paces {
    members: HashMap<NodeId, Pace>,
    size: Option<(Duration, u64)>,
}

impl Paces {
    /// The delay before the next attempt.
    pub(crate) fn pause(&self, member: NodeId, now: Duration) -> Duration {
        self.members.get(&member).map_or(Duration::ZERO, |pace| pace.next.saturating_sub(now))
    }

    /// Records a failure. Returns whether the operator should be informed, which happens once until the member has a
    /// snapshot.
    pub(crate) fn failed(&mut self, member: NodeId, why: Failure, now: Duration) -> bool {
        self.members.retain(|_, pace| now < pace.next + RECORD_LIFETIME);
        let most = if why == Failure::Away { MAX_DELAY_DISCONNECTED } else { MAX_DELAY };
        let fresh = || Pace { last: why, backoff: Backoff::new(FIRST_DELAY, most), next: now, told: false };
        let pace = self.members.entry(member).or_insert_with(fresh);
        if pace.last != why {
            *pace = Pace { told: pace.told, ..fresh() };
        }
        pace.next = now + pace.backoff.next_delay();
        let tells = why == Failure::Other && !pace.told;
        pace.told |= tells;
        tells
    }

    /// Records that the member has its snapshot.
    pub(crate) fn record_delivered(&mut self, member: NodeId) {
        self.members.remove(&member);
    }

    /// Records the size of a snapshot in bytes. If the disk of this node was full, it is the minimum.
    pub(crate) fn measured(&mut self, bytes: u64, now: Duration) {
        self.size = Some((now, bytes));
    }

    /// The expected size of the next snapshot; 0 if it is unknown.
    pub(crate) fn size(&self, now: Duration) -> u64 {
        self.size.filter(|(measured, _)| now < *measured + SIZE_LIFETIME).map_or(0, |(_, bytes)| bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: NodeId = NodeId::new(1);

    fn pauses(paces: &mut Paces, why: Failure, failures: usize) -> Vec<u128> {
        let mut now = Duration::from_secs(1_000);
        let step = |_| {
            paces.failed(ONE, why, now);
            let pause = paces.pause(ONE, now);
            now += pause;
            pause.as_millis()
        };
        (0..failures).map(step).collect()
    }

    #[test]
    fn who_takes_none_is_asked_ever_less_often_until_it_takes_one() {
        let mut paces = Paces::default();
        let grows = [100, 200, 400, 800, 1_600, 3_200, 6_400, 10_000, 10_000];
        assert_eq!(pauses(&mut paces, Failure::Other, 9), grows);
        assert_eq!(paces.pause(NodeId::new(2), Duration::from_secs(1_000)), Duration::ZERO);
        paces.record_delivered(ONE);
        assert_eq!(paces.pause(ONE, Duration::from_secs(1_000)), Duration::ZERO);
        assert_eq!(pauses(&mut paces, Failure::Other, 2), [100, 200]);
    }

    #[test]
    fn who_comes_back_waits_for_a_second_at_most_and_then_begins_at_the_beginning() {
        let mut paces = Paces::default();
        assert_eq!(pauses(&mut paces, Failure::Away, 6), [100, 200, 400, 800, 1_000, 1_000]);
        assert_eq!(pauses(&mut paces, Failure::Other, 2), [100, 200]);
    }

    #[test]
    fn the_operator_is_told_once_of_each_member_and_anew_when_it_has_had_one() {
        let mut paces = Paces::default();
        let now = Duration::from_secs(5);
        assert!(!paces.failed(ONE, Failure::Away, now), "that is known");
        let mut told = || paces.failed(ONE, Failure::Other, now);
        assert_eq!([told(), told(), told()], [true, false, false]);
        assert!(paces.failed(NodeId::new(2), Failure::Other, now));
        paces.record_delivered(ONE);
        assert!(paces.failed(ONE, Failure::Other, now));
        // Members that are gone are removed.
        paces.failed(NodeId::new(2), Failure::Other, now + RECORD_LIFETIME + MAX_DELAY);
        assert_eq!(paces.members.len(), 1);
    }

    #[test]
    fn a_size_is_believed_for_a_while() {
        let mut paces = Paces::default();
        let now = Duration::from_secs(5);
        assert_eq!(paces.size(now), 0);
        paces.measured(7, now);
        assert_eq!((paces.size(now), paces.size(now + SIZE_LIFETIME)), (7, 0));
    }
}
