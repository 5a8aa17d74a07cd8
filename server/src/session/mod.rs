//! Sessions. A session is one bound resource: `core::session` decides what it does, and the actor here does it.

pub mod actor;
pub mod admission;
pub mod announcements;
pub mod bans;
pub mod ending;
pub mod handoff;
pub mod inbox_checks;
pub mod last_logins;
pub mod logouts;
pub mod node_loss;
pub mod outbox;
pub mod overview;
pub mod reorder_buffer;

#[cfg(test)]
mod tests;
