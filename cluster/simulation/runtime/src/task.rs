//! As `tokio::task`. A panic is not caught, and ends the run.
#![allow(missing_docs, reason = "the items are those of tokio")]

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::oneshot;

use crate::world::{self, Process, TaskId};

#[derive(Debug, thiserror::Error)]
#[error("task was cancelled")]
pub struct JoinError;

impl JoinError {
    pub fn is_cancelled(&self) -> bool {
        true
    }
}

pub struct AbortHandle(Option<TaskId>);

impl AbortHandle {
    pub fn abort(&self) {
        self.0.into_iter().for_each(world::abort);
    }
}

pub struct JoinHandle<T> {
    id: Option<TaskId>,
    output: oneshot::Receiver<T>,
}

impl<T> JoinHandle<T> {
    pub fn abort_handle(&self) -> AbortHandle {
        AbortHandle(self.id)
    }
}

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.output).poll(context).map_err(|_| JoinError)
    }
}

impl Process {
    pub fn spawn<F: Future + 'static>(&self, future: F) -> JoinHandle<F::Output> {
        let (sender, output) = oneshot::channel();
        JoinHandle { id: self.add_task(Box::pin(future.map(|output| drop(sender.send(output))))), output }
    }

    pub fn handle(&self) -> &Process {
        self
    }

    /// The tasks end with [`Process::kill`].
    pub fn shutdown_background(self) {}

    /// The tasks end with [`Process::kill`].
    pub fn shutdown_timeout(self, _: Duration) {}
}

pub fn spawn<F: Future + 'static>(future: F) -> JoinHandle<F::Output> {
    Process::current().spawn(future)
}

/// Work takes no simulated time, so it keeps no other task waiting.
pub async fn yield_now() {}

/// Blocking work is disk access, so it takes the time of a flush.
pub fn spawn_blocking<T: 'static>(work: impl FnOnce() -> T + 'static) -> JoinHandle<T> {
    spawn(async move {
        world::flush().await;
        work()
    })
}

#[derive(Default)]
pub struct JoinSet(Vec<JoinHandle<()>>);

impl JoinSet {
    pub fn new() -> Self {
        JoinSet::default()
    }

    pub fn spawn(&mut self, future: impl Future<Output = ()> + 'static) {
        self.0.push(spawn(future));
    }

    pub fn try_join_next(&mut self) -> Option<()> {
        let done = self.0.iter().position(|task| !task.output.is_empty())?;
        self.0.swap_remove(done);
        Some(())
    }
}

impl Drop for JoinSet {
    fn drop(&mut self) {
        self.0.iter().for_each(|task| task.abort_handle().abort());
    }
}
