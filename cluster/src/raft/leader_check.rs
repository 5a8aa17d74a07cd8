//! Compares this node's committed log with each new leader's.
//!
//! Raft guarantees that they match, so openraft assumes it. But a voter that returns from an old disk snapshot has forgotten its
//! promises, and can help to elect a leader that lacks committed entries. openraft would then continue after entries that differ.

use std::cmp::Ordering;

use openraft::Raft;
use openraft::alias::{LogIdOf, VoteOf};
use openraft::entry::RaftEntry as _;
use openraft::errors::Fatal;
use openraft::raft::AppendEntriesRequest;
use openraft::storage::RaftStateMachine;
use openraft::vote::{RaftLeaderId as _, RaftVote as _};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::types::Group;
use crate::bugs::Bug;

/// The state of a leader's log, as its request reveals it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaderLog {
    /// It contains this node's committed entries, provided that the group accepts the request.
    Same,
    /// The request does not tell.
    Unknown,
    /// It lacks an entry that this node has committed.
    Different,
}

/// Signals that a quorum has a log without entries that this node has committed. Clones share one state.
#[derive(Clone, Default)]
pub(crate) struct Divergence(watch::Sender<bool>);

impl Divergence {
    pub(crate) fn report(&self) {
        self.0.send_replace(true);
    }

    /// Returns once it was reported.
    pub(crate) async fn wait(&self) {
        // The channel stays open, since this value owns a sender.
        let _reported = self.0.subscribe().wait_for(|is_reported| *is_reported).await.is_ok();
    }
}

/// The result for the latest leader. All later commits come from that leader or a successor, so one comparison is enough.
pub(crate) struct LeaderCheck<C: Group> {
    known: Mutex<Option<(VoteOf<C>, LeaderLog)>>,
    divergence: Divergence,
}

impl<C: Group> LeaderCheck<C> {
    pub(super) fn new(divergence: Divergence) -> Self {
        LeaderCheck { known: Mutex::new(None), divergence }
    }

    /// Examines a request before the group gets it. The caller refuses it if the result is [`LeaderLog::Different`].
    ///
    /// # Errors
    /// The group has stopped.
    pub(super) async fn examine<M: RaftStateMachine<C>>(
        &self,
        raft: &Raft<C, M>,
        request: &AppendEntriesRequest<C>,
    ) -> Result<LeaderLog, Fatal<C>> {
        if Bug::LogsNotCompared.is_active() {
            return Ok(LeaderLog::Unknown);
        }

        let log = match self.known_log(&request.vote) {
            Some(log) => log,
            None => {
                let (vote, committed) = raft
                    .with_raft_state(|state| (state.vote_ref().clone(), state.local_committed().cloned()))
                    .await?;
                // A deposed leader may lack committed entries. The group rejects its request.
                let is_current = request.vote.leader_id() >= vote.leader_id();
                if is_current { compare(committed.as_ref(), request) } else { LeaderLog::Unknown }
            }
        };

        if log == LeaderLog::Different {
            self.record(request.vote.clone(), log);
            // Until then the leader may be the one that differs from the majority, which will elect another.
            if has_quorum(request) {
                self.divergence.report();
            }
        }
        Ok(log)
    }

    /// Remembers the result for the leader with this vote.
    pub(super) fn record(&self, vote: VoteOf<C>, log: LeaderLog) {
        if log != LeaderLog::Unknown {
            *self.known.lock() = Some((vote, log));
        }
    }

    fn known_log(&self, vote: &VoteOf<C>) -> Option<LeaderLog> {
        let known = self.known.lock();
        known.as_ref().filter(|(leader, _)| leader == vote).map(|(_, log)| *log)
    }
}

/// PURE: compares the log ids in a request with this node's last committed one.
fn compare<C: Group>(committed: Option<&LogIdOf<C>>, request: &AppendEntriesRequest<C>) -> LeaderLog {
    let Some(committed) = committed else { return LeaderLog::Same };

    let entries = request.entries.iter().map(|entry| entry.log_id());
    for id in request.prev_log_id.clone().into_iter().chain(entries) {
        match id.index.cmp(&committed.index) {
            // Within one log, the leaders of the entries never decrease.
            Ordering::Less if id < *committed => {}
            Ordering::Equal if id == *committed => return LeaderLog::Same,
            Ordering::Less | Ordering::Equal => return LeaderLog::Different,
            // openraft compares this id itself.
            Ordering::Greater => return LeaderLog::Same,
        }
    }
    LeaderLog::Unknown
}

/// PURE: whether the leader has committed an entry of its own term, which proves that a quorum has its log.
fn has_quorum<C: Group>(request: &AppendEntriesRequest<C>) -> bool {
    request.leader_commit.as_ref().is_some_and(|id| id.leader_id == request.vote.leader_id().to_committed())
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use openraft::alias::EntryOf;
    use openraft::impls::leader_id_adv::LeaderId;

    use super::*;
    use crate::node_id::NodeId;
    use crate::raft::StoreGroup;

    fn id(term: u64, index: u64) -> LogIdOf<StoreGroup> {
        LogIdOf::<StoreGroup>::new(LeaderId { term, node_id: NodeId::new(1) }, index)
    }

    /// A request of term 9, with the entries after the first of `ids`.
    fn request(ids: &[(u64, u64)]) -> AppendEntriesRequest<StoreGroup> {
        let mut ids = ids.iter().map(|(term, index)| id(*term, *index));
        AppendEntriesRequest {
            vote: VoteOf::<StoreGroup>::new_committed(9, NodeId::new(1)),
            prev_log_id: ids.next(),
            entries: ids
                .map(|log_id| EntryOf::<StoreGroup> { log_id, payload: EntryPayload::Blank })
                .collect(),
            leader_commit: None,
        }
    }

    #[test]
    fn a_leader_without_the_committed_entry_is_noticed_whether_its_log_is_shorter_or_longer() {
        let compared = |ids: &[(u64, u64)]| compare(Some(&id(3, 10)), &request(ids));
        assert_eq!(compared(&[(3, 6), (9, 7)]), LeaderLog::Different);
        assert_eq!(compared(&[(2, 9), (2, 10), (9, 11)]), LeaderLog::Different);
        assert_eq!(compared(&[(3, 9), (3, 10), (9, 11)]), LeaderLog::Same);
        assert_eq!(compared(&[(9, 11)]), LeaderLog::Same);
        assert_eq!(compared(&[(2, 5), (3, 6)]), LeaderLog::Unknown);
        assert_eq!(compared(&[]), LeaderLog::Unknown);
    }

    #[test]
    fn only_a_commit_in_the_leaders_own_term_proves_a_quorum() {
        let with_commit = |leader_commit| has_quorum(&AppendEntriesRequest { leader_commit, ..request(&[]) });
        assert_eq!([None, Some(id(8, 5)), Some(id(9, 6))].map(with_commit), [false, false, true]);
    }
}
