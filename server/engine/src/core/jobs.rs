//! Periodic work. A [`Job`] declares its name, interval and scope; this module schedules its rounds and reports their results.
//!
//! Nodes learn of a membership change at different times, so two may briefly do the same work, and a round can be cancelled at any
//! `await`. Rounds must be idempotent. `housekeeping.rs` lists the jobs that delete, and decides when they may.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{debug, warn};

use althing_cluster::backoff::Backoff;
use althing_cluster::supervisor::{RESTART_BACKOFF, catch_panic};
use althing_cluster::tick;
use althing_storage::StorageError;

use super::context::NodeContext;
use super::housekeeping;

/// How long a job may fail before this is logged. A few rounds fail whenever a cluster starts or elects a leader.
const QUIET_PERIOD: Duration = Duration::from_secs(10);
/// Interval between two warnings about a job that keeps failing.
const WARNING_INTERVAL: Duration = Duration::from_mins(10);

/// The shortest interval whose ticks coincide with those of other periodic checks.
const TICK: Duration = Duration::from_millis(250);

/// The nodes that run a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Every node, even without a lease.
    EveryNode,
    /// The live node with the lowest ID. It also runs a round when it takes over, and after the loss of any node.
    OneNode,
    /// Every node with a lease, for the accounts, rooms or outboxes that `host_of` assigns to it. It also runs a round whenever the
    /// shares may have changed. `shares.rs` lets one node list the rows for all.
    Share,
}

impl Scope {
    /// Whether `node` runs the jobs of this scope now.
    pub fn includes(self, node: &NodeContext) -> bool {
        match self {
            Scope::EveryNode => true,
            Scope::OneNode => node.lease.holds() && node.routes.first_up() == Some(node.node_id),
            Scope::Share => node.lease.holds(),
        }
    }

    /// The delay between checks of the membership, and before a retry. Users are waiting while a share is taken over.
    fn check_interval(self) -> Duration {
        Duration::from_millis(if self == Scope::Share { 250 } else { 1_000 })
    }
}

/// When the next round is due, according to a round that has not failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// After the job's interval.
    Interval,
    /// After this delay.
    After(Duration),
    /// The round could not begin, for example because the node has no lease. It is retried, and not counted.
    NotReady,
}

/// Periodic work.
#[derive(Debug, Clone, Copy)]
pub struct Job {
    name: &'static str,
    interval: Duration,
    scope: Scope,
    is_cleanup: bool,
}

impl Job {
    /// A job that starts immediately, and is retried within a second. `interval` is the delay after a successful round.
    pub const fn new(name: &'static str, interval: Duration, scope: Scope) -> Self {
        Job { name, interval, scope, is_cleanup: false }
    }

    /// A job that nobody waits for. Its first round and its retries also wait for `interval`, and membership changes add no rounds.
    pub const fn cleanup(name: &'static str, interval: Duration, scope: Scope) -> Self {
        Job { name, interval, scope, is_cleanup: true }
    }

    /// Calls `round` whenever it is due on this node. A panic is a failure that is retried with backoff. Never returns.
    pub async fn run(self, node: &NodeContext, mut round: impl AsyncFnMut() -> anyhow::Result<Next>) {
        node.metrics.upkeep.add_job(self.name);
        let due = Instant::now() + if self.is_cleanup { self.interval } else { Duration::ZERO };
        let mut runner = Runner { job: self, node, due, seen: None, warn_at: None, panics: RESTART_BACKOFF };
        loop {
            runner.wait().await;
            let delay = runner.attempt(Box::pin(round())).await;
            // Frequent jobs share their ticks. A delay that the round has chosen is exact.
            let is_frequent = delay == self.interval && (TICK..=4 * TICK).contains(&delay);
            runner.due = if is_frequent { tick::next(delay) } else { Instant::now() + delay };
        }
    }
}

/// The jobs whose last round on this node has failed, by name.
#[derive(Default)]
pub(crate) struct FailingJobs(Mutex<BTreeMap<&'static str, Failures>>);

/// Consecutive failed rounds of a job.
struct Failures {
    scope: Scope,
    first: Instant,
    last: Instant,
    error: String,
}

/// The last error of each job that this node is responsible for, and whose retries keep failing.
pub fn failing(node: &NodeContext) -> BTreeMap<&'static str, String> {
    let jobs = node.state::<FailingJobs>().0.lock();
    let lasting =
        jobs.iter().filter(|(_, job)| job.last >= job.first + QUIET_PERIOD && job.scope.includes(node));
    lasting.map(|(name, job)| (*name, job.error.clone())).collect()
}

/// Whether a round has failed because of a restore. A node without a replica learns of that only from the error.
fn is_due_to_restore(node: &NodeContext, error: &anyhow::Error) -> bool {
    node.storage.engine.is_restoring()
        || matches!(error.downcast_ref::<StorageError>(), Some(StorageError::Restoring))
}

/// The facts whose change makes a round due.
#[derive(PartialEq)]
struct Membership {
    losses: u64,
    /// For [`Scope::Share`]: the index at which the placement has last changed.
    placement_index: Option<u64>,
}

/// The state of a job on one node. It is not generic, so that it is compiled only once.
struct Runner<'a> {
    job: Job,
    node: &'a NodeContext,
    due: Instant,
    seen: Option<Membership>,
    /// While the job is failing: the time from which the next failure is a warning.
    warn_at: Option<Instant>,
    panics: Backoff,
}

impl Runner<'_> {
    /// Returns when a round is due.
    async fn wait(&mut self) {
        let node = self.node;
        let scope = self.job.scope;
        if self.job.is_cleanup || scope == Scope::EveryNode {
            sleep_until(self.due).await;
            while !scope.includes(node) {
                sleep(self.job.interval).await;
            }
            return;
        }

        loop {
            sleep_until(self.due.min(tick::next(scope.check_interval()))).await;
            while !scope.includes(node) {
                // A short suspension of the lease moves no share.
                self.seen.take_if(|_| scope == Scope::OneNode);
                tick::wait(scope.check_interval()).await;
            }

            let membership = Membership {
                losses: node.routes.losses() + node.lease.losses(),
                placement_index: (scope == Scope::Share).then(|| node.routes.placement_index()),
            };
            if self.seen.replace(membership) != self.seen || Instant::now() >= self.due {
                return;
            }
        }
    }

    /// Records the result of a round for [`failing`].
    fn record(&self, error: Option<String>) {
        let mut jobs = self.node.state::<FailingJobs>().0.lock();
        let last = Instant::now();
        let first = jobs.remove(self.job.name).map_or(last, |earlier| earlier.first);
        if let Some(error) = error {
            jobs.insert(self.job.name, Failures { scope: self.job.scope, first, last, error });
        }
    }

    /// Runs one round, and returns the delay until the next one.
    async fn attempt(&mut self, round: LocalBoxFuture<'_, anyhow::Result<Next>>) -> Duration {
        let (Job { name, interval, scope, is_cleanup }, node) = (self.job, self.node);
        let began = Instant::now();
        let retry = if is_cleanup { interval } else { scope.check_interval() };
        if housekeeping::holds_back(node, name) {
            self.record(None);
            return retry;
        }

        let had_lease = node.lease.holds();
        let replaced = async {
            while scope.includes(node) {
                tick::wait(scope.check_interval()).await;
            }
        };
        let result = tokio::select! {
            biased;
            result = catch_panic(name, round) => result,
            () = replaced, if scope == Scope::OneNode => return retry,
        };
        let result = match result {
            // A restore has its own health condition. That of an infrequent job would outlast it by hours.
            Ok(Err(error)) if is_due_to_restore(node, &error) => Ok(Ok(Next::NotReady)),
            result => result,
        };
        self.record(match &result {
            // Without a lease, the job is not the problem.
            Ok(Err(error)) if had_lease && node.lease.holds() => Some(format!("{error:#}")),
            Ok(_) => None,
            Err(_panic) => Some("it panicked, which is a bug".to_owned()),
        });
        match result {
            Ok(Ok(Next::NotReady)) => retry,
            Ok(Ok(next)) => {
                node.metrics.upkeep.job_succeeded(name, node.now());
                self.warn_at = None;
                self.panics = RESTART_BACKOFF;
                if let Next::After(delay) = next { delay } else { interval }
            }
            Ok(Err(error)) => {
                node.metrics.upkeep.job_failed(name);
                let error = format!("{error:#}");
                let warn_at = self.warn_at.get_or_insert(began + QUIET_PERIOD);
                // A node without a lease has already logged the cause.
                if !had_lease {
                    *warn_at = Instant::now() + QUIET_PERIOD;
                }
                if node.lease.holds() && (is_cleanup || Instant::now() >= *warn_at) {
                    *warn_at = Instant::now() + WARNING_INTERVAL;
                    warn!(task = name, error, "periodic job failed; it will be retried");
                } else {
                    debug!(task = name, error, "periodic job failed; it will be retried");
                }
                retry
            }
            Err(_panic) => {
                node.metrics.upkeep.job_failed(name);
                retry.max(self.panics.next_delay())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use althing_cluster::lease::Lease;
    use tokio::time::timeout;

    use super::*;

    const MINUTE: Duration = Duration::from_mins(1);

    /// The seconds at which rounds begin within 150 s. `result` gets the number of the round.
    async fn rounds(node: &NodeContext, job: Job, result: fn(usize) -> anyhow::Result<Next>) -> Vec<u64> {
        let began = Instant::now();
        let mut starts = Vec::new();
        let running = job.run(node, async || {
            starts.push(began.elapsed().as_secs());
            result(starts.len())
        });
        timeout(Duration::from_secs(150), running).await.unwrap_err();
        starts
    }

    #[tokio::test(start_paused = true)]
    async fn errors_are_retried_soon_and_panics_with_backoff() {
        let result = |round: usize| match round {
            1 => Err(anyhow::anyhow!("no quorum")),
            2 => Ok(Next::NotReady),
            3..=5 => panic!("on purpose"),
            6 => Ok(Next::After(Duration::from_secs(11))),
            _ => Ok(Next::Interval),
        };
        let node = crate::testing::context();
        let starts = rounds(&node, Job::new("test", MINUTE, Scope::OneNode), result).await;
        assert_eq!(starts, [0, 1, 2, 3, 5, 9, 20, 80, 140]);
        assert_eq!(rounds(&node, Job::cleanup("test", MINUTE, Scope::OneNode), result).await, [60, 120]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_restore_leaves_no_failing_job() {
        let node = crate::testing::context();
        let job = Job::cleanup("test", MINUTE, Scope::OneNode);
        assert_eq!(rounds(&node, job, |_| Err(StorageError::Restoring.into())).await, [60, 120]);
        assert!(failing(&node).is_empty());
        rounds(&node, job, |_| Err(StorageError::Busy.into())).await;
        assert!(failing(&node).contains_key("test"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_without_a_lease_runs_only_the_jobs_of_every_node() {
        let mut node = crate::testing::context();
        node.lease = Lease::none();
        for (scope, runs) in [(Scope::EveryNode, true), (Scope::OneNode, false), (Scope::Share, false)] {
            for job in [Job::new("test", MINUTE, scope), Job::cleanup("test", MINUTE, scope)] {
                assert_eq!(!rounds(&node, job, |_| Ok(Next::Interval)).await.is_empty(), runs, "{job:?}");
            }
        }
    }
}
