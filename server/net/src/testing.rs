//! A node for unit tests, with all modules and the state of this crate.

use std::sync::Arc;

use althing_engine::core::context::NodeContext;
use althing_engine::testing::{NoTasks, context_with};

/// Creates a node with storage in memory, the domain `localhost` and no sockets.
pub(crate) fn context() -> NodeContext {
    let mut context = context_with(althing_modules::REGISTRY, Arc::new(NoTasks));
    crate::add_state(&mut context).unwrap();
    context
}
