//! Writes the commands of a node to the log, in batches. While one batch is being written, the next one collects
//! commands. If many commands arrive at the same time, a batch collects for some milliseconds after its first
//! command.
//!
//! A node sends one batch at a time. Each batch has a number, so it is applied once, even if it is sent several times
//! before there is a reply. The node need not be a member of the group.
//!
//! If nobody waits for a command of `store` any more, because its future was dropped or its deadline has passed, it
//! is not put into a batch, and a batch of such commands is not sent again. Otherwise a node that was paused would
//! apply them after newer changes, perhaps after changes that another node has made in its place. The next batch has
//! a higher number, after which the group ignores the earlier one. Only the last attempt cannot be undone: it may be
//! in the log already, or reach it before the next batch does.
//!
//! | queue                              | limit     | when full                            |
//! |------------------------------------|-----------|--------------------------------------|
//! | commands that wait for their batch | [`QUEUE`] | callers wait, up to their deadline   |

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use openraft::storage::RaftStateMachine;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::answers::OwnAnswers;
use super::leader::Leader;
use super::types::Group;
use crate::store_log::UNHURRIED_WAIT;

/// Maximum number of commands that wait for their batch.
pub const QUEUE: usize = 16_384;
/// Approximate maximum size of a batch in bytes. A larger command is a batch of its own.
const MAX_BYTES: usize = 64 << 10;
/// Maximum size of a command in bytes. The step of a chat room cannot be split, and can contain the largest message twice.
const MAX_COMMAND_BYTES: usize = 4 << 20;

/// After a batch with this many commands, the next commands are expected to arrive together too.
const BUSY_BATCH_COMMANDS: usize = 4;
/// The longest time for which a batch then waits for them.
const GATHER_DELAY: Duration = Duration::from_millis(4);

/// Whether a command starts a batch at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// A client waits for the command.
    Now,
    /// The command waits a moment for an urgent one, so that both share the writes to the disks of all nodes.
    Unhurried,
}

/// Why a command has no reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The group has no leader, or none that answers. The command has no effect.
    #[error("the {0} group has no reachable leader")]
    NotTaken(&'static str),
    /// The command was sent, but there is no reply. It may still take effect.
    #[error("the {0} group did not answer in time")]
    Unknown(&'static str),
    /// The command is too large for the log.
    #[error("the command is too large for the log")]
    Unfit,
    /// The node stops.
    #[error("the node is stopping")]
    Stopped,
}

/// Called after each batch that has a reply, with the number of commands and the duration.
pub(crate) type OnBatch = Box<dyn Fn(usize, Duration) + Send + Sync>;

/// Whether a command is part of a batch or was given up. The first of the two decides.
#[derive(Debug, Clone, Default)]
struct Stage(Arc<AtomicU8>);

impl Stage {
    const WAITING: u8 = 0;
    const TAKEN: u8 = 1;
    const GIVEN_UP: u8 = 2;

    /// Makes the command part of a batch. Returns `false` if it was given up before.
    fn take(&self) -> bool {
        self.leave(Stage::TAKEN)
    }

    /// Gives the command up. Returns `false` if it is part of a batch already.
    fn give_up(&self) -> bool {
        self.leave(Stage::GIVEN_UP)
    }

    fn is_given_up(&self) -> bool {
        self.0.load(Ordering::SeqCst) == Stage::GIVEN_UP
    }

    fn leave(&self, for_: u8) -> bool {
        self.0.compare_exchange(Stage::WAITING, for_, Ordering::SeqCst, Ordering::SeqCst).is_ok()
    }
}

/// Exists while a caller waits for a command. Dropping it gives the command up, if that is still possible.
struct Wanted(Stage);

impl Drop for Wanted {
    fn drop(&mut self) {
        self.0.give_up();
    }
}

struct Job<C: Group> {
    command: C::Command,
    urgency: Urgency,
    stage: Stage,
    /// The time after which the command is not put into a batch any more.
    until: Option<Instant>,
    /// `None` if nobody waits for the reply.
    reply: Option<oneshot::Sender<C::Reply>>,
}

/// Proposes the commands of one node. Cheap to clone.
#[derive(Clone)]
pub struct Proposer<C: Group> {
    jobs: mpsc::Sender<Job<C>>,
}

impl<C: Group> Proposer<C> {
    /// Starts a proposer. `answers` contains the replies to its own batches, and `on_batch` is called after each batch.
    /// With `applied`, the index up to which this node has applied the log, replies wait for that. Must be called on
    /// the runtime of the group.
    pub(crate) fn start<M: RaftStateMachine<C>>(
        leader: Leader<C, M>,
        answers: OwnAnswers<C::R>,
        applied: Option<watch::Receiver<u64>>,
        on_batch: OnBatch,
    ) -> Self {
        let (jobs, queue) = mpsc::channel(QUEUE);
        let own = Proposer { jobs };
        let supervisor = leader.links.supervisor().clone();
        let worker = Worker { leader, answers, number: 0, applied, on_batch };
        tokio::spawn(supervisor.finite("raft_writes", worker.run(queue, own.jobs.downgrade())));
        own
    }

    /// Proposes a command. Returns its reply when it is committed and, for `routes`, applied on this node. If the future
    /// is dropped, a command of `store` is given up unless it is part of a batch already. A command of `routes` takes
    /// effect in any case. Commands keep their order, whatever their urgency.
    ///
    /// # Errors
    /// [`ProposeError`].
    pub(crate) async fn propose(
        &self,
        urgency: Urgency,
        command: C::Command,
        deadline: Duration,
    ) -> Result<C::Reply, ProposeError> {
        if C::size(&command) > MAX_COMMAND_BYTES {
            return Err(ProposeError::Unfit);
        }

        let (reply, mut answer) = oneshot::channel();
        let stage = Stage::default();
        let until = C::GIVES_UP.then(|| Instant::now() + deadline);
        let job = Job { command, urgency, stage: stage.clone(), until, reply: Some(reply) };
        let _wanted = C::GIVES_UP.then(|| Wanted(stage.clone()));
        let all = async {
            self.jobs.send(job).await.map_err(|_| ProposeError::Stopped)?;
            (&mut answer).await.map_err(|_| match &stage {
                stage if stage.give_up() => ProposeError::Stopped,
                stage if stage.is_given_up() => ProposeError::NotTaken(C::NAME),
                _ => ProposeError::Unknown(C::NAME),
            })
        };

        match tokio::time::timeout(deadline, all).await {
            Ok(result) => result,
            Err(_) if stage.give_up() => Err(ProposeError::NotTaken(C::NAME)),
            Err(_) => {
                // Close the channel before the last check. A reply that has just arrived is returned; after a later
                // one, the command is undone.
                answer.close();
                answer.try_recv().map_err(|_| ProposeError::Unknown(C::NAME))
            }
        }
    }
}

struct Worker<C: Group, M: RaftStateMachine<C>> {
    leader: Leader<C, M>,
    answers: OwnAnswers<C::R>,
    /// The number of the last batch.
    number: u64,
    applied: Option<watch::Receiver<u64>>,
    on_batch: OnBatch,
}

/// The data to undo a command, and the receiver of its reply.
type Waiting<C> = (<C as Group>::Trace, Option<oneshot::Sender<<C as Group>::Reply>>);

/// A batch and the receivers of its replies.
struct Gathered<C: Group> {
    commands: Vec<C::Command>,
    waiting: Vec<Waiting<C>>,
    /// The time after which nobody waits for the batch any more; `None` if there is no limit.
    until: Option<Instant>,
}

impl<C: Group> Gathered<C> {
    fn new() -> Self {
        Gathered { commands: Vec::new(), waiting: Vec::new(), until: None }
    }

    /// Adds a command, unless it was given up or its time has passed.
    fn take(&mut self, job: Job<C>, now: Instant) {
        let Job { command, stage, until, reply, .. } = job;
        if until.is_some_and(|until| until <= now) {
            stage.give_up();
        }
        if !stage.take() {
            return;
        }
        self.until =
            if self.commands.is_empty() { until } else { self.until.zip(until).map(|(a, b)| a.max(b)) };
        self.waiting.push((C::trace(&command), reply));
        self.commands.push(command);
    }
}

/// PURE: the number of commands that the next batch waits for, given the number in the previous batch and the number that were queued
/// at its end. Clients that get replies together write again together. Without waiting, they would alternate in two half-empty batches,
/// and each batch costs all nodes a write to disk.
///
/// A quarter of the previous commands need not return. A batch often has a single chat beside those of busy senders, and fair queuing
/// keeps adjusting its window. Waiting for every one of them would then stall all clients of the node for the whole [`GATHER_DELAY`].
fn expected_commands(previous: usize, queued: usize) -> usize {
    if previous < BUSY_BATCH_COMMANDS || queued >= previous { 0 } else { previous - previous / 4 + queued }
}

impl<C: Group, M: RaftStateMachine<C>> Worker<C, M> {
    async fn run(mut self, mut queue: mpsc::Receiver<Job<C>>, own: mpsc::WeakSender<Job<C>>) {
        let mut held = None::<Job<C>>;
        let mut previous = 0;
        loop {
            let expected = expected_commands(previous, queue.len() + usize::from(held.is_some()));
            let mut gathers_until = None;
            let first = match held.take() {
                Some(job) => job,
                None => match queue.recv().await {
                    Some(job) => job,
                    None => return,
                },
            };

            let mut gathered = Gathered::new();
            let mut bytes = 0;
            let mut urgent = 0;
            let due = Instant::now() + UNHURRIED_WAIT;
            let mut next = Some(first);
            while let Some(job) = next.take() {
                bytes += C::size(&job.command);
                if bytes > MAX_BYTES && !gathered.commands.is_empty() {
                    held = Some(job);
                    break;
                }
                if job.urgency == Urgency::Now {
                    gathers_until.get_or_insert_with(|| Instant::now() + GATHER_DELAY);
                    urgent += 1;
                }
                gathered.take(job, Instant::now());
                if gathered.commands.len() < C::MAX_COMMANDS {
                    next = match gathers_until {
                        Some(_) if urgent >= expected => queue.try_recv().ok(),
                        until => {
                            tokio::time::timeout_at(until.unwrap_or(due), queue.recv()).await.unwrap_or(None)
                        }
                    };
                }
            }

            // Unhurried commands say nothing about clients that will write again.
            previous = urgent;
            if !gathered.commands.is_empty() {
                self.submit(gathered, &own).await;
            }
        }
    }

    async fn submit(&mut self, gathered: Gathered<C>, own: &mpsc::WeakSender<Job<C>>) {
        let began = Instant::now();
        let count = gathered.commands.len();
        self.number += 1;
        let batch = match C::batch(self.answers.origin(self.number), gathered.commands) {
            Ok(batch) => batch,
            Err(error) => {
                // The callers notice that the sender of their reply is dropped.
                tracing::error!(group = C::NAME, %error, "cannot encode a raft batch: its commands fail");
                return;
            }
        };

        let answered = tokio::select! {
            answered = self.leader.propose(batch, gathered.until) => answered,
            // The leader's reply may be lost with the leader.
            replies = self.answers.of(self.number) => Some((0, replies)),
        };
        let Some((index, replies)) = answered else {
            tracing::debug!(group = C::NAME, "batch abandoned: all its callers have timed out");
            return;
        };

        let took = began.elapsed();
        (self.on_batch)(count, took);
        let waiting = gathered.waiting;
        let applied = self.applied.clone();
        let own = own.clone();
        // The next batch need not wait until this one is applied here.
        tokio::spawn(async move {
            if let Some(mut applied) = applied
                && applied.wait_for(|applied| *applied >= index).await.is_err()
            {
                return;
            }
            for ((trace, waiter), reply) in waiting.into_iter().zip(C::replies(replies)) {
                let Some(waiter) = waiter else { continue };
                let Err(reply) = waiter.send(reply) else { continue };
                if let Some(command) = C::undo(trace, &reply)
                    && let Some(jobs) = own.upgrade()
                {
                    // There is no deadline, because otherwise the table would keep a session that nobody has. An
                    // error means that the node stops.
                    let urgency = Urgency::Now;
                    let stage = Stage::default();
                    let _ = jobs.send(Job { command, urgency, stage, until: None, reply: None }).await;
                }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_gathers_only_where_more_are_to_be_expected() {
        assert_eq!(expected_commands(BUSY_BATCH_COMMANDS - 1, 0), 0, "a single client does not wait");
        assert_eq!(expected_commands(BUSY_BATCH_COMMANDS, 0), BUSY_BATCH_COMMANDS - 1, "one may not return");
        assert_eq!(expected_commands(9, 8), 15);
        assert_eq!(expected_commands(9, 9), 0, "as many are there already");
    }
}
