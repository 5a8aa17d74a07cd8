//! The background services of a node. They know neither the operations that control them nor the node that starts them.

pub mod acme;
pub mod backup;
pub mod certificates;
pub mod clock;
pub mod conditions;
pub mod database;
pub mod deployment;
pub mod directory;
pub mod domains;
pub mod erasure;
pub mod events;
pub mod file_systems;
pub mod forecast;
pub mod health;
pub mod history;
pub mod identity;
pub mod isolation;
pub mod memberships;
pub mod missing_keys;
pub mod objectives;
pub mod retention;
pub mod rollback_copies;
pub mod sign_on;
pub mod sites;
pub mod spam;
pub mod state_file;
pub mod unserved;
pub mod values;
pub mod vcard_fields;
pub mod webhooks;

use althing_engine::core::context::NodeContext;

/// Adds the runtime state of the services to a node.
pub fn add_state(context: &mut NodeContext) {
    context.add_state(backup::awaited::SharedStage::default());
    context.add_state(backup::making::CurrentBackup::default());
    context.add_state(clock::Clock::default());
    context.add_state(conditions::Reported::default());
    context.add_state(domains::Domains::default());
    context.add_state(directory::NewRequests::default());
    context.add_state(events::KnownEnd::default());
    context.add_state(webhooks::Webhooks::default());
    context.add_state(history::History::default());
    context.add_state(objectives::State::default());
}

#[cfg(test)]
mod testing {
    use althing_engine::testing::{NoTasks, context_with};

    /// A node with storage in memory and the state of this crate.
    pub(crate) fn context() -> super::NodeContext {
        let mut context = context_with(althing_modules::REGISTRY, std::sync::Arc::new(NoTasks));
        super::add_state(&mut context);
        context
    }
}
