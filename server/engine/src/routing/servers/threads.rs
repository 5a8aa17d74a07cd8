//! The threads for streams to other servers.
//!
//! One user can make the node look up and call a thousand domains at once. On the runtime of tasks, that work would delay
//! the stanzas between nodes.

use std::num::NonZero;
use std::sync::OnceLock;

use tokio::runtime::{Builder, Runtime};
use tracing::warn;

use super::senders::Senders;
use crate::core::context::NodeContext;
use crate::core::priority::WorkPriority;

/// Maximum number of threads. Half of the cores at most are used.
const MAX_THREADS: usize = 8;

/// A runtime that starts with its first task, so that a node without federation has none.
#[derive(Default)]
pub(super) struct Threads(OnceLock<Option<Runtime>>);

/// Runs `task` on the threads for other servers.
pub(super) fn spawn(node: &NodeContext, task: impl Future<Output = ()> + Send + 'static) {
    let runtime = node.state::<Senders>().threads.0.get_or_init(|| start(WorkPriority::of(&node.config())));
    runtime.as_ref().map_or(&node.runtime, Runtime::handle).spawn(task);
}

fn start(priority: WorkPriority) -> Option<Runtime> {
    let threads = (std::thread::available_parallelism().map_or(1, NonZero::get) / 2).clamp(1, MAX_THREADS);
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(threads).thread_name("servers").on_thread_start(move || priority.apply());
    match builder.enable_all().build() {
        Ok(runtime) => Some(runtime),
        Err(error) => {
            warn!(%error, "cannot start federation threads: outgoing streams share the main runtime");
            None
        }
    }
}

impl Drop for Threads {
    /// The last owner of the node can be a task, where a runtime must not wait for its threads.
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take().flatten() {
            runtime.shutdown_background();
        }
    }
}
