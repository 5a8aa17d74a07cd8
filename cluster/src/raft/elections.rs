//! When this node may vote, and when it may begin an election.
//!
//! openraft begins one after a fixed time. On slow nodes this deposes a leader that is only late, and each election then ends the
//! previous one before its votes are in. So a node waits longer while its own timers are late, and after each election without a result.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The longest wait. With the default times, an election after it still ends before leases are lost.
const MAX_PATIENCE_IN_ELECTIONS: u32 = 5;
/// The wait grows by the sum of about this many delays of the node's timers.
const DELAY_SAMPLES: u32 = 8;

/// After handing over its leadership, a node leaves the elections to the others for this many timeouts. openraft would let it campaign
/// first if its successor fails, although it is probably stopping.
const HANDOVER_IN_ELECTIONS: u32 = 2;

/// The recent elections of one group. Clones share one state.
#[derive(Clone)]
pub(crate) struct Elections {
    /// As [`GroupTimes::election`](super::GroupTimes::election).
    timeout: Duration,
    /// A voter promises its leader not to vote for `timeout`, and the leader answers reads alone meanwhile. A restart forgets that.
    votes_from: Instant,
    state: Arc<Mutex<State>>,
}

struct State {
    /// When a leader was last heard, or a vote was last requested or granted.
    active_at: Instant,
    /// The last term with an election, and the number of elections since a leader was heard.
    term: u64,
    undecided: u32,
    delays: Duration,
    /// Number of requests of a leader that are being answered.
    answering: usize,
    /// A term in which this node has got votes, and the time since which these voters have confirmed no earlier leader.
    predecessor: Option<(u64, Instant)>,
    /// When a leader last announced a transfer, and when this node last did.
    transfer_at: Option<Instant>,
    own_transfer_at: Option<Instant>,
}

impl Elections {
    /// `has_voted` says whether an earlier process has left a vote.
    pub(crate) fn new(timeout: Duration, has_voted: bool) -> Self {
        let now = Instant::now();
        let state = State {
            active_at: now,
            term: 0,
            undecided: 0,
            delays: Duration::ZERO,
            answering: 0,
            predecessor: None,
            transfer_at: None,
            own_transfer_at: None,
        };
        let votes_from = if has_voted { now + timeout } else { now };
        Elections { timeout, votes_from, state: Arc::new(Mutex::new(state)) }
    }

    pub(crate) fn may_vote(&self) -> bool {
        Instant::now() >= self.votes_from
    }

    pub(crate) fn may_begin(&self) -> bool {
        let state = self.state.lock();
        let patience = self.timeout * state.undecided.max(1) + state.delays;
        state.answering == 0
            && state.own_transfer_at.is_none_or(|at| at.elapsed() >= self.timeout * HANDOVER_IN_ELECTIONS)
            && state.active_at.elapsed() >= patience.min(self.timeout * MAX_PATIENCE_IN_ELECTIONS)
    }

    /// Runs the `answer` to a request of a leader. It waits for the disk, and the leader sends no further heartbeat meanwhile.
    pub(crate) async fn answer_leader<T>(&self, answer: impl Future<Output = T>) -> T {
        struct Answering<'a>(&'a Mutex<State>);
        impl Drop for Answering<'_> {
            fn drop(&mut self) {
                let mut state = self.0.lock();
                (state.answering, state.undecided, state.active_at) =
                    (state.answering - 1, 0, Instant::now());
            }
        }
        self.state.lock().answering += 1;
        let _answering = Answering(&self.state);
        answer.await
    }

    /// Records that this node has requested or granted a vote.
    pub(crate) fn record_election(&self, term: u64) {
        let mut state = self.state.lock();
        state.undecided += u32::from(term > state.term);
        (state.term, state.active_at) = (term.max(state.term), Instant::now());
    }

    /// Records that a leader, which `is_own` if it is this node, has announced a transfer. That releases its voters from their promise.
    pub(crate) fn record_transfer(&self, is_own: bool) {
        let mut state = self.state.lock();
        state.transfer_at = Some(Instant::now());
        if is_own {
            state.own_transfer_at = state.transfer_at;
        }
    }

    /// Records a vote for this node. The voter has heard no leader for a while, unless a leader has just released it.
    pub(crate) fn record_vote(&self, term: u64, is_transfer: bool) {
        let mut state = self.state.lock();
        let now = Instant::now();
        let follows_transfer =
            state.transfer_at.is_some_and(|at| now < at + self.timeout * MAX_PATIENCE_IN_ELECTIONS);
        let since =
            if is_transfer || follows_transfer { now } else { now.checked_sub(self.timeout).unwrap_or(now) };
        state.predecessor = state.predecessor.max(Some((term, since)));
    }

    /// Records that a timer has expired this much too late. A single pause of the process counts little.
    pub(crate) fn record_delay(&self, delay: Duration) {
        let mut state = self.state.lock();
        state.delays = state.delays - state.delays / DELAY_SAMPLES + delay.min(self.timeout);
    }

    /// For the leader of `term`: no majority has confirmed an earlier leader for at least this time.
    pub(crate) fn since_predecessor(&self, term: u64) -> Duration {
        let predecessor = self.state.lock().predecessor.filter(|(won, _)| *won == term);
        predecessor.map_or(Duration::ZERO, |(_, since)| since.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    /// The whole seconds until an election may begin.
    async fn wait(elections: &Elections) -> u64 {
        let began = Instant::now();
        while !elections.may_begin() {
            tokio::time::advance(TIMEOUT).await;
        }
        began.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn a_restarted_voter_keeps_the_promise_to_its_leader() {
        assert!(Elections::new(TIMEOUT, false).may_vote());
        let elections = Elections::new(TIMEOUT, true);
        assert!(!elections.may_vote());
        assert_eq!(wait(&elections).await, 1);
        assert!(elections.may_vote());
    }

    #[tokio::test(start_paused = true)]
    async fn each_election_without_a_result_gives_the_next_one_more_time() {
        let elections = Elections::new(TIMEOUT, false);
        for (term, seconds) in [(1, 1), (1, 1), (2, 2), (3, 3), (4, 4), (5, 5), (6, 5)] {
            elections.record_election(term);
            assert_eq!(wait(&elections).await, seconds, "term {term}");
        }
        elections.answer_leader(async {}).await;
        assert_eq!(wait(&elections).await, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_failed_transfer_the_old_leader_campaigns_last_and_assumes_no_silence() {
        for (is_own, seconds) in [(false, 1), (true, 2)] {
            let elections = Elections::new(TIMEOUT, false);
            elections.record_transfer(is_own);
            assert_eq!(wait(&elections).await, seconds);
            elections.record_vote(2, false);
            assert_eq!(elections.since_predecessor(2), Duration::ZERO);
            tokio::time::advance(TIMEOUT * 10).await;
            elections.record_vote(3, false);
            assert_eq!(elections.since_predecessor(3), TIMEOUT);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_node_does_not_blame_its_leader() {
        let elections = Elections::new(TIMEOUT, false);
        let flush = async {
            tokio::time::advance(TIMEOUT * 10).await;
            assert!(!elections.may_begin());
        };
        elections.answer_leader(flush).await;
        (0..20).for_each(|_| elections.record_delay(TIMEOUT / 4));
        assert_eq!(wait(&elections).await, 3);
    }
}
