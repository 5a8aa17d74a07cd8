//! Runs the JavaScript of one plug-in on a thread of its own, because the engine cannot always be stopped.
//!
//! | file | content |
//! |---|---|
//! | `mod.rs` | the handle that callers use, each with its own deadline |
//! | `worker.rs` | the thread: its open calls, and the replacement of an engine that has hit a limit |
//! | `engine.rs` | one QuickJS runtime with the plug-in loaded |
//! | `budget.rs` | the limit on CPU time |
//! | `buffer.rs` | how bytes leave the engine |
//! | `prelude.js` | the object `plugin`, and which call the running code belongs to |
//! | `library.rs`, `web/` | the scripts that are loaded at first use: the web standards, and the other `.js` files |

mod budget;
mod buffer;
mod engine;
pub(crate) mod library;
#[cfg(test)]
mod tests;
mod worker;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};

use althing_engine::core::activity::Busy;
use althing_engine::core::priority::WorkPriority;

use crate::api::{Catalog, RequestError};
use crate::diagnostics::Diagnostics;
use crate::fixture::tracker;
use crate::manifest::Description;

/// The CPU time for which JavaScript may run without waiting for the node.
pub(crate) const CPU_LIMIT: Duration = Duration::from_millis(100);
/// The size of an engine's heap, in bytes.
const MEMORY_LIMIT: usize = 64 << 20;
/// The stack of the thread, of which JavaScript gets a quarter. Unused pages take no memory.
const STACK_BYTES: usize = 16 << 20;
/// After one piece of JavaScript has run for this long, calls fail without being queued.
const MAX_BUSY_TIME: Duration = Duration::from_secs(5);

/// A plug-in to be run.
pub(crate) struct Program {
    pub(crate) name: String,
    pub(crate) source: String,
    /// Including the secret ones.
    pub(crate) settings: BTreeMap<String, String>,
    pub(crate) domains: Vec<String>,
    pub(crate) catalog: &'static Catalog,
    /// The handlers that it has registered at its installation. `None` before that.
    pub(crate) expected: Option<Description>,
    /// Only in `althing plugin test`.
    pub(crate) fixture: Option<Arc<crate::fixture::Fixture>>,
}

/// Why a call has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Failure {
    /// An exception, with its stack trace.
    #[error("{0}")]
    Threw(String),
    #[error("it exceeded its CPU time limit")]
    Cpu,
    #[error("it exceeded its memory limit of {} MiB", MEMORY_LIMIT >> 20)]
    Memory,
    #[error("it did not finish in time")]
    Deadline,
    #[error("its thread is stuck in a loop that cannot be interrupted")]
    Stuck,
    #[error("{0}")]
    Load(String),
    /// The result cannot be used.
    #[error("{0}")]
    Invalid(String),
}

/// The input or the result of a request.
pub(crate) struct Payload {
    pub(crate) json: String,
    /// An HTTP body, or a chunk of one. JavaScript sees it as the `Uint8Array` in the result's field `bytes`.
    pub(crate) bytes: Option<Bytes>,
}

impl From<String> for Payload {
    fn from(json: String) -> Self {
        Payload { json, bytes: None }
    }
}

/// Performs the requests of one call. It is dropped when the call and all its requests have ended.
pub(crate) trait Host: Send + Sync {
    /// Starts a request. It is called in the order of the requests, and must not block.
    fn request(
        self: Arc<Self>,
        kind: &str,
        input: &Payload,
    ) -> BoxFuture<'static, Result<Payload, RequestError>>;

    /// Lets the next queued call start: the handler has returned, and only timers are left.
    fn release(&self) {}
}

/// A call of a handler.
pub(crate) struct Call {
    /// Its position among the registered ones.
    pub(crate) handler: usize,
    /// Its argument in JSON.
    pub(crate) input: String,
    /// The tree of the stanza in JSON, or empty.
    pub(crate) tree: String,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) deadline: Instant,
    /// The CPU time for the whole call, however often it waits.
    pub(crate) cpu_limit: Duration,
}

/// The end of a call.
#[derive(Debug)]
pub(crate) struct Finished {
    /// The result in JSON.
    pub(crate) result: Result<String, Failure>,
    pub(crate) cpu: Duration,
}

impl From<Failure> for Finished {
    fn from(failure: Failure) -> Self {
        Finished { result: Err(failure), cpu: Duration::ZERO }
    }
}

/// Under test, an input counts as [`Busy`] until the thread has handled it.
enum Input {
    /// The sender is for the results of the call's requests. So the thread ends when the handle and the last call are gone.
    Call(u64, Call, oneshot::Sender<Finished>, mpsc::Sender<Input>, Option<Busy>),
    Settle(engine::RequestId, Result<Payload, RequestError>, Option<Busy>),
    Abort(u64),
}

/// The state that the thread reports to its callers.
struct Status {
    /// The result of the last attempt to load the plug-in, or [`Failure::Stuck`].
    loaded: watch::Sender<Option<Result<Arc<Description>, Failure>>>,
    /// Since when JavaScript has been running, if it is.
    busy_since: Mutex<Option<Instant>>,
}

/// The initial state of each of a plug-in's threads.
struct Setup {
    program: Program,
    diagnostics: Arc<Diagnostics>,
    tasks: tokio::runtime::Handle,
    priority: WorkPriority,
}

/// The handle of a plug-in's thread.
pub(crate) struct Runtime {
    inputs: mpsc::Sender<Input>,
    status: Arc<Status>,
    last_call: AtomicU64,
    setup: Arc<Setup>,
    /// The thread for long calls, so that they share neither CPU time nor memory with hooks.
    long: OnceLock<Box<Runtime>>,
}

/// Aborts a call when it is dropped, unless the id has been taken.
struct AbortGuard<'a>(&'a Runtime, Option<u64>);

impl Drop for AbortGuard<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.1 {
            // This only fails if the thread has panicked.
            drop(self.0.inputs.send(Input::Abort(id)));
        }
    }
}

impl Runtime {
    /// Starts the thread, which loads the program. Its requests run on `tasks`.
    pub(crate) fn start(
        program: Program,
        diagnostics: Arc<Diagnostics>,
        tasks: tokio::runtime::Handle,
        priority: WorkPriority,
    ) -> Self {
        Self::spawn(Arc::new(Setup { program, diagnostics, tasks, priority }))
    }

    fn spawn(setup: Arc<Setup>) -> Self {
        let (inputs, received) = mpsc::channel();
        let status = Arc::new(Status { loaded: watch::Sender::new(None), busy_since: Mutex::default() });
        let thread = std::thread::Builder::new().name(format!("plugin {}", setup.program.name));
        let shared = Arc::clone(&status);
        let own = Arc::clone(&setup);
        let started = thread.stack_size(STACK_BYTES).spawn(move || {
            own.priority.apply();
            worker::run(&own.program, &received, &shared, &own.diagnostics, &own.tasks);
        });
        if let Err(error) = started {
            status
                .loaded
                .send_replace(Some(Err(Failure::Load(format!("its thread cannot be started: {error}")))));
        }
        Runtime { inputs, status, last_call: AtomicU64::new(0), setup, long: OnceLock::new() }
    }

    /// Waits until the program is loaded, for at most `limit`.
    pub(crate) async fn loaded(&self, limit: Duration) -> Result<Arc<Description>, Failure> {
        let mut loaded = self.status.loaded.subscribe();
        let result = timeout(limit, loaded.wait_for(Option::is_some)).await;
        result.ok().and_then(Result::ok).and_then(|loaded| loaded.clone()).unwrap_or(Err(Failure::Deadline))
    }

    /// Why one of the plug-in's threads does not work at all.
    pub(crate) fn problem(&self) -> Option<Failure> {
        self.own_problem().or_else(|| self.long.get()?.own_problem())
    }

    fn own_problem(&self) -> Option<Failure> {
        let is_busy = self.status.busy_since.lock().is_some_and(|since| since.elapsed() >= MAX_BUSY_TIME);
        let failure = self.status.loaded.borrow().as_ref().and_then(|loaded| loaded.as_ref().err().cloned());
        failure.or(is_busy.then_some(Failure::Stuck))
    }

    pub(crate) fn is_stuck(&self) -> bool {
        self.own_problem() == Some(Failure::Stuck)
    }

    /// Runs a handler. Returns by the deadline, whatever the thread does.
    pub(crate) async fn call(&self, call: Call) -> Finished {
        self.run(self.last_call.fetch_add(1, Ordering::Relaxed), call).await
    }

    /// The same on the thread for long calls. Dropping the future aborts the call: its signal fires, and its requests and timers end.
    pub(crate) async fn call_long(&self, call: Call) -> Finished {
        let long = self.long.get_or_init(|| Box::new(Self::spawn(Arc::clone(&self.setup))));
        let id = long.last_call.fetch_add(1, Ordering::Relaxed);
        let mut guard = AbortGuard(long, Some(id));
        let finished = long.run(id, call).await;
        // Nothing of a failed call may go on beside its retry.
        guard.1.take_if(|_| finished.result.is_ok());
        finished
    }

    async fn run(&self, id: u64, call: Call) -> Finished {
        let ((reply, finished), deadline) = (oneshot::channel(), call.deadline);
        let gone = || self.own_problem().unwrap_or(Failure::Stuck).into();
        let busy = tracker(self.setup.program.fixture.as_ref()).begin();
        if self.is_stuck()
            || self.inputs.send(Input::Call(id, call, reply, self.inputs.clone(), busy)).is_err()
        {
            return gone();
        }
        match timeout_at(deadline, finished).await {
            Ok(Ok(finished)) => finished,
            Ok(Err(_)) => gone(),
            Err(_) => self.own_problem().unwrap_or(Failure::Deadline).into(),
        }
    }
}
