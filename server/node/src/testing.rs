//! A node for unit tests, with the state of all its parts.
#![allow(clippy::unwrap_used, reason = "only tests use this")]

use althing_admin::operations::ad_hoc::REGISTRY;
use althing_engine::core::context::NodeContext;

use crate::tasks::NodeExecutor;

/// Creates a node with storage in memory, the domain `localhost` and no sockets. Tests can replace its fields before they share it.
pub fn context() -> NodeContext {
    let mut context = althing_engine::testing::context_with(REGISTRY, NodeExecutor::new(None));
    crate::add_state(&mut context).unwrap();
    context
}
