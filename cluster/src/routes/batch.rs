//! PURE: applies a batch of commands to the route table, at most once. Returns one reply per command, and the events
//! that result from the commands.

use super::command::{RouteBatch, RouteCommand, RouteReplies, RouteReply};
use super::table::{BindIndex, RouteTable};
use super::{Ended, RouteEvent};
use crate::node_id::NodeId;
use crate::origin::Seen;

/// The result of applying a batch.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AppliedBatch {
    /// One reply per command, in the order of the commands.
    pub replies: RouteReplies,
    /// The effects on other sessions. Empty for a batch that was applied before.
    pub events: Vec<RouteEvent>,
}

impl RouteTable {
    /// Applies the batch of the log entry `log_index`, unless it was applied before.
    pub fn apply_batch(&mut self, log_index: u64, batch: RouteBatch) -> AppliedBatch {
        let origin = batch.origin();
        match origin.map_or(Seen::New, |origin| self.answered.seen(origin)) {
            Seen::New => {}
            Seen::Done(replies) => return AppliedBatch { replies, events: Vec::new() },
            Seen::Superseded => {
                let replies = RouteReplies(vec![RouteReply::Stale; batch.len()]);
                return AppliedBatch { replies, events: Vec::new() };
            }
        }

        let mut events = Vec::new();
        let mut replies = Vec::with_capacity(batch.len());
        for (at, command) in batch.into_commands().into_iter().enumerate() {
            let node = command.changed_node();
            let has_left = matches!(command, RouteCommand::NodeLeft(_));
            let was_idle = node.is_some_and(|node| self.is_idle(node));
            let jid = match &command {
                RouteCommand::Bind(bind) => Some(bind.jid.clone()),
                _ => None,
            };

            let mut reply = self.apply(BindIndex::at(log_index, at), command);
            match (&mut reply, node, jid) {
                (RouteReply::Ended(sessions), Some(node), _) => {
                    let sessions = std::mem::take(sessions);
                    // A node that stops in order has ended its sessions itself.
                    let is_orderly = (has_left || was_idle) && sessions.is_empty();
                    if has_left && is_orderly {
                        self.left.insert(node);
                    } else {
                        self.left.remove(&node);
                    }
                    events.push(RouteEvent::Ended(Ended { index: log_index, node, sessions, is_orderly }));
                }
                (RouteReply::Bound { displaced: Some(route), .. }, _, Some(jid)) => {
                    events.push(RouteEvent::Displaced { jid, route: *route });
                }
                _ => {}
            }
            replies.push(reply);
        }

        let replies = RouteReplies(replies);
        if let Some(origin) = origin {
            self.answered.remember(origin, replies.clone());
        }
        AppliedBatch { replies, events }
    }

    /// Whether a node has never served, or not since it stopped in order. This is not true after a crash: a process
    /// that was only paused can still complete a write to the store after it was declared down.
    fn is_idle(&self, node: NodeId) -> bool {
        self.node(node).is_none() || self.left.contains(&node)
    }
}

#[cfg(test)]
mod tests {
    use althing_proto::jid::FullJid;

    use super::*;
    use crate::node_id::Incarnation;
    use crate::routes::command::{Bind, NodeDown, NodeLeft, NodeUp};

    #[test]
    fn only_a_complete_stop_and_the_start_after_it_are_orderly() {
        let node = NodeId::new(1);
        let up = |number| RouteCommand::from(NodeUp { node, incarnation: Incarnation(number) });
        let down = |number| RouteCommand::from(NodeDown { node, incarnation: Incarnation(number) });
        let left = |number| RouteCommand::from(NodeLeft { node, incarnation: Incarnation(number) });
        let bind = Bind { jid: FullJid::new("a@b/c").unwrap(), node, incarnation: Incarnation(4) };
        let steps = [
            (up(1), Some(true), "the first start"),
            (left(1), Some(true), "an orderly stop"),
            (up(2), Some(true), "the start after it"),
            (down(2), Some(false), "a crash"),
            (left(2), None, "a stop that comes too late"),
            (up(3), Some(false), "the start after a crash"),
            (up(4), Some(false), "a crash that nobody has noticed"),
            (bind.into(), None, "a bind"),
            (left(4), Some(false), "a stop that leaves a session behind"),
            (up(5), Some(false), "the start after it"),
        ];
        let mut table = RouteTable::default();
        for (index, (command, expected, what)) in (1..).zip(steps) {
            let events = table.apply_batch(index, RouteBatch::new(vec![command]).unwrap()).events;
            let is_orderly =
                |event: &RouteEvent| matches!(event, RouteEvent::Ended(ended) if ended.is_orderly);
            assert_eq!(events.first().map(is_orderly), expected, "{what}");
        }
    }
}
