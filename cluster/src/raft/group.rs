//! Creates one Raft group of this node from its log, state machine, network, proposer and barrier.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftMetrics;
use openraft::storage::RaftStateMachine;
use openraft::{Config, Instant as _, Raft, SnapshotPolicy};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::answers::{OwnAnswers, TellsAnswers};
use super::backlog::Backlog;
use super::barrier::Barrier;
use super::compaction::{Compaction, Compactor, LogLimits, LogTail};
use super::elections::Elections;
use super::flush_times::FlushTimes;
use super::followers::FollowerLogs;
use super::holding::Proposals;
use super::leader::{Leader, own_read_index};
use super::leader_check::{Divergence, LeaderCheck};
use super::log_store::{Deferral, LogStore, Loss};
use super::membership::{has_vote, voters};
use super::network::{Network, Snapshots, dial};
use super::pacing::Pacing;
use super::proposer::{OnBatch, Proposer};
use super::search::LeaderSearch;
use super::service::{Serve, Service};
use super::spool::{Spool, remove_left_over};
use super::stream::leader::PurgedIndex;
use super::transfers::{Transfer, Transfers};
use super::types::{Group, RouteGroup};
use crate::blocking;
use crate::boxed;
use crate::disk::{Gate, SpaceLevel};
use crate::executor::LaneService;
use crate::link::Links;
use crate::link::frame::Lane;
use crate::node_id::{Incarnation, NodeId};
use crate::tick;

/// Maximum number of entries in one message to a follower. The log limits their size.
const MAX_PAYLOAD: u64 = 1_024;

/// Interval between two checks that there are links to all members.
const DIAL_INTERVAL: Duration = Duration::from_millis(250);

/// Time settings of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupTimes {
    /// Interval between two heartbeats of the leader.
    pub heartbeat: Duration,
    /// An election begins 1.5 to 2 times this duration after the last message of the leader.
    pub election: Duration,
}

impl Default for GroupTimes {
    fn default() -> Self {
        GroupTimes { heartbeat: Duration::from_millis(250), election: Duration::from_millis(800) }
    }
}

/// The parts of a group.
pub(crate) struct GroupParts<C: Group, M, S> {
    pub(crate) links: Arc<Links>,
    /// The incarnation with which this process has started.
    pub(crate) start: Incarnation,
    /// The directory for snapshots that are being sent or received.
    pub(crate) dir: PathBuf,
    pub(crate) times: GroupTimes,
    pub(crate) log: LogStore<C>,
    pub(crate) machine: M,
    pub(crate) applied: watch::Receiver<u64>,
    pub(crate) spool: S,
    /// Answers messages between members that are not part of Raft.
    pub(crate) members: Arc<dyn LaneService>,
    pub(crate) on_batch: OnBatch,
    /// Closed while the disk has too little space for this group. The group then pauses on this node.
    pub(crate) gate: Gate,
}

/// The interface of this node to one group.
pub struct GroupHandle<C: Group, M: RaftStateMachine<C>> {
    /// The handle of openraft.
    pub raft: Raft<C, M>,
    /// Proposes commands.
    pub proposer: Proposer<C>,
    /// Makes reads linearizable.
    pub barrier: Barrier,
    /// The index up to which this node has applied the log.
    pub applied: watch::Receiver<u64>,
    gate: Gate,
    leader_changes: Arc<AtomicU64>,
    /// Number of snapshots that could not be sent to a member.
    failures: Arc<AtomicU64>,
    transfers: Transfers,
    flushes: Arc<AtomicU64>,
    pub(crate) flush_times: Arc<FlushTimes>,
    /// Decides how much of the log is kept.
    pub(crate) compaction: Arc<Mutex<Compaction>>,
    /// Reports that this node has lost entries that it had acknowledged.
    pub(crate) loss: Loss,
    /// Reports that this node has committed entries that a quorum lacks.
    pub(crate) divergence: Divergence,
    /// Finds the leader while this node has no seat.
    pub(crate) search: LeaderSearch,
    pub(crate) elections: Elections,
}

impl<C: Group, M: RaftStateMachine<C>> Clone for GroupHandle<C, M> {
    fn clone(&self) -> Self {
        let raft = self.raft.clone();
        let proposer = self.proposer.clone();
        let leader_changes = self.leader_changes.clone();
        GroupHandle {
            raft,
            proposer,
            barrier: self.barrier.clone(),
            applied: self.applied.clone(),
            gate: self.gate.clone(),
            leader_changes,
            failures: self.failures.clone(),
            transfers: self.transfers.clone(),
            flushes: self.flushes.clone(),
            flush_times: self.flush_times.clone(),
            compaction: self.compaction.clone(),
            loss: self.loss.clone(),
            divergence: self.divergence.clone(),
            search: self.search.clone(),
            elections: self.elections.clone(),
        }
    }
}

/// The state of a group whose leader is this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Leadership {
    /// The term.
    pub term: u64,
    /// The time since a majority last confirmed the leader; `None` before the first time.
    pub acked: Option<Duration>,
}

/// The metrics of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupNumbers {
    /// `routes` or `store`.
    pub name: &'static str,
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
    /// The term.
    pub term: u64,
    /// The index of the last entry in this node's log.
    pub last_log: u64,
    /// The index of the last entry that this node has applied.
    pub applied: u64,
    /// The voters.
    pub voters: Vec<NodeId>,
    /// The learners.
    pub learners: Vec<NodeId>,
    /// Whether this node is the leader.
    pub is_leader: bool,
    /// How often this node has seen a new leader.
    pub leader_changes: u64,
    /// Number of linearizable reads that wait for the next request to the leader.
    pub reads_waiting: u64,
    /// How often this node, as the leader, could not send a snapshot to a connected member.
    pub snapshot_failures: u64,
    /// How often this process has flushed the log.
    pub flushes: u64,
}

/// Why a group cannot be started.
#[derive(Debug, thiserror::Error)]
#[error("the {group} group cannot be started: {why}")]
pub struct GroupError {
    /// The name of the group.
    pub group: &'static str,
    /// The reason.
    pub why: String,
}

impl<C: Group, M: RaftStateMachine<C>> GroupHandle<C, M> {
    /// Starts a group on the present runtime.
    pub(crate) async fn start<S>(parts: GroupParts<C, M, S>) -> Result<(Self, Arc<dyn Serve>), GroupError>
    where
        S: Spool<C>,
        M: RaftStateMachine<C, SnapshotData = S::Data> + TellsAnswers<C::R>,
    {
        let GroupParts {
            links,
            start,
            dir,
            times,
            log,
            mut machine,
            applied,
            spool,
            members,
            on_batch,
            gate,
        } = parts;
        let failed = |why: String| GroupError { group: C::NAME, why };
        let config = config::<C>(times).validate().map_err(|error| failed(error.to_string()))?;
        let left = dir.clone();
        let removed = blocking::run(move || remove_left_over(&left)).await;
        removed.map_err(|error| failed(error.to_string()))?.map_err(|error| failed(error.to_string()))?;

        let is_store = C::LANE == Lane::Store;
        // A copy of the store must leave the space free that other data may need.
        let space = if is_store { gate.for_more(SpaceLevel::Enough) } else { gate.clone() };
        let failures = Arc::new(AtomicU64::new(0));
        let compaction = Compaction::for_group::<C>();
        let transfers = Transfers::default();
        let purged = PurgedIndex::default();
        let snapshots = Snapshots {
            spool: spool.clone(),
            dir: dir.clone(),
            space,
            paces: Arc::default(),
            compaction: compaction.clone(),
            failures: failures.clone(),
            transfers: transfers.clone(),
            purged: purged.clone(),
        };

        // The route table is read without asking the leader.
        let pacing = if is_store { Pacing::lazy() } else { Pacing::immediate() };
        let elections = Elections::new(times.election, log.has_vote());
        let followers = Arc::<Mutex<FollowerLogs>>::default();
        let network = Network {
            links: links.clone(),
            snapshots,
            pacing: pacing.clone(),
            elections: elections.clone(),
            followers: followers.clone(),
        };

        let answers = OwnAnswers::new(links.node(), start);
        machine.tell_answers(answers.clone());
        let loss = log.loss();
        let appended_bytes = log.appended_bytes();
        let flushes = log.flushes();
        let deferral = log.deferral();
        let flush_times = log.flush_times();
        let files = log.files();
        let raft = Raft::new(links.node(), Arc::new(config), network, log, machine);
        let raft = raft.await.map_err(|error| failed(error.to_string()))?;
        let metrics = raft.metrics();
        purged.get_or_init(|| Box::new(move || metrics.borrow_watched().purged.as_ref().map(|id| id.index)));

        let compactor = Compactor {
            raft: raft.clone(),
            links: links.clone(),
            compaction: compaction.clone(),
            log: files,
            appended_bytes,
            snapshot_file: S::FILE.map(|file| dir.join(file)),
            space: gate.for_more(SpaceLevel::Enough),
        };
        boxed::spawn(links.supervisor().finite("raft_compaction", compactor.run()));

        let leader_changes = Arc::new(AtomicU64::new(0));
        let following = follow(
            raft.clone(),
            links.clone(),
            leader_changes.clone(),
            elections.clone(),
            followers,
            deferral,
        );
        boxed::spawn(links.supervisor().finite("raft_members", following));

        let search = LeaderSearch::default();
        let proposals = Proposals::start(raft.clone(), pacing.clone(), links.supervisor());
        let leader = Leader {
            raft: raft.clone(),
            links: links.clone(),
            gate: gate.clone(),
            search: search.clone(),
            proposals: proposals.clone(),
        };
        // Changes of routes return only when they are in this node's own table. Reads of the store pass the barrier instead.
        let proposer =
            Proposer::start(leader.clone(), answers, (!is_store).then(|| applied.clone()), on_batch);
        let barrier = Barrier::start(leader, applied.clone());

        let incoming = Mutex::new(HashMap::new());
        let divergence = Divergence::default();
        let service = Service {
            raft: raft.clone(),
            spool,
            dir,
            members,
            incoming,
            gate: gate.clone(),
            hears: Arc::default(),
            takes_in: Arc::default(),
            received: Mutex::default(),
            compaction: compaction.clone(),
            loss: loss.clone(),
            leader_check: LeaderCheck::new(divergence.clone()),
            backlog: Backlog::new(applied.clone()),
            pacing,
            proposals,
            elections: elections.clone(),
        };

        let handle = GroupHandle {
            raft,
            proposer,
            barrier,
            applied,
            gate,
            leader_changes,
            failures,
            transfers,
            flushes,
            flush_times,
            compaction,
            loss,
            divergence,
            search,
            elections,
        };
        Ok((handle, Arc::new(service)))
    }

    /// The leader, as far as this node knows.
    pub fn leader(&self) -> Option<NodeId> {
        self.raft.metrics().borrow_watched().current_leader
    }

    /// Whether a node votes in the latest membership that this node knows.
    pub fn is_voter(&self, node: NodeId) -> bool {
        has_vote(self.raft.metrics().borrow_watched().membership_config.membership(), node)
    }

    /// Whether the group is paused on this node, because its disk has too little space.
    pub(crate) fn is_paused(&self) -> bool {
        !self.gate.is_open()
    }

    /// Stops heartbeats and elections of this node while its disk has too little space, so that the others elect a
    /// leader among themselves.
    pub(crate) fn stand_aside_when_full(&self) {
        let own = self.raft.metrics().borrow_watched().id;
        let is_full =
            !self.gate.is_open() && self.metrics().membership_config.voter_ids().any(|id| id != own);
        let switches = self.raft.runtime_config();
        // Setting a switch wakes the group.
        if switches.is_elect_enabled() == is_full {
            switches.heartbeat(!is_full);
            switches.elect(!is_full);
        }
    }

    /// Transfers leadership to another voter, if this node is the leader and there is one. Returns when another node
    /// leads.
    pub(crate) async fn transfer_leadership(&self) {
        self.transfer_leadership_to(|_, _, _| true).await;
    }

    /// As [`GroupHandle::transfer_leadership`], to a voter that `may_lead` accepts. The arguments are its ID, the time since it
    /// was last heard, and the number of entries that it lacks.
    pub(crate) async fn transfer_leadership_to(&self, may_lead: impl Fn(NodeId, Duration, u64) -> bool) {
        let metrics = self.metrics();
        if metrics.current_leader != Some(metrics.id) {
            return;
        }

        let progress = metrics.replication.iter().flatten();
        let others = progress.filter(|(node, _)| **node != metrics.id);
        let voters: Vec<NodeId> = metrics.membership_config.voter_ids().collect();
        // Of the voters with the longest log, take the one that was heard last: a voter that is down itself cannot
        // take over.
        let silence = |node: &NodeId| {
            let heard = metrics.heartbeat.as_ref().and_then(|heartbeats| heartbeats.get(node)?.as_ref());
            heard.map_or(Duration::MAX, |heard| heard.elapsed())
        };
        let last = metrics.last_log_index.unwrap_or(0);
        let best = others
            .filter(|(node, matched)| {
                let lacks = last.saturating_sub(matched.as_ref().map_or(0, |id| id.index));
                voters.contains(node) && may_lead(**node, silence(node), lacks)
            })
            .max_by_key(|(node, matched)| ((*matched).clone(), Reverse(silence(node))));
        let Some((successor, _)) = best else { return };

        if self.raft.trigger().transfer_leader(*successor).await.is_err() {
            return;
        }
        let mut changes = self.raft.metrics();
        while self.leader().is_none_or(|leader| leader == metrics.id) {
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// How often this node has seen a new leader.
    pub fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Ordering::Relaxed)
    }

    /// The term, and the time since the last confirmation by a majority, if this node is the leader.
    pub(crate) fn leadership(&self) -> Option<Leadership> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if !metrics.state.is_leader() || metrics.current_leader != Some(metrics.id) {
            return None;
        }

        // openraft records a confirmation only when another member answers. A sole voter needs none.
        let memberships = [&metrics.membership_config, &metrics.committed_membership_config];
        let is_alone = memberships.iter().map(|stored| stored.membership()).all(|membership| {
            has_vote(membership, metrics.id) && voters(membership).all(|voter| voter == metrics.id)
        });
        let acked = metrics.last_quorum_acked.as_ref().map(|instant| instant.elapsed());
        let acked = if is_alone { Some(Duration::ZERO) } else { acked };
        Some(Leadership { term: metrics.current_term, acked })
    }

    /// The index up to which a linearizable read must have applied the log. Works only on the leader, while its lease
    /// is valid. The index includes all entries of earlier leaders.
    ///
    /// # Errors
    /// The reason, if the index is not known.
    pub(crate) async fn read_index(&self) -> Result<u64, String> {
        own_read_index(&self.raft).await.map_err(|error| error.to_string())
    }

    /// Writes an entry as the leader in its present term, without repeating the attempt.
    ///
    /// # Errors
    /// The reason why the entry may not have been written.
    pub(crate) async fn write_once(&self, batch: C::D) -> Result<(), String> {
        self.raft.client_write(batch).await.map(|_| ()).map_err(|error| error.to_string())
    }

    /// The sets of voters that each need a majority: two during a joint change, and the earlier ones until a change is committed.
    pub(crate) fn majorities(&self) -> Vec<BTreeSet<NodeId>> {
        let metrics = self.metrics();
        let memberships = [&metrics.membership_config, &metrics.committed_membership_config];
        memberships.into_iter().flat_map(|stored| stored.membership().get_joint_config().clone()).collect()
    }

    /// The metrics of the group.
    pub fn numbers(&self) -> GroupNumbers {
        let metrics = self.metrics();
        let mut voter_ids = Vec::from_iter(voters(metrics.membership_config.membership()));
        voter_ids.sort_unstable();
        voter_ids.dedup();

        GroupNumbers {
            name: C::NAME,
            leader: self.search.leader(metrics.current_leader),
            term: metrics.current_term,
            last_log: metrics.last_log_index.unwrap_or(0),
            applied: *self.applied.borrow(),
            voters: voter_ids,
            learners: metrics.membership_config.membership().non_write_voter_ids().collect(),
            is_leader: metrics.current_leader == Some(metrics.id),
            leader_changes: self.leader_changes(),
            reads_waiting: self.barrier.waiting() as u64,
            snapshot_failures: self.failures.load(Ordering::Relaxed),
            flushes: self.flushes.load(Ordering::Relaxed),
        }
    }

    /// The number of entries that the slowest voter lacks; 0 unless this node is the leader.
    pub(crate) fn follower_lag(&self) -> u64 {
        let metrics = self.metrics();
        if metrics.current_leader != Some(metrics.id) {
            return 0;
        }

        // A new leader knows nothing about a voter until that responds, which must not look like an empty log.
        let voters: Vec<NodeId> = metrics.membership_config.voter_ids().collect();
        let progress = metrics.replication.iter().flatten().filter(|(node, _)| voters.contains(node));
        let slowest = progress.filter_map(|(_, matched)| matched.as_ref().map(|id| id.index)).min();
        slowest.map_or(0, |index| metrics.last_log_index.unwrap_or(0).saturating_sub(index))
    }

    /// The size and age of this node's log. This is cheap.
    pub fn log_tail(&self) -> LogTail {
        self.compaction.lock().tail
    }

    /// The snapshots that members need; empty unless this node is the leader.
    pub fn transfers(&self) -> Vec<Transfer> {
        self.leadership().map(|_| self.transfers.list()).unwrap_or_default()
    }

    /// The present metrics of openraft.
    pub fn metrics(&self) -> RaftMetrics<C> {
        self.raft.metrics().borrow_watched().clone()
    }
}

impl<M: RaftStateMachine<RouteGroup>> GroupHandle<RouteGroup, M> {
    /// Whether this node has applied an entry that it wrote as the leader of `term`, and so all entries of earlier leaders.
    pub(crate) fn has_applied_own_entry(&self, term: u64) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.last_applied.is_some_and(|id| (id.leader_id.term, id.leader_id.node_id) == (term, metrics.id))
    }
}

/// Counts changes of the leader, measures the delay of timers, and connects to all members. A node that only follows needs
/// the connections too: it sends proposals, and may need votes. Also tracks which members must flush their entries. Ends with the group.
async fn follow<C: Group, M: RaftStateMachine<C>>(
    raft: Raft<C, M>,
    links: Arc<Links>,
    changes: Arc<AtomicU64>,
    elections: Elections,
    followers: Arc<Mutex<FollowerLogs>>,
    deferral: Deferral,
) {
    // The other metrics change many times with each commit.
    let mut metrics = raft.server_metrics();
    let mut known = None;
    loop {
        let (membership, leader) = {
            let metrics = metrics.borrow_watched();
            (metrics.membership_config.clone(), metrics.current_leader)
        };
        if leader.is_some() && leader != known {
            changes.fetch_add(1, Ordering::Relaxed);
            known = leader;
        }

        for (node, member) in membership.membership().nodes() {
            dial::<C>(&links, *node, member);
        }
        let changed_at = membership.log_id().as_ref().map_or(0, |id| id.index);
        followers.lock().set_voters(voters(membership.membership()), changed_at);
        // A learner of `store` is only about to gain a seat, or has just lost one.
        if C::LANE == Lane::Routes {
            let applied = applied_as_learner::<C>(&raft.metrics().borrow_watched());
            deferral.set_learner_at(applied);
        }

        let due = tick::next(DIAL_INTERVAL);
        // These metrics also change with each message of the leader.
        while let Ok(changed) = tokio::time::timeout_at(due, metrics.changed()).await {
            if changed.is_err() {
                return;
            }
            let now = metrics.borrow_watched();
            let is_same =
                now.current_leader == leader && now.membership_config.log_id() == membership.log_id();
            if !is_same || tokio::time::Instant::now() >= due {
                break;
            }
        }

        if tokio::time::Instant::now() >= due {
            elections.record_delay(due.elapsed());
        }
    }
}

/// The applied index, if this node has no vote.
fn applied_as_learner<C: Group>(metrics: &RaftMetrics<C>) -> Option<u64> {
    let memberships = [&metrics.membership_config, &metrics.committed_membership_config];
    let votes = memberships.iter().any(|stored| has_vote(stored.membership(), metrics.id));
    if votes { None } else { metrics.last_applied.as_ref().map(|id| id.index) }
}

fn config<C: Group>(times: GroupTimes) -> Config {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let limits = LogLimits::default();

    // A follower that has just confirmed entries needs no heartbeat. openraft wants the longest gap below the shortest election
    // timeout. The leader of `routes` sends all heartbeats, because its leases shrink with the age of the last confirmation.
    let slack = millis(times.election / 2).saturating_sub(millis(times.heartbeat).saturating_add(1));
    let heartbeat_pause = if C::LANE == Lane::Store { slack.min(millis(times.heartbeat / 2)) } else { 0 };

    Config {
        cluster_name: C::NAME.to_owned(),
        heartbeat_interval: millis(times.heartbeat),
        heartbeat_min_interval: Some(heartbeat_pause),
        // A follower first waits until the lease of its leader is over, which takes the maximum timeout, and then for
        // a random timeout: 1.5 to 2 times `election` in all.
        election_timeout_min: millis(times.election / 2),
        election_timeout_max: millis(times.election),
        max_payload_entries: MAX_PAYLOAD,
        replication_lag_threshold: limits.snapshot_entries + limits.kept_entries,
        // `compaction.rs` takes snapshots and deletes entries.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // A node that was disconnected must not depose the leader when it returns.
        enable_pre_vote: Some(true),
        // A learner loses its deferred entries in a crash, and gets them again.
        // A voter that has lost entries is refused before openraft sees its replies (`network.rs`). If one is not
        // detected, this setting keeps openraft's leader from panicking, or from repeating its requests without end.
        allow_log_reversion: Some(true),
        // After a restart, a leader may not know the commit index any more, so it has to be elected again.
        enable_leader_restore: Some(false),
        // For `leased_read_index`.
        enable_local_lease_read: Some(true),
        ..Config::default()
    }
}
