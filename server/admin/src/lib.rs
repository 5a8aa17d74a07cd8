//! The administration of a node: the operations, and the HTTP API, admin socket and ad-hoc commands that call them.

pub mod admins;
pub mod api;
pub mod cached_tables;
pub mod control;
pub mod drain;
pub mod health;
pub mod key_sessions;
pub mod operations;
mod plugins;
mod privileges;
pub mod reload;
pub mod telemetry;
pub mod usage;

use althing_engine::core::context::NodeContext;

/// Adds the runtime state of this crate, the services and the transports to a node.
///
/// # Errors
/// A file that the configuration names cannot be used.
pub fn add_state(context: &mut NodeContext) -> anyhow::Result<()> {
    althing_net::add_state(context)?;
    althing_services::add_state(context);
    context.add_state(operations::CurrentOperations::default());
    context.add_state(operations::audit::Audit::default());
    context.add_state(operations::server::check::CurrentCheck::default());
    context.add_state(operations::server::check_sign_on::Trials::default());
    context.add_state(operations::server::PeriodLister::default());
    context.add_state(health::SharedState::default());
    context.add_state(health::OpenApiRooms::default());
    api::add_state(context);
    context.add_state(plugins::API);
    Ok(())
}

#[cfg(test)]
mod testing {
    use althing_engine::testing::{NoTasks, context_with};

    /// A node with storage in memory and the state of this crate.
    pub(crate) fn context() -> super::NodeContext {
        let mut context = context_with(crate::operations::ad_hoc::REGISTRY, std::sync::Arc::new(NoTasks));
        super::add_state(&mut context).unwrap();
        context
    }
}
