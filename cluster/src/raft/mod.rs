//! The Raft groups, which order the commands of all nodes. Only this module uses openraft.

mod answers;
mod backlog;
pub mod barrier;
mod compaction;
mod elections;
pub(crate) mod fatal;
mod flush_times;
mod followers;
pub mod group;
mod holding;
mod leader;
mod leader_check;
mod log_ages;
pub mod log_store;
pub mod membership;
mod network;
mod pace;
mod pacing;
pub mod proposer;
mod purge;
pub mod raft_routes;
mod rpc;
pub(crate) mod running_hash;
mod runtime;
mod search;
pub(crate) mod service;
pub mod snapshot;
pub(crate) mod sole_voter;
pub mod spool;
pub mod state_machine;
pub mod store_machine;
pub(crate) mod stream;
mod transfers;
pub mod types;
pub(crate) mod yielding;

/// A log filter for openraft's own messages. openraft logs every vote at level info, and ten warnings per second for
/// an unreachable node. Its outer part and its heartbeats log an error when a group stops, even after an orderly stop;
/// `fatal` reports the other cases. It also logs each membership change that it refuses, which is routine when several
/// nodes join together; the caller gets that error, and retries.
pub const QUIET_LOG: &str = "openraft=error,openraft::raft::raft_inner=off,openraft::core::heartbeat::worker=off,\
                             openraft::raft::api::management=off";

pub use barrier::Barrier;
pub use compaction::LogTail;
pub use flush_times::{FlushNumbers, FlushTimes};
pub use group::{GroupError, GroupHandle, GroupNumbers, GroupTimes};
pub use log_store::{LogOptions, LogReader, LogStore};
pub use membership::RaftGroup;
pub(crate) use network::ask_member;
pub use proposer::{ProposeError, Proposer, Urgency};
pub use raft_routes::RaftRoutes;
pub use spool::{Progress, Spool, SpoolFile};
pub use state_machine::{AppliedRoutes, RouteSnapshot, RouteStateMachine};
pub use store_machine::{StoreMachine, StoreSnapshot, StoreSpool};
pub use transfers::{Transfer, TransferStage};
pub use types::{Group, Member, RouteGroup, StoreBatch, StoreGroup, StoreReplies};

#[cfg(test)]
pub(crate) mod tests;
