//! The route table: which node has the session of a full JID.
//!
//! [`table`] is pure and deterministic: all nodes that apply the same commands in the same order have the same table.
//! An implementation of [`Routes`] orders the commands: [`local::LocalRoutes`] on a single server,
//! [`RaftRoutes`](crate::raft::RaftRoutes) in a cluster.
//!
//! Commands carry their session's bind index, so a stale session cannot change its successor's route. `Bind` and `Move` also
//! carry an incarnation, and are rejected unless it is up.
//!
//! The table is copy-on-write, so an entry that ends thousands of sessions does not block readers.
//!
//! A `Bind` or `Move` that its caller has abandoned is undone with `Unbind`. A discarded `Unbind` or `Priority` would leave the
//! table stale, so it gets four attempts of 15 s each, as long as the node's incarnation is unchanged.

pub mod batch;
pub mod command;
pub mod local;
pub mod metadata;
mod shard;
pub mod table;

use async_trait::async_trait;

use althing_proto::jid::{BareJid, FullJid};

use crate::node_id::{Incarnation, NodeId};
use crate::placement::{Placement, StoreType};

pub use batch::AppliedBatch;
pub use command::{RouteBatch, RouteCommand, RouteReplies, RouteReply};
pub use local::LocalRoutes;
pub use metadata::{Amend, ClusterMetadata};
pub use table::{BindIndex, NodeState, Route, RouteTable, is_session};

/// The result of a successful bind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bound {
    /// The bind index of the new session. All later commands for the session name it.
    pub index: BindIndex,
    /// The earlier owner of the JID. It must be ended with `<conflict/>` before the client gets the result of its
    /// bind (`docs/contributors/consensus.md`, "The route table").
    pub displaced: Option<Route>,
}

/// Why the table could not be changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RouteError {
    /// The command names a bind that is no longer the owner.
    #[error("the session {0} no longer owns its address")]
    Stale(BindIndex),
    /// No leader can order the command now. Nothing has changed, and the command can be tried again.
    #[error("the route table cannot be changed now: {0}")]
    Unavailable(String),
}

/// The route table as the server uses it. Reads are local and cheap. A change returns when this node has applied it.
#[async_trait]
pub trait Routes: Send + Sync {
    /// Makes this node the owner of `jid`.
    ///
    /// # Errors
    /// [`RouteError::Unavailable`].
    async fn bind(&self, jid: &FullJid) -> Result<Bound, RouteError>;

    /// Ends the session with the bind `index`. A later owner of the JID is not affected.
    ///
    /// # Errors
    /// [`RouteError::Stale`] if a later bind owns the JID, or none does.
    async fn unbind(&self, jid: &FullJid, index: BindIndex) -> Result<(), RouteError>;

    /// Sets the presence priority; `None` means that the session is not available.
    ///
    /// # Errors
    /// [`RouteError::Stale`] if another bind owns the JID.
    async fn set_priority(
        &self,
        jid: &FullJid,
        index: BindIndex,
        priority: Option<i8>,
    ) -> Result<(), RouteError>;

    /// Moves the session with the bind `index` to this incarnation of a node, which may be the present one. The
    /// session keeps its priority. If two nodes try this at the same time, one succeeds. Returns the new bind index.
    ///
    /// # Errors
    /// [`RouteError::Stale`] if another bind owns the JID, or none does; [`RouteError::Unavailable`].
    async fn move_to(
        &self,
        jid: &FullJid,
        index: BindIndex,
        to: (NodeId, Incarnation),
    ) -> Result<BindIndex, RouteError>;

    /// Returns when this node has applied all commands that were committed before the call. Later reads include them.
    ///
    /// # Errors
    /// [`RouteError::Unavailable`].
    async fn barrier(&self) -> Result<(), RouteError>;

    /// The route of a full JID.
    fn locate(&self, jid: &FullJid) -> Option<Route>;

    /// The routes of all sessions of an account, in the order of their binds.
    fn locate_account(&self, jid: &BareJid) -> Vec<Route>;

    /// Passes all sessions of an account to `see`, in the order of their binds and without copying them. `see` runs
    /// under a lock and must not call the table.
    fn visit_account(&self, jid: &BareJid, see: &mut dyn FnMut(&FullJid, &Route));

    /// The number of sessions in the table.
    fn sessions(&self) -> usize;

    /// A copy of the table that does not change later. It shares the unchanged shards with the table, so it is cheap.
    fn table(&self) -> RouteTable;

    /// The index of the last log entry that this node has applied.
    fn applied(&self) -> u64;

    /// The index of the last entry that reads of the table include. It can be ahead of [`applied`](Self::applied) for
    /// a moment, until the events of the entry are queued.
    fn shown(&self) -> u64 {
        self.applied()
    }

    /// Waits until this node has applied the entry at `index`. Returns `false` if that can no longer happen. The
    /// caller sets the deadline.
    async fn wait_for(&self, index: u64) -> bool;

    /// The number of [`Ended`] events since the start of this process. Each of them is reported to the node's
    /// sessions. One entry may cause several.
    fn losses(&self) -> u64 {
        0
    }

    /// The node with the lowest ID among those that are up in the table. It does the work that only one node has to
    /// do.
    fn first_up(&self) -> Option<NodeId>;

    /// The state of a node in the table; `None` if it was never up.
    fn node_state(&self, node: NodeId) -> Option<NodeState>;

    /// As [`RouteTable::stopping_nodes`]. It is asked for each batch to another server, which a copy of the table would slow down.
    fn stopping_nodes(&self) -> Vec<NodeId> {
        self.table().stopping_nodes()
    }

    /// The division of the shared work according to the table.
    fn placement(&self, store: StoreType) -> Placement {
        Placement::of(&self.table(), store)
    }

    /// The index of the last entry or snapshot that may have changed the [placement](Self::placement). Unlike a comparison of two
    /// placements, it also reveals work that has moved away and back.
    fn placement_index(&self) -> u64 {
        0
    }
}

/// An effect of an entry on sessions, besides the replies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RouteEvent {
    /// The sessions of a node, or of an earlier incarnation of it, have ended.
    Ended(Ended),
    /// A later bind has displaced a session.
    Displaced {
        /// The full JID of both sessions.
        jid: FullJid,
        /// The route of the displaced session.
        route: Route,
    },
}

/// The sessions that have ended because their node, or an earlier incarnation of it, is down. Every node gets the
/// same events, each once, in the order of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ended {
    /// The index of the entry.
    pub index: u64,
    /// The node.
    pub node: NodeId,
    /// The sessions, in the order of their binds.
    pub sessions: Vec<(FullJid, Route)>,
    /// Whether the node is known to have left nothing undone: it has stopped in order, or it starts for the first time
    /// or after such a stop. Otherwise it may have stored messages without notifying their receivers.
    pub is_orderly: bool,
}
