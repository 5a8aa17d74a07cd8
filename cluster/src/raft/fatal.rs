//! Detects that a group has stopped because of a disk error or a panic. Only a new process can start it again.

use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use openraft::storage::RaftStateMachine;

use super::types::Group;

/// Returns the reason once the group has stopped because of an error. Does not return after an orderly stop.
pub(crate) async fn stopped<C: Group, M: RaftStateMachine<C>>(raft: Raft<C, M>) -> String {
    // This channel closes with the group, and changes far less often than the one with the reason.
    let mut running = raft.server_metrics();
    while running.changed().await.is_ok() {}
    // openraft reports the reason before it stops, unless it has panicked.
    let fatal = raft.metrics().borrow_watched().running_state.clone().err().unwrap_or(Fatal::Panicked);
    match fatal {
        Fatal::Stopped => std::future::pending().await,
        fatal => format!("the {} group has stopped: {fatal}", C::NAME),
    }
}
