//! The route table of a single server, which orders the commands itself.

use async_trait::async_trait;
use parking_lot::RwLock;
use tokio::sync::watch;

use althing_proto::jid::{BareJid, FullJid};

use super::command::{Bind, Move, NodeUp, Priority, RouteCommand, RouteReply, Unbind};
use super::table::{BindIndex, NodeState, Route, RouteTable};
use super::{Bound, RouteError, Routes};
use crate::node_id::{Incarnation, NodeId};
use crate::placement::{Placement, StoreType};

/// The route table of a single server, in memory. It ends with the process, as the sessions do.
#[derive(Debug)]
pub struct LocalRoutes {
    node: NodeId,
    incarnation: Incarnation,
    state: RwLock<(u64, RouteTable)>,
    /// The index of the last applied command, for [`Routes::wait_for`].
    applied: watch::Sender<u64>,
}

impl LocalRoutes {
    /// Creates an empty table for this incarnation of `node`.
    pub fn new(node: NodeId, incarnation: Incarnation) -> Self {
        Self::beginning_at(node, incarnation, 0)
    }

    /// Creates an empty table whose binds have log indices above `index`. Stored data may name binds of earlier
    /// starts, so the indices must be higher than theirs. `index` has at most 52 bits.
    pub fn beginning_at(node: NodeId, incarnation: Incarnation, index: u64) -> Self {
        let state = RwLock::new((index, RouteTable::default()));
        let routes = LocalRoutes { node, incarnation, state, applied: watch::Sender::new(index) };
        routes.apply(NodeUp { node, incarnation });
        routes
    }

    /// Applies a command at the next index.
    fn apply(&self, command: impl Into<RouteCommand>) -> RouteReply {
        let (index, table) = &mut *self.state.write();
        *index += 1;
        let reply = table.apply(BindIndex::at(*index, 0), command.into());
        self.applied.send_replace(*index);
        reply
    }
}

/// Converts the reply to a change that names a bind.
fn changed(index: BindIndex, reply: &RouteReply) -> Result<(), RouteError> {
    match reply {
        RouteReply::Changed => Ok(()),
        _ => Err(RouteError::Stale(index)),
    }
}

#[async_trait]
impl Routes for LocalRoutes {
    async fn bind(&self, jid: &FullJid) -> Result<Bound, RouteError> {
        match self.apply(Bind { jid: jid.clone(), node: self.node, incarnation: self.incarnation }) {
            RouteReply::Bound { index, displaced } => Ok(Bound { index, displaced }),
            _ => Err(RouteError::Unavailable("this incarnation of the node has ended".to_owned())),
        }
    }

    async fn unbind(&self, jid: &FullJid, index: BindIndex) -> Result<(), RouteError> {
        changed(index, &self.apply(Unbind { jid: jid.clone(), index }))
    }

    async fn set_priority(
        &self,
        jid: &FullJid,
        index: BindIndex,
        priority: Option<i8>,
    ) -> Result<(), RouteError> {
        changed(index, &self.apply(Priority { jid: jid.clone(), index, priority }))
    }

    async fn move_to(
        &self,
        jid: &FullJid,
        index: BindIndex,
        (node, incarnation): (NodeId, Incarnation),
    ) -> Result<BindIndex, RouteError> {
        match self.apply(Move { jid: jid.clone(), index, node, incarnation }) {
            RouteReply::Moved { index, .. } => Ok(index),
            RouteReply::Fenced => {
                Err(RouteError::Unavailable("that incarnation of the node has ended".to_owned()))
            }
            _ => Err(RouteError::Stale(index)),
        }
    }

    async fn barrier(&self) -> Result<(), RouteError> {
        Ok(())
    }

    fn locate(&self, jid: &FullJid) -> Option<Route> {
        self.state.read().1.locate(jid)
    }

    fn locate_account(&self, jid: &BareJid) -> Vec<Route> {
        self.state.read().1.locate_account(jid).iter().map(|(_, route)| *route).collect()
    }

    fn visit_account(&self, jid: &BareJid, see: &mut dyn FnMut(&FullJid, &Route)) {
        self.state.read().1.locate_account(jid).iter().for_each(|(full, route)| see(full, route));
    }

    fn sessions(&self) -> usize {
        self.state.read().1.sessions()
    }

    fn table(&self) -> RouteTable {
        self.state.read().1.clone()
    }

    fn applied(&self) -> u64 {
        self.state.read().0
    }

    async fn wait_for(&self, index: u64) -> bool {
        self.applied.subscribe().wait_for(|applied| *applied >= index).await.is_ok()
    }

    fn placement(&self, store: StoreType) -> Placement {
        Placement::of(&self.state.read().1, store)
    }

    fn first_up(&self) -> Option<NodeId> {
        self.state.read().1.first_up()
    }

    fn node_state(&self, node: NodeId) -> Option<NodeState> {
        self.state.read().1.node(node)
    }

    fn stopping_nodes(&self) -> Vec<NodeId> {
        self.state.read().1.stopping_nodes()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn whoever_waits_for_an_entry_goes_on_when_it_is_applied() {
        let jid = FullJid::new("juliet@example.com/balcony").unwrap();
        let routes = LocalRoutes::new(NodeId::new(1), Incarnation(1));
        let next = routes.applied() + 1;
        assert!(routes.wait_for(next - 1).await, "it is there");
        let mut waits = routes.wait_for(next);
        assert!((&mut waits).now_or_never().is_none());
        routes.bind(&jid).await.unwrap();
        assert!(waits.await);
    }

    #[tokio::test]
    async fn binds_of_a_later_start_come_after_those_of_an_earlier_one() {
        let jid = FullJid::new("juliet@example.com/balcony").unwrap();
        let bind = async |first| {
            let routes = LocalRoutes::beginning_at(NodeId::new(1), Incarnation(1), first);
            routes.bind(&jid).await.unwrap().index
        };
        // Microseconds since 1970, in the year 2026.
        let earlier = bind(1_795_000_000_000_000).await;
        let later = bind(1_795_000_001_000_000).await;
        assert!(earlier < later);
        assert!(later.log_index() > 1_795_000_001_000_000, "nothing is cut off");
    }
}
