//! Executes tasks: those in order one after another, and each with a time limit.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::executor::{Begun, TaskExecutor, TaskRefusal, TaskSource};
use crate::link::LaneRuntimes;
use crate::link::counts::Counts;
use crate::link::server::Sender;
use crate::supervisor::Supervisor;
use crate::task::{ClusterTask, Reply, TaskRow};

/// Maximum number of tasks of one node that wait to be executed in order. Beyond it, reading from its connection
/// pauses.
pub(crate) const QUEUE: usize = 1024;

/// After a task of this size, the tasks of other nodes and the connections get a turn. The runtime counts only operations, so it would
/// run over a hundred of them in a row.
const LARGE_TASK_BYTES: usize = 16 << 10;

/// The receiver of a task's result.
pub(crate) enum Done {
    /// The node that has sent the task. It gets a reply or an acknowledgement.
    Remote {
        /// The sending node.
        sender: Arc<Sender>,
        /// The number of its frame.
        number: u64,
        /// Whether the frame is a request, which gets a reply.
        wants_reply: bool,
        /// Whether the task was executed in order, so that all earlier ones are done too.
        in_order: bool,
        /// The size of its frame's body.
        bytes: usize,
    },
    /// A caller on this node; `None` if nobody waits for the result.
    Local(Option<oneshot::Sender<Result<Reply, TaskRefusal>>>),
}

/// A task to be executed.
pub(crate) struct Job {
    pub(crate) source: TaskSource,
    pub(crate) task: Result<ClusterTask, TaskRefusal>,
    pub(crate) done: Done,
}

/// The data that all workers share.
#[derive(Clone)]
pub(crate) struct Runner {
    pub(crate) executor: Arc<dyn TaskExecutor>,
    /// Time limit for one task.
    pub(crate) limit: Duration,
    pub(crate) counts: Arc<Counts>,
    pub(crate) supervisor: Supervisor,
    pub(crate) runtimes: LaneRuntimes,
}

impl Runner {
    pub(crate) fn new(executor: Arc<dyn TaskExecutor>, limit: Duration, runtimes: LaneRuntimes) -> Self {
        Runner { executor, limit, counts: Arc::default(), supervisor: Supervisor::default(), runtimes }
    }

    /// Starts a worker that executes jobs in order. It ends when all senders are dropped.
    pub(crate) fn start(&self) -> mpsc::Sender<Job> {
        let (jobs, mut queue) = mpsc::channel::<Job>(QUEUE);
        let runner = self.clone();
        self.runtimes.tasks.spawn(self.supervisor.finite("link_worker", async move {
            while let Some(job) = queue.recv().await {
                let is_large = matches!(job.done, Done::Remote { bytes: LARGE_TASK_BYTES.., .. });
                runner.begin(job).await;
                if is_large {
                    tokio::task::yield_now().await;
                }
            }
        }));
        jobs
    }

    /// Executes a job and reports its result.
    pub(crate) async fn run(&self, job: Job) {
        let Job { source, task, done } = job;
        let task = match task {
            Ok(task) => task,
            Err(refusal) => return done.with(Err(refusal)),
        };
        let kind = task.row();
        let execute = async { self.executor.execute(source, task).await?.finish().await };
        let result = self.within(kind, execute).await;
        self.ended(kind, done, result);
    }

    /// Executes a job until the next one may start. Any remaining part runs in the background.
    async fn begin(&self, job: Job) {
        let Job { source, task, done } = job;
        let task = match task {
            Ok(task) => task,
            Err(refusal) => return done.with(Err(refusal)),
        };
        let kind = task.row();
        let begin = async { self.executor.execute(source, task).await };
        match self.within(kind, begin).await {
            Ok(Begun::Done(reply)) => self.ended(kind, done, Ok(reply)),
            Ok(Begun::Later(rest)) => {
                let runner = self.clone();
                tokio::spawn(async move {
                    let result = runner.within(kind, rest).await;
                    runner.ended(kind, done, result);
                });
            }
            Err(refusal) => self.ended(kind, done, Err(refusal)),
        }
    }

    fn ended(&self, kind: TaskRow, done: Done, result: Result<Reply, TaskRefusal>) {
        let result = match result {
            Ok(reply) if reply.row().tag != kind.tag => {
                let answered = reply.row().label;
                Err(TaskRefusal::Failed(format!("{} was answered as {answered}", kind.label)))
            }
            result => result,
        };
        self.counts.ran(kind, result.is_ok());
        done.with(result);
    }

    /// Runs a future with a time limit and catches panics: one task must not block the later ones of its node.
    async fn within<T>(
        &self,
        kind: TaskRow,
        run: impl Future<Output = Result<T, TaskRefusal>>,
    ) -> Result<T, TaskRefusal> {
        match timeout(self.limit, AssertUnwindSafe(run).catch_unwind()).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => {
                tracing::error!(task = kind.label, "task panicked");
                Err(TaskRefusal::Failed("it panicked".to_owned()))
            }
            Err(_) => {
                tracing::error!(task = kind.label, "a cluster task timed out and was cancelled");
                Err(TaskRefusal::Failed("it timed out".to_owned()))
            }
        }
    }
}

impl Done {
    /// Reports the result.
    fn with(self, result: Result<Reply, TaskRefusal>) {
        match self {
            Done::Remote { sender, number, wants_reply, in_order, bytes } => {
                sender.finished(number, wants_reply, in_order, bytes, result);
            }
            Done::Local(waiter) => {
                if let Some(waiter) = waiter {
                    // An error means that the deadline has passed and nobody waits.
                    let _ = waiter.send(result);
                }
            }
        }
    }
}
