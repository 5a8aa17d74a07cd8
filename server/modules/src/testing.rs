//! A node for unit tests, with all modules.

use std::sync::Arc;

use althing_engine::core::context::NodeContext;
use althing_engine::testing::{NoTasks, context_with};

/// Creates a node with storage in memory, the domain `localhost` and no sockets.
pub(crate) fn context() -> NodeContext {
    context_with(crate::REGISTRY, Arc::new(NoTasks))
}
