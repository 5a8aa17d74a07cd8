//! PURE: the leader's part of leases: how long a lease it may grant, and which nodes it may declare down.
//!
//! A lease is measured from the time at which a majority last confirmed the leader, not from now. So a leader that
//! was deposed without noticing grants no lease that outlasts the waiting time of its successor.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::LeaseTimes;
use super::times::drift;
use crate::bugs::Bug;
use crate::node_id::{Incarnation, NodeId};

/// The leases that a leader has granted in its term. Times are those of [`boot_time`](super::boot_time).
#[derive(Debug)]
pub struct Granter {
    times: LeaseTimes,
    became_leader_at: Duration,
    /// No majority has confirmed an earlier leader after this time.
    predecessor_until: Duration,
    /// Whether the nodes that are up have been checked before.
    has_checked: bool,
    nodes: BTreeMap<NodeId, Known>,
}

#[derive(Debug, Clone, Copy)]
struct Known {
    /// The node is not declared down until T3 has passed since this time: the last grant, or the time at which this
    /// incarnation was first seen up.
    since: Duration,
    /// Whether this leader has granted a lease to the node.
    granted: bool,
    /// The incarnation that was up at the last check.
    up: Option<Incarnation>,
    /// The latest incarnation that was returned to be declared down. It gets no lease any more.
    condemned: Option<Incarnation>,
}

impl Granter {
    /// Creates the state of a leader whose term began at `became_leader_at`. It does not know the leases that its
    /// predecessor granted, so it waits a full T3 from then on.
    pub fn new(times: LeaseTimes, became_leader_at: Duration) -> Self {
        Granter {
            times,
            became_leader_at,
            predecessor_until: became_leader_at,
            has_checked: false,
            nodes: BTreeMap::new(),
        }
    }

    /// Records that no earlier leader was confirmed for this time before the term began. So their leases end that much sooner.
    pub(crate) fn after_silence(self, silence: Duration) -> Self {
        Granter { predecessor_until: self.became_leader_at.saturating_sub(silence), ..self }
    }

    /// The length of a lease for this incarnation of `node`, counted from when the node sent its request: T1 minus
    /// the time since a majority last confirmed the leader. `None` if nothing remains, or if this incarnation is to
    /// be declared down.
    pub fn grant(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        now: Duration,
        quorum_acked_at: Duration,
    ) -> Option<Duration> {
        let age = now.saturating_sub(quorum_acked_at);
        let left = self.times.suspend.checked_sub(age).filter(|left| !left.is_zero())?;
        let known = self.known(node);
        if known.condemned.is_some_and(|condemned| incarnation <= condemned) {
            return None;
        }
        known.since = known.since.max(now);
        known.granted = true;
        Some(left)
    }

    /// Returns the incarnations that may be declared down, of those that are `up` in the route table: those without a
    /// grant for T3, and those in `known_dead`, whose process has ended. The latter are returned only after the last
    /// grant of any leader has expired: a firewall may refuse connections too, and must not end a lease.
    ///
    /// The returned incarnations get no lease from this leader any more. A later incarnation of the node does.
    pub(crate) fn down_candidates(
        &mut self,
        now: Duration,
        up: impl IntoIterator<Item = (NodeId, Incarnation)>,
        known_dead: &BTreeSet<(NodeId, Incarnation)>,
    ) -> Vec<(NodeId, Incarnation)> {
        let LeaseTimes { suspend, down, .. } = self.times;
        let has_checked = std::mem::replace(&mut self.has_checked, true);
        let since_predecessor = now.saturating_sub(self.predecessor_until);

        let mut candidates = Vec::new();
        for (node, incarnation) in up {
            let known = self.known(node);
            if known.up != Some(incarnation) {
                // A new incarnation has had no time to request a lease. The incarnations of the first check may be
                // older than this leader's term, so their time runs from the beginning of the term.
                if has_checked {
                    known.since = known.since.max(now);
                }
                known.up = Some(incarnation);
            }

            let age = now.saturating_sub(known.since);
            let since_grant = if known.granted { age } else { since_predecessor };
            let dead = known_dead.contains(&(node, incarnation)) && since_grant >= suspend + drift(suspend);
            let is_hasty = Bug::NewLeaderDoesNotWait.is_active() && !known.granted;
            if dead || age >= down || is_hasty {
                known.condemned = known.condemned.max(Some(incarnation));
                candidates.push((node, incarnation));
            }
        }
        candidates
    }

    fn known(&mut self, node: NodeId) -> &mut Known {
        let known = Known { since: self.became_leader_at, granted: false, up: None, condemned: None };
        self.nodes.entry(node).or_insert(known)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADS_AT: u64 = 1_000;

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    fn leader() -> Granter {
        Granter::new(LeaseTimes::default(), seconds(LEADS_AT))
    }

    const A: (NodeId, Incarnation) = (NodeId::new(1), Incarnation(1));
    const B: (NodeId, Incarnation) = (NodeId::new(2), Incarnation(1));

    fn candidates(granter: &mut Granter, now: u64) -> Vec<(NodeId, Incarnation)> {
        granter.down_candidates(seconds(now), [A, B], &BTreeSet::new())
    }

    fn grant(
        granter: &mut Granter,
        (node, incarnation): (NodeId, Incarnation),
        now: u64,
    ) -> Option<Duration> {
        granter.grant(node, incarnation, seconds(now), seconds(now))
    }

    #[test]
    fn a_grant_is_as_long_as_the_last_word_of_a_quorum_is_fresh() {
        let mut granter = leader();
        for (acked, granted) in
            [(2_000, Some(3)), (1_999, Some(2)), (1_998, Some(1)), (1_997, None), (5, None)]
        {
            let got = granter.grant(A.0, A.1, seconds(2_000), seconds(acked));
            assert_eq!(got, granted.map(seconds), "{acked}");
        }
        let late = granter.grant(A.0, A.1, seconds(2_000), seconds(2_001));
        assert_eq!(late, Some(seconds(3)), "never longer than T1");
    }

    #[test]
    fn a_new_leader_waits_a_full_t3() {
        let mut granter = leader();
        for now in LEADS_AT..LEADS_AT + 10 {
            assert_eq!(candidates(&mut granter, now), [], "{now}");
        }
        assert_eq!(candidates(&mut granter, LEADS_AT + 10), [A, B]);
    }

    #[test]
    fn a_grant_is_safe_until_t3_after_it() {
        let mut granter = leader();
        assert_eq!(candidates(&mut granter, LEADS_AT), []);
        assert!(grant(&mut granter, A, LEADS_AT + 5).is_some());
        assert_eq!(candidates(&mut granter, LEADS_AT + 14), [B]);
        assert_eq!(candidates(&mut granter, LEADS_AT + 15), [A, B]);
    }

    #[test]
    fn a_refused_grant_saves_nobody() {
        let mut granter = leader();
        assert_eq!(granter.grant(A.0, A.1, seconds(LEADS_AT + 9), seconds(LEADS_AT)), None);
        assert_eq!(candidates(&mut granter, LEADS_AT + 10), [A, B]);
    }

    #[test]
    fn a_process_known_to_be_dead_goes_after_the_leases_of_the_predecessor_and_a_later_start_does_not() {
        let mut granter = leader().after_silence(seconds(1));
        let dead = BTreeSet::from([A]);
        assert_eq!(granter.down_candidates(seconds(LEADS_AT + 2), [A, B], &dead), []);
        assert_eq!(granter.down_candidates(seconds(LEADS_AT + 3), [A, B], &dead), [A]);
        let restarted = (A.0, Incarnation(2));
        assert_eq!(granter.down_candidates(seconds(LEADS_AT + 4), [restarted, B], &dead), []);
    }

    #[test]
    fn a_process_that_only_seems_dead_keeps_what_it_was_granted() {
        let mut granter = leader();
        let dead = BTreeSet::from([A]);
        assert_eq!(granter.down_candidates(seconds(LEADS_AT), [A], &BTreeSet::new()), []);
        assert!(grant(&mut granter, A, LEADS_AT + 1).is_some());
        assert_eq!(granter.down_candidates(seconds(LEADS_AT + 4), [A], &dead), [], "its clock may be slower");
        assert_eq!(
            granter.down_candidates(seconds(LEADS_AT + 4) + Duration::from_millis(100), [A], &dead),
            [A]
        );
    }

    #[test]
    fn what_was_given_out_as_down_gets_no_lease_until_it_is_another() {
        let mut granter = leader().after_silence(seconds(4));
        assert_eq!(granter.down_candidates(seconds(LEADS_AT), [A], &BTreeSet::from([A])), [A]);
        assert_eq!(grant(&mut granter, A, LEADS_AT + 1), None);
        assert!(grant(&mut granter, (A.0, Incarnation(2)), LEADS_AT + 1).is_some());
    }

    #[test]
    fn a_start_that_has_just_come_up_has_t3_for_its_first_lease() {
        let mut granter = leader();
        assert_eq!(granter.down_candidates(seconds(LEADS_AT), [A], &BTreeSet::new()), []);
        assert!(grant(&mut granter, A, LEADS_AT + 1).is_some());
        // The node restarts and another one joins, long after their last grants.
        let restarted = (A.0, Incarnation(2));
        for now in LEADS_AT + 100..LEADS_AT + 110 {
            assert_eq!(granter.down_candidates(seconds(now), [restarted, B], &BTreeSet::new()), [], "{now}");
        }
        assert_eq!(
            granter.down_candidates(seconds(LEADS_AT + 110), [restarted], &BTreeSet::new()),
            [restarted]
        );
    }
}
