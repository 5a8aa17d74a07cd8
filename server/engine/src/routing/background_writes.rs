//! Tells tests whether a node still has writes that finish after their response.

use crate::core::context::NodeContext;

/// Starts the writes that would wait for seconds, and returns whether all have ended. Periodic jobs do not count.
pub fn poll(node: &NodeContext) -> bool {
    node.records.hurry();
    node.routing().acks.hurry();
    let is_idle = || {
        node.modules.members().iter().all(|member| member.queue.is_empty())
            && node.routing().in_flight.is_empty()
            && node.background_writes.count() == 0
    };
    // Twice, because work can pass to a part that was just found idle.
    (0..2).all(|_| is_idle())
}
