//! The types of the two Raft groups.

use std::fmt;

use althing_proto::jid::FullJid;
use bytes::Bytes;
use openraft::{ChangeMembers, Membership, RaftTypeConfig};
use serde::{Deserialize, Serialize};

use super::runtime::Runtime;
use crate::link::frame::Lane;
use crate::node_id::NodeId;
use crate::origin::Origin;
use crate::routes::command::{BatchError, MAX_BATCH, Unbind};
use crate::routes::{RouteBatch, RouteCommand, RouteReplies, RouteReply};

/// The data of a node in a group's membership: its name and its address.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Member {
    /// The node's stable name.
    pub name: String,
    /// Its address for links, as host and port. The host name is resolved for each connection.
    pub address: String,
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.name, self.address)
    }
}

openraft::declare_raft_types!(
    /// The group that orders the changes of the route table.
    pub RouteGroup:
        D = RouteBatch,
        R = RouteReplies,
        NodeId = NodeId,
        Node = Member,
        AsyncRuntime = Runtime,
);

openraft::declare_raft_types!(
    /// The group that orders the changes of the store.
    pub StoreGroup:
        D = StoreBatch,
        R = StoreReplies,
        NodeId = NodeId,
        Node = Member,
        AsyncRuntime = Runtime,
);

/// Commands of the store that share a log entry. Only the store knows their meaning.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StoreBatch {
    /// The source and number of the batch.
    pub origin: Option<Origin>,
    /// The commands, in order.
    pub commands: Vec<Bytes>,
}

impl StoreBatch {
    /// The entry at which replicas start their running hash. All other entries have an origin or commands.
    pub(crate) const START_OF_HASH: StoreBatch = StoreBatch { origin: None, commands: Vec::new() };
}

impl fmt::Display for StoreBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} store commands", self.commands.len())
    }
}

/// The store's replies to a batch, one per command.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StoreReplies(pub Vec<Bytes>);

/// The differences between the two groups.
pub trait Group:
    RaftTypeConfig<
        NodeId = NodeId,
        Node = Member,
        Term = u64,
        Membership = Membership<NodeId, Member>,
        MembershipEdit = ChangeMembers<NodeId, Member>,
        D: Clone,
        R: Clone,
        Entry: Clone,
    >
{
    /// A command.
    type Command: Send + 'static;
    /// The reply to a command.
    type Reply: Clone + Send + 'static;
    /// The data of a command that is needed to undo it when nobody waits for its reply any more.
    type Trace: Send + 'static;

    /// The name, for logs and metrics.
    const NAME: &'static str;
    /// The lane between nodes.
    const LANE: Lane;
    /// Maximum number of commands in a batch.
    const MAX_COMMANDS: usize;
    /// Whether a command is given up when nobody waits for it any more, if that is still possible.
    const GIVES_UP: bool;

    /// The approximate size of the command in the log, in bytes.
    fn size(command: &Self::Command) -> usize;

    /// Creates an entry from commands.
    ///
    /// # Errors
    /// [`BatchError`].
    fn batch(origin: Origin, commands: Vec<Self::Command>) -> Result<Self::D, BatchError>;

    /// The commands of an entry.
    fn commands(batch: &Self::D) -> &[Self::Command];

    /// The replies to an entry, one per command.
    fn replies(replies: Self::R) -> Vec<Self::Reply>;

    /// The [`Group::Trace`] of a command.
    fn trace(command: &Self::Command) -> Self::Trace;

    /// The command that undoes another one whose reply nobody has received, if that is necessary.
    fn undo(trace: Self::Trace, reply: &Self::Reply) -> Option<Self::Command>;
}

/// Size of a route command in bytes, without its address.
const ROUTE_OVERHEAD: usize = 24;

impl Group for RouteGroup {
    type Command = RouteCommand;
    type Reply = RouteReply;
    type Trace = Option<FullJid>;

    const NAME: &'static str = "routes";
    const LANE: Lane = Lane::Routes;
    const MAX_COMMANDS: usize = MAX_BATCH;
    /// The end of a session must reach the table, even if nobody waits for it.
    const GIVES_UP: bool = false;

    fn size(command: &RouteCommand) -> usize {
        ROUTE_OVERHEAD + command.jid().map_or(0, |jid| jid.as_str().len())
    }

    fn batch(origin: Origin, commands: Vec<RouteCommand>) -> Result<RouteBatch, BatchError> {
        Ok(RouteBatch::new(commands)?.of(origin))
    }

    fn commands(batch: &RouteBatch) -> &[RouteCommand] {
        batch.commands()
    }

    fn replies(RouteReplies(replies): RouteReplies) -> Vec<RouteReply> {
        replies
    }

    fn trace(command: &RouteCommand) -> Option<FullJid> {
        match command {
            RouteCommand::Bind(bind) => Some(bind.jid.clone()),
            RouteCommand::Move(moved) => Some(moved.jid.clone()),
            _ => None,
        }
    }

    /// Without this, a bind whose client has left would stay in the table as a session that nobody ends.
    fn undo(trace: Option<FullJid>, reply: &RouteReply) -> Option<RouteCommand> {
        match (trace, reply) {
            (Some(jid), RouteReply::Bound { index, .. } | RouteReply::Moved { index, .. }) => {
                Some(Unbind { jid, index: *index }.into())
            }
            _ => None,
        }
    }
}

impl Group for StoreGroup {
    type Command = Bytes;
    type Reply = Bytes;
    type Trace = ();

    const NAME: &'static str = "store";
    const LANE: Lane = Lane::Store;
    const MAX_COMMANDS: usize = 512;
    const GIVES_UP: bool = true;

    fn size(command: &Bytes) -> usize {
        command.len()
    }

    fn batch(origin: Origin, commands: Vec<Bytes>) -> Result<StoreBatch, BatchError> {
        Ok(StoreBatch { origin: Some(origin), commands })
    }

    fn commands(batch: &StoreBatch) -> &[Bytes] {
        &batch.commands
    }

    fn replies(StoreReplies(replies): StoreReplies) -> Vec<Bytes> {
        replies
    }

    fn trace(_: &Bytes) {}

    fn undo((): (), _: &Bytes) -> Option<Bytes> {
        None
    }
}
