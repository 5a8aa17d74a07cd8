//! Supervises the long-running tasks of a node: each has a name, and a policy for the case that it panics.
//!
//! The supervisor only wraps futures, and the caller spawns them. It therefore works on every runtime, and does not change the
//! order of tasks in the simulation.

use std::panic::AssertUnwindSafe;
use std::sync::LazyLock;
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::backoff::Backoff;
use crate::incidents::Incidents;

/// The delays before work that has panicked starts again.
pub const RESTART_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), MAX_RESTART_DELAY);
const MAX_RESTART_DELAY: Duration = Duration::from_mins(1);

/// A task has panicked.
#[derive(Debug, thiserror::Error)]
#[error("task `{task}` panicked: {message}")]
pub struct Panic {
    task: &'static str,
    message: String,
}

/// Records the failures of tasks, and why a node has to stop. Clones share one state.
#[derive(Debug, Clone, Default)]
pub struct Supervisor {
    failure: watch::Sender<Option<String>>,
    incidents: Incidents,
}

impl Supervisor {
    /// Wraps a task without which the node cannot serve correctly. If it panics or returns, the node fails.
    pub fn critical<F: Future>(&self, name: &'static str, task: F) -> impl Future<Output = ()> + use<F> {
        let supervisor = self.clone();
        self.finite(name, task).map(move |()| {
            supervisor
                .fail(format!("critical task `{name}` has ended. Restart the node, and report this bug"));
        })
    }

    /// Wraps a critical task that may return: its work is finite, or it ends with its queue or Raft group. If it panics, the node fails.
    pub fn finite<F: Future>(&self, name: &'static str, task: F) -> impl Future<Output = ()> + use<F> {
        let supervisor = self.clone();
        let task = Box::pin(task);
        async move {
            if let Err(panic) = catch_panic(name, task).await {
                supervisor.fail(format!("critical {panic}. Restart the node, and report this bug"));
            }
        }
    }

    /// Reports that this process can never serve again. The first reason is kept, because later ones are usually its consequences.
    pub fn fail(&self, reason: String) {
        self.failure.send_modify(|first| *first = first.take().or(Some(reason)));
    }

    /// The reason why the node has failed, once it has. The process should log it and exit.
    pub fn failure(&self) -> watch::Receiver<Option<String>> {
        self.failure.subscribe()
    }

    /// The failures that the node survives.
    pub fn incidents(&self) -> &Incidents {
        &self.incidents
    }
}

/// Runs a task that is safe to repeat. After each panic, `start` is called again, with backoff.
pub async fn restarting<F: Future<Output = ()>>(name: &'static str, mut start: impl FnMut() -> F) {
    let mut backoff = RESTART_BACKOFF;
    let mut started = Instant::now();
    while catch_panic(name, Box::pin(start())).await.is_err() {
        if started.elapsed() > MAX_RESTART_DELAY {
            backoff.reset();
        }
        sleep(backoff.next_delay()).await;
        tracing::info!(task = name, "restarting task");
        started = Instant::now();
    }
}

/// Runs work whose owner cleans up after a panic.
///
/// # Errors
/// The work has panicked. This is already logged.
pub async fn catch_panic<F: Future + Unpin>(name: &'static str, work: F) -> Result<F::Output, Panic> {
    let work = async move {
        debug_assert!(!take_injected_panic(name), "injected by ALTHING_FAULT");
        work.await
    };
    AssertUnwindSafe(work).catch_unwind().await.map_err(|payload| {
        // A panic must fail a simulated run. It is also how invariants report a violation.
        if cfg!(feature = "simulated") {
            std::panic::resume_unwind(payload);
        }
        let formatted = payload.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or(payload.downcast_ref::<&str>().copied()).unwrap_or("no message");
        tracing::error!(task = name, error = message, "task panicked");
        Panic { task: name, message: message.to_owned() }
    })
}

/// For tests of a debug build: each entry of `ALTHING_FAULT=panic:NAME,panic:NAME` causes one panic.
fn take_injected_panic(name: &str) -> bool {
    static FAULTS: LazyLock<Mutex<Vec<String>>> = LazyLock::new(|| {
        Mutex::new(std::env::var("ALTHING_FAULT").unwrap_or_default().split(',').map(str::to_owned).collect())
    });
    let mut faults = FAULTS.lock();
    let found = faults.iter().position(|fault| fault.strip_prefix("panic:") == Some(name));
    found.map(|index| faults.remove(index)).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_first_panic_of_a_critical_task_fails_the_node() {
        let supervisor = Supervisor::default();
        supervisor.finite("finite", async {}).await;
        assert_eq!(*supervisor.failure().borrow(), None);
        for name in ["lease", "listener"] {
            supervisor.critical(name, async { assert!(name.is_empty(), "bad {name}") }).await;
        }
        let reason = supervisor.failure().borrow().clone().unwrap();
        assert!(reason.starts_with("critical task `lease` panicked: bad lease."), "{reason}");
    }

    #[tokio::test]
    async fn a_critical_task_that_returns_fails_the_node() {
        let supervisor = Supervisor::default();
        supervisor.critical("listener", async {}).await;
        assert!(supervisor.failure().borrow().clone().unwrap().contains("`listener` has ended"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_restarts_with_backoff_that_a_long_run_resets() {
        let began = Instant::now();
        let mut starts = Vec::new();
        let task = restarting("expiry", || {
            starts.push(began.elapsed().as_secs());
            let attempt = starts.len();
            async move {
                sleep(Duration::from_secs(if attempt == 4 { 100 } else { 0 })).await;
                assert_eq!(attempt, 5);
            }
        });
        task.await;
        assert_eq!(starts, [0, 1, 3, 7, 108]);
    }
}
