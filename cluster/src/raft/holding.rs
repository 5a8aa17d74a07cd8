//! Passes the proposals that reach the leader to Raft. While several nodes write to `store`, it holds them briefly.
//!
//! Each node batches only its own commands, so the same traffic on more nodes arrives in more and smaller batches. Proposals that are
//! submitted together remain separate entries, but share one *round*: one flush, one exchange with the followers and one apply on every
//! replica. Two rules hold them:
//!
//! - While other nodes write often, an occasional proposal waits a moment for one of theirs ([`History::should_hold`]).
//! - While the replicas are short of CPU, the leader spaces its rounds, also for nodes that propose back to back
//!   ([`History::next_round`]). A round of a few commands costs more than its commands, so fewer rounds leave CPU for more users.
//!
//! Proposals keep their order. To its proposer, a held proposal is like one that is delayed in the network: it fails if this node is
//! no longer the leader, and its [origin](crate::origin) ensures that it is applied once.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use openraft::Raft;
use openraft::errors::{ClientWriteError, Fatal, RaftError};
use openraft::raft::{WriteOption, WriteResponse};
use openraft::storage::RaftStateMachine;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use super::pacing::Pacing;
use super::types::Group;
use crate::boxed;
use crate::link::frame::Lane;
use crate::node_id::NodeId;
use crate::supervisor::Supervisor;

/// The longest time for which an occasional proposal is held. Timers add about a millisecond.
const HOLD_DELAY: Duration = Duration::from_millis(3);
/// A node that proposes again this soon after its response has commands queued, or a client that waits for each write. This covers a
/// round trip between zones and the time for which a proposer lingers.
const BUSY_GAP: Duration = Duration::from_millis(10);
/// Proposals are held only if other nodes have made [`MIN_RECENT_PROPOSALS`] in this time. At a lower rate, fewer than one in five
/// would be joined by another, which does not justify the delay.
const RATE_WINDOW: Duration = Duration::from_millis(400);
const MIN_RECENT_PROPOSALS: usize = 20;

/// The longest interval between the starts of two spaced rounds.
const MAX_SPACING: Duration = Duration::from_millis(25);
/// Rounds are spaced by this multiple of their delay.
const SPACING_FACTOR: u32 = 4;
/// A round's *delay* is its duration beyond this multiple of the fastest one. Even with idle processors, it may wait for the round
/// before it.
const UNLOADED_FACTOR: u32 = 2;
/// The fastest round is remembered for this long, because the disks or the distances between the replicas may change.
const FASTEST_ROUND_MEMORY: Duration = Duration::from_mins(10);
/// Fewer responses within [`RATE_WINDOW`] say nothing about the load.
const MIN_RECENT_RESPONSES: usize = 8;
/// Batches of this average [`weight`] are not spaced. They already make good use of their rounds, and their senders probably wait for
/// each commit: fair queuing would respond to the longer commits with smaller batches.
const FULL_BATCH_WEIGHT: usize = 16;
/// A command has a weight of one, and one more for each this many bytes.
const BYTES_PER_WEIGHT: usize = 2_048;
/// A spaced round waits only while the nodes that it lacks have written one part in this many of the recent weight.
const AWAITED_DIVISOR: usize = 5;

/// The number of proposals that are remembered.
const HISTORY_LENGTH: usize = 64;
/// Maximum number of queued proposals, and of those that are submitted together. Each node has only one in flight.
const MAX_PROPOSALS: usize = 64;

type Written<C> = Result<WriteResponse<C>, RaftError<C, ClientWriteError<C>>>;

struct Proposal<C: Group> {
    node: NodeId,
    batch: C::D,
    reply: oneshot::Sender<Written<C>>,
}

/// The queue of proposals to this node's Raft. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Proposals<C: Group>(mpsc::Sender<Proposal<C>>);

impl<C: Group> Proposals<C> {
    /// Starts the background task on the runtime of the group.
    pub(crate) fn start<M: RaftStateMachine<C>>(
        raft: Raft<C, M>,
        pacing: Pacing,
        supervisor: &Supervisor,
    ) -> Self {
        let (sender, mut queue) = mpsc::channel(MAX_PROPOSALS);
        boxed::spawn(supervisor.finite("raft_proposals", async move {
            let history = Arc::new(Mutex::new(History::default()));
            while let Some(first) = queue.recv().await {
                let proposals = gather(first, &mut queue, &history).await;
                submit(&raft, proposals, &pacing, &history).await;
            }
        }));
        Proposals(sender)
    }

    /// Writes a batch of `node` to the log, and returns when it is applied. If the future is dropped while the batch is held, the
    /// batch is discarded.
    pub(crate) async fn write(&self, node: NodeId, batch: C::D) -> Written<C> {
        let (reply, written) = oneshot::channel();
        let queued = self.0.send(Proposal { node, batch, reply }).await;
        queued.map_err(|_| RaftError::Fatal(Fatal::Stopped))?;
        written.await.unwrap_or(Err(RaftError::Fatal(Fatal::Stopped)))
    }
}

/// Collects the proposals that are submitted together with `first`.
async fn gather<C: Group>(
    first: Proposal<C>,
    queue: &mut mpsc::Receiver<Proposal<C>>,
    history: &Mutex<History>,
) -> Vec<Proposal<C>> {
    let began = Instant::now();
    let mut nodes = vec![first.node];
    let mut proposals = vec![first];

    while proposals.len() < MAX_PROPOSALS {
        let held_until = match C::LANE {
            Lane::Store => history.lock().held_until(&nodes, began, Instant::now()),
            _ => None,
        };
        let next = match held_until {
            Some(until) => timeout_at(until, queue.recv()).await.unwrap_or(None),
            None => queue.try_recv().ok(),
        };
        let Some(next) = next else { break };
        nodes.push(next.node);
        proposals.push(next);
    }

    proposals.retain(|proposal| !proposal.reply.is_closed());
    proposals
}

/// Passes proposals to Raft in one call, and responds to them in the background.
async fn submit<C: Group, M: RaftStateMachine<C>>(
    raft: &Raft<C, M>,
    proposals: Vec<Proposal<C>>,
    pacing: &Pacing,
    history: &Arc<Mutex<History>>,
) {
    if proposals.is_empty() {
        return;
    }

    let mut batches = Vec::with_capacity(proposals.len());
    let mut waiting = Vec::with_capacity(proposals.len());
    for Proposal { node, batch, reply } in proposals {
        history.lock().record_submission(node, weight::<C>(&batch), Instant::now());
        batches.push(batch);
        waiting.push((node, reply));
    }

    // After an error, the group has stopped. The callers notice that the senders of their replies are dropped.
    let Ok(mut results) = raft.client_write_many(batches, WriteOption::default()).await else { return };

    let history = Arc::clone(history);
    let respond = async move {
        for (node, reply) in waiting {
            let Some(Ok(written)) = results.next().await else { return };
            history.lock().record_response(node, written.is_ok(), Instant::now());
            // An error means that the caller has timed out, or has found its replies in its own state machine.
            let _ = reply.send(written.map_err(RaftError::APIError));
        }
    };
    let pacing = pacing.clone();
    boxed::spawn(async move { pacing.hedge(respond).await });
}

/// The work in a batch, in units of a short command.
fn weight<C: Group>(batch: &C::D) -> usize {
    C::commands(batch).iter().map(|command| 1 + C::size(command) / BYTES_PER_WEIGHT).sum()
}

/// A proposal that was passed to Raft.
struct Submission {
    node: NodeId,
    weight: usize,
    submitted: Instant,
    responded: Option<Instant>,
}

/// A round that has committed its entries.
#[derive(Clone, Copy)]
struct Round {
    duration: Duration,
    ended: Instant,
}

/// PURE: the latest submissions. They decide whether proposals are held.
#[derive(Default)]
struct History {
    /// Oldest first.
    submissions: VecDeque<Submission>,
    fastest: Option<Round>,
}

impl History {
    fn record_submission(&mut self, node: NodeId, weight: usize, now: Instant) {
        if self.submissions.len() == HISTORY_LENGTH {
            self.submissions.pop_front();
        }
        self.submissions.push_back(Submission { node, weight, submitted: now, responded: None });
    }

    fn record_response(&mut self, node: NodeId, is_committed: bool, now: Instant) {
        let oldest = self.submissions.iter_mut().find(|it| it.node == node && it.responded.is_none());
        let Some(oldest) = oldest else { return };
        oldest.responded = Some(now);

        let duration = now - oldest.submitted;
        let is_replaced = |it: Round| duration <= it.duration || now >= it.ended + FASTEST_ROUND_MEMORY;
        if is_committed && self.fastest.is_none_or(is_replaced) {
            self.fastest = Some(Round { duration, ended: now });
        }
    }

    /// The submissions within [`RATE_WINDOW`].
    fn recent(&self, now: Instant) -> impl Iterator<Item = &Submission> {
        self.submissions.iter().rev().take_while(move |it| now < it.submitted + RATE_WINDOW)
    }

    /// Until when the proposals of `nodes` wait for others, if the first of them arrived at `began`.
    fn held_until(&self, nodes: &[NodeId], began: Instant, now: Instant) -> Option<Instant> {
        let briefly = self.should_hold(nodes, now).then(|| began + HOLD_DELAY);
        briefly.max(self.next_round(nodes, now))
    }

    /// When a round with the proposals of `nodes` may begin; `None` if it need not wait.
    ///
    /// Each node has one proposal in flight, so only other nodes can join. A lone writer therefore never waits, and neither does a node
    /// that writes far more than all others. If the clients of all nodes wait for their commits, the round begins when the last
    /// node has joined.
    fn next_round(&self, nodes: &[NodeId], now: Instant) -> Option<Instant> {
        let total: usize = self.recent(now).map(|it| it.weight).sum();
        let awaited: usize =
            self.recent(now).filter(|it| !nodes.contains(&it.node)).map(|it| it.weight).sum();
        let are_batches_full = total >= FULL_BATCH_WEIGHT * self.recent(now).count();
        if are_batches_full || awaited * AWAITED_DIVISOR < total {
            return None;
        }

        let due = self.submissions.back()?.submitted + self.spacing(now)?;
        (now < due).then_some(due)
    }

    /// The minimum interval between the starts of two rounds; `None` if it is not known.
    ///
    /// Only their delay counts. Slow disks and distant replicas make even the fastest round slow, while the processors may be idle. The
    /// median ignores a single stall.
    fn spacing(&self, now: Instant) -> Option<Duration> {
        let mut durations = Vec::with_capacity(HISTORY_LENGTH);
        durations.extend(self.recent(now).filter_map(|it| Some(it.responded? - it.submitted)));
        if durations.len() < MIN_RECENT_RESPONSES {
            return None;
        }

        let middle = durations.len() / 2;
        let (_, median, _) = durations.select_nth_unstable(middle);
        let delay = median.saturating_sub(self.fastest?.duration * UNLOADED_FACTOR);
        Some((delay * SPACING_FACTOR).min(MAX_SPACING))
    }

    /// Whether the proposals of `nodes` should wait a moment for one of another node, whatever the load.
    fn should_hold(&self, nodes: &[NodeId], now: Instant) -> bool {
        let could_join = |it: &&Submission| !nodes.contains(&it.node);
        !nodes.iter().any(|node| self.is_busy(*node, now))
            && self.recent(now).filter(could_join).count() >= MIN_RECENT_PROPOSALS
    }

    /// Whether `node` proposes back to back. Holding its proposals would lower its throughput, and delay a queued command twice.
    fn is_busy(&self, node: NodeId, now: Instant) -> bool {
        let latest = self.submissions.iter().rfind(|it| it.node == node);
        latest.is_some_and(|latest| latest.responded.is_none_or(|responded| now < responded + BUSY_GAP))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;
    use crate::raft::types::{StoreBatch, StoreGroup};

    const MILLISECOND: Duration = Duration::from_millis(1);

    /// Lets `nodes` take turns at 40 proposals, one in each `interval`.
    async fn history_of(nodes: &[u64], interval: Duration) -> History {
        let mut history = History::default();
        for node in nodes.iter().cycle().take(40) {
            history.record_submission(NodeId::new(*node), 1, Instant::now());
            history.record_response(NodeId::new(*node), true, Instant::now());
            sleep(interval).await;
        }
        history
    }

    fn holds(history: &History, nodes: &[u64]) -> bool {
        history.should_hold(&Vec::from_iter(nodes.iter().copied().map(NodeId::new)), Instant::now())
    }

    #[tokio::test(start_paused = true)]
    async fn a_proposal_is_held_only_while_other_nodes_write_often() {
        let history = history_of(&[1, 2, 3], 12 * MILLISECOND).await;
        assert!(holds(&history, &[1]) && holds(&history, &[4]));
        assert!(!holds(&history, &[1, 2, 3]), "no other node is writing");

        sleep(RATE_WINDOW).await;
        assert!(!holds(&history, &[1]), "the traffic has ended");
        assert!(!holds(&history_of(&[1, 2, 3], 50 * MILLISECOND).await, &[1]), "the traffic is light");
        assert!(!holds(&history_of(&[1], 12 * MILLISECOND).await, &[1]), "a lone writer never waits");
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_proposes_back_to_back_is_not_held_while_rounds_are_fast() {
        let mut history = history_of(&[1, 2, 3, 4], 12 * MILLISECOND).await;
        history.record_submission(NodeId::new(1), 1, Instant::now());
        sleep(2 * BUSY_GAP).await;
        assert!(!holds(&history, &[1]), "a replica may learn of a slow commit before the response is sent");

        history.record_response(NodeId::new(1), true, Instant::now());
        sleep(BUSY_GAP - MILLISECOND).await;
        assert!(!holds(&history, &[1]) && !holds(&history, &[2, 1]));
        assert!(holds(&history, &[2]));

        sleep(MILLISECOND).await;
        assert!(holds(&history, &[1]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_cluster_with_full_batches_holds_nothing() {
        let nodes = Vec::from_iter((1..=9).map(NodeId::new));
        let mut history = history_of(&[1], RATE_WINDOW).await;
        for _ in 0..50 {
            for node in &nodes {
                assert_eq!(history.held_until(&[*node], Instant::now(), Instant::now()), None);
                history.record_submission(*node, FULL_BATCH_WEIGHT, Instant::now());
            }
            sleep(15 * MILLISECOND).await;
            for node in &nodes {
                history.record_response(*node, true, Instant::now());
            }
            sleep(5 * MILLISECOND).await;
        }
        assert_eq!(history.submissions.len(), HISTORY_LENGTH);
    }

    /// Runs `count` rounds back to back. Each takes `millis`, and has a batch of each weight, from the nodes 1, 2 and so on.
    async fn run_rounds(history: &mut History, count: usize, weights: &[usize], millis: u32) {
        let nodes = || (1..).map(NodeId::new).zip(weights);
        for _ in 0..count {
            for (node, weight) in nodes() {
                history.record_submission(node, *weight, Instant::now());
            }
            sleep(millis * MILLISECOND).await;
            for (node, _) in nodes() {
                history.record_response(node, true, Instant::now());
            }
        }
    }

    /// A cluster whose rounds took 1 ms at first, and now take `millis`.
    async fn slowed_cluster(weights: &[usize], millis: u32) -> History {
        let mut history = History::default();
        run_rounds(&mut history, 1, weights, 1).await;
        run_rounds(&mut history, 30, weights, millis).await;
        history
    }

    /// The milliseconds for which proposals of `nodes` would wait from now.
    fn wait_ms(history: &History, nodes: &[u64]) -> u128 {
        let nodes = Vec::from_iter(nodes.iter().copied().map(NodeId::new));
        let now = Instant::now();
        history.held_until(&nodes, now, now).map_or(0, |until| (until - now).as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn the_more_rounds_are_delayed_the_further_they_are_spaced() {
        for (duration_ms, spacing_ms) in [(1, 1), (2, 2), (4, 8), (6, 16), (10, 25), (25, 25), (40, 40)] {
            let history = slowed_cluster(&[1, 1, 1], duration_ms).await;
            assert_eq!(
                u128::from(duration_ms) + wait_ms(&history, &[1]),
                spacing_ms,
                "rounds of {duration_ms} ms"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_spaced_round_waits_only_for_nodes_that_write_a_good_share() {
        let history = slowed_cluster(&[1, 1, 1], 10).await;
        assert_eq!(wait_ms(&history, &[1, 2]), 15);
        assert_eq!(wait_ms(&history, &[1, 2, 3]), 0, "all writers have joined");
        assert_eq!(wait_ms(&slowed_cluster(&[1], 10).await, &[1]), 0, "a lone writer never waits");
        assert_eq!(wait_ms(&slowed_cluster(&[9, 1, 1], 10).await, &[1]), 0, "a busy sender keeps its pace");
    }

    #[tokio::test(start_paused = true)]
    async fn steadily_slow_disks_and_a_single_stall_space_no_rounds() {
        let mut history = History::default();
        history.record_submission(NodeId::new(1), 1, Instant::now());
        history.record_response(NodeId::new(1), false, Instant::now());
        run_rounds(&mut history, 30, &[1, 1, 1], 10).await;
        assert_eq!(wait_ms(&history, &[1]), 0, "a refusal is not a fast round");

        let mut history = slowed_cluster(&[1, 1, 1], 1).await;
        run_rounds(&mut history, 1, &[1, 1, 1], 200).await;
        run_rounds(&mut history, 1, &[1, 1, 1], 1).await;
        assert_eq!(wait_ms(&history, &[1]), 0);

        let mut history = slowed_cluster(&[1, 1, 1], 10).await;
        sleep(FASTEST_ROUND_MEMORY).await;
        run_rounds(&mut history, 30, &[1, 1, 1], 10).await;
        assert_eq!(wait_ms(&history, &[1]), 0, "the disks have become slower");
    }

    #[tokio::test(start_paused = true)]
    async fn a_loaded_leader_submits_back_to_back_proposals_in_one_round() {
        let [one, two, three] = [1, 2, 3].map(NodeId::new);
        let loaded = async || slowed_cluster(&[1, 1, 1], 10).await;
        assert_eq!(first_submission(loaded().await, &[2, 1], None).await, (vec![two, one], 15 * MILLISECOND));
        assert_eq!(
            first_submission(loaded().await, &[2, 1, 3], None).await,
            (vec![two, one, three], 4 * MILLISECOND)
        );
    }

    /// Gathers proposals of `nodes` that arrive 2 ms apart. Returns the nodes of the first submission, and its delay.
    async fn first_submission(
        history: History,
        nodes: &[u64],
        abandoned: Option<u64>,
    ) -> (Vec<NodeId>, Duration) {
        let (sender, mut queue) = mpsc::channel::<Proposal<StoreGroup>>(MAX_PROPOSALS);
        let mut callers = Vec::new();
        let arrive = async {
            for node in nodes {
                let (reply, written) = oneshot::channel();
                if abandoned != Some(*node) {
                    callers.push(written);
                }
                let proposal = Proposal { node: NodeId::new(*node), batch: StoreBatch::default(), reply };
                assert!(sender.send(proposal).await.is_ok());
                sleep(2 * MILLISECOND).await;
            }
        };
        let leader = async {
            let first = queue.recv().await.unwrap();
            let began = Instant::now();
            let proposals = gather(first, &mut queue, &Mutex::new(history)).await;
            (Vec::from_iter(proposals.iter().map(|proposal| proposal.node)), began.elapsed())
        };
        tokio::join!(arrive, leader).1
    }

    #[tokio::test(start_paused = true)]
    async fn held_proposals_are_submitted_together_in_order_and_in_time() {
        let busy_cluster = async || history_of(&[1, 2, 3, 4, 5, 6], 12 * MILLISECOND).await;
        let [one, two] = [1, 2].map(NodeId::new);
        assert_eq!(
            first_submission(busy_cluster().await, &[2, 1, 3], None).await,
            (vec![two, one], HOLD_DELAY)
        );
        assert_eq!(first_submission(busy_cluster().await, &[2, 1], Some(2)).await, (vec![one], HOLD_DELAY));
        assert_eq!(first_submission(History::default(), &[2, 1], None).await, (vec![two], Duration::ZERO));

        // A busy node takes the held proposals with it.
        let mut history = busy_cluster().await;
        history.record_submission(one, 1, Instant::now());
        assert_eq!(first_submission(history, &[2, 1], None).await, (vec![two, one], 2 * MILLISECOND));
    }
}
