//! The commands that change the route table, in the encoding that the log uses.
//!
//! The tag of a kind is never given to another kind, and the fields of a kind never change. A change needs a new
//! kind, whose row ends with `since` and its feature. So nodes of two releases can share a log.
//!
//! # Adding a command
//!
//! Add a row and a struct to this file, and its effect to `table.rs`. The command must be deterministic and must name the bind or
//! the incarnation that it refers to, so that a stale command cannot affect newer state. The model in
//! `cluster/tests/route_table.rs` and the bytes in this file need updating too. Other nodes react to a `RouteEvent`
//! (`cluster/src/routes/batch.rs`, `server/node/src/cluster/events.rs`); a node that gets a snapshot instead must arrive at the
//! same state (`skipped` in `cluster/src/raft/state_machine.rs`).

use std::fmt;

use althing_proto::jid::FullJid;
use serde::{Deserialize, Serialize};

use super::metadata::Amend;
use super::table::{BindIndex, Route};
use crate::feature::first_version;
use crate::node_id::{Incarnation, NodeId};
use crate::origin::Origin;

/// Maximum number of commands in a batch. [`BindIndex`] has as many positions per log entry.
pub(crate) const MAX_BATCH: usize = 4_096;

/// A point in time by the clock of the proposing node, in milliseconds since the Unix epoch. The table only compares
/// these values with each other.
pub type Millis = u64;

/// Fields of [`RouteCommand::Bind`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bind {
    /// The full JID of the session.
    pub jid: FullJid,
    /// The node that holds the session.
    pub node: NodeId,
    /// The incarnation of that node.
    pub incarnation: Incarnation,
}

/// Fields of [`RouteCommand::Unbind`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unbind {
    /// The full JID of the session.
    pub jid: FullJid,
    /// The bind that began the session.
    pub index: BindIndex,
}

/// Fields of [`RouteCommand::Priority`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Priority {
    /// The full JID of the session.
    pub jid: FullJid,
    /// The bind that began the session.
    pub index: BindIndex,
    /// The priority (RFC 6121 §4.7.2.3), or `None` while the session is not available.
    pub priority: Option<i8>,
}

/// Fields of [`RouteCommand::Detach`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Detach {
    /// The full JID of the session.
    pub jid: FullJid,
    /// The bind that began the session.
    pub index: BindIndex,
    /// The time until which the session can be resumed.
    pub until: Millis,
}

/// Fields of [`RouteCommand::Move`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The full JID of the session.
    pub jid: FullJid,
    /// The present bind index of the session. If two nodes move the session at the same time, only the first command
    /// matches.
    pub index: BindIndex,
    /// The node that holds the session from now on, which may be the same.
    pub node: NodeId,
    /// The incarnation of that node.
    pub incarnation: Incarnation,
}

/// Fields of [`RouteCommand::Expire`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expire {
    /// The full JID of the session.
    pub jid: FullJid,
    /// The bind that began the session.
    pub index: BindIndex,
    /// The session ends if it can be resumed until this time or an earlier one.
    pub until: Millis,
}

/// Fields of [`RouteCommand::NodeUp`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeUp {
    /// The node.
    pub node: NodeId,
    /// The incarnation that is up.
    pub incarnation: Incarnation,
}

/// Fields of [`RouteCommand::NodeDown`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDown {
    /// The node.
    pub node: NodeId,
    /// The incarnation that is over, together with all earlier ones.
    pub incarnation: Incarnation,
}

/// Fields of [`RouteCommand::NodeLeft`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLeft {
    /// The node.
    pub node: NodeId,
    /// The incarnation that is over, together with all earlier ones.
    pub incarnation: Incarnation,
}

/// Defines the enum, its tags and its encoding from one table.
macro_rules! commands {
    ($($(#[$doc:meta])* $tag:literal $name:ident $(, since $feature:ident)?;)*) => {
        /// A command that changes the route table. Applying it reads neither clock nor random numbers.
        ///
        /// Encoding: the tag, then the fields.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum RouteCommand {
            $($(#[$doc])* $name($name),)*
        }

        impl RouteCommand {
            /// The tag, which identifies the kind in the encoding.
            pub const fn tag(&self) -> u16 {
                match self { $(RouteCommand::$name(_) => $tag,)* }
            }

            /// The first supported protocol version that knows the kind.
            pub const fn since(&self) -> u16 {
                match self { $(RouteCommand::$name(_) => first_version!($($feature)?),)* }
            }

            /// The name of the kind, for logs and metrics.
            pub const fn name(&self) -> &'static str {
                match self { $(RouteCommand::$name(_) => stringify!($name),)* }
            }
        }

        $(impl From<$name> for RouteCommand {
            fn from(fields: $name) -> Self {
                RouteCommand::$name(fields)
            }
        })*

        impl Serialize for RouteCommand {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                match self { $(RouteCommand::$name(fields) => ($tag as u16, fields).serialize(serializer),)* }
            }
        }

        impl<'de> serde::de::Visitor<'de> for CommandVisitor {
            type Value = RouteCommand;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a tag and the fields of a route command")
            }

            fn visit_seq<A: serde::de::SeqAccess<'de>>(self, mut seq: A) -> Result<RouteCommand, A::Error> {
                use serde::de::Error;
                let missing = |at| A::Error::invalid_length(at, &"a tag and fields");
                match seq.next_element::<u16>()?.ok_or_else(|| missing(0))? {
                    $($tag => seq.next_element::<$name>()?.map(RouteCommand::$name).ok_or_else(|| missing(1)),)*
                    other => Err(A::Error::custom(format_args!("route command {other} is unknown"))),
                }
            }
        }
    };
}

commands! {
    /// A session begins and becomes the owner of its full JID. Refused with [`RouteReply::Fenced`] unless this
    /// incarnation of the node is up. Reply: [`RouteReply::Bound`].
    1 Bind;
    /// A session ends. The command names the bind of the session, so that an old session cannot remove a newer one.
    /// Reply: [`RouteReply::Changed`].
    2 Unbind;
    /// A session's presence priority changes. Reply: [`RouteReply::Changed`].
    3 Priority;
    /// A session has lost its stream and can be resumed (XEP-0198 §5). Reply: [`RouteReply::Changed`].
    4 Detach;
    /// A session is resumed or handed to another node. It keeps its priority and gets a new bind index. Refused with
    /// [`RouteReply::Fenced`] unless this incarnation of the node is up. Reply: [`RouteReply::Moved`].
    5 Move;
    /// The time to resume a detached session is over. Stale if the session has moved, or if it can be resumed for
    /// longer than the command says. Reply: [`RouteReply::Changed`].
    6 Expire;
    /// An incarnation of a node begins. Its earlier incarnations are over, as after `NodeDown`. Stale if the table
    /// knows a later incarnation, or if this one is over. Reply: [`RouteReply::Ended`].
    7 NodeUp;
    /// An incarnation of a node is over for good. Its sessions end, except detached ones, which stay until they
    /// expire. Stale if the table knows this already, or knows a later incarnation. Reply: [`RouteReply::Ended`].
    8 NodeDown;
    /// The [`ClusterMetadata`](super::ClusterMetadata) changes. Reply: [`RouteReply::Changed`].
    9 Amend;
    /// As `NodeDown`, from a node that stops in order: the other nodes have executed all its tasks.
    10 NodeLeft;
}

impl RouteCommand {
    /// The node whose state the command changes, if any.
    pub(crate) const fn changed_node(&self) -> Option<NodeId> {
        match self {
            RouteCommand::NodeUp(NodeUp { node, .. })
            | RouteCommand::NodeDown(NodeDown { node, .. })
            | RouteCommand::NodeLeft(NodeLeft { node, .. }) => Some(*node),
            _ => None,
        }
    }

    /// The full JID that the command changes, if any.
    pub const fn jid(&self) -> Option<&FullJid> {
        match self {
            RouteCommand::Bind(Bind { jid, .. })
            | RouteCommand::Unbind(Unbind { jid, .. })
            | RouteCommand::Priority(Priority { jid, .. })
            | RouteCommand::Detach(Detach { jid, .. })
            | RouteCommand::Move(Move { jid, .. })
            | RouteCommand::Expire(Expire { jid, .. }) => Some(jid),
            RouteCommand::NodeUp(_) | RouteCommand::NodeDown(_) | RouteCommand::Amend(_) => None,
            RouteCommand::NodeLeft(_) => None,
        }
    }
}

struct CommandVisitor;

impl<'de> Deserialize<'de> for RouteCommand {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_tuple(2, CommandVisitor)
    }
}

/// Commands that share a log entry. They are applied in order, and each has its own reply.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct RouteBatch {
    origin: Option<Origin>,
    commands: Vec<RouteCommand>,
}

/// Why commands cannot share a log entry.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// There are more than [`MAX_BATCH`].
    #[error("{0} commands are too many for one batch")]
    TooLarge(usize),
}

impl RouteBatch {
    /// Creates a batch of these commands.
    ///
    /// # Errors
    /// [`BatchError`].
    pub fn new(commands: Vec<RouteCommand>) -> Result<Self, BatchError> {
        if commands.len() > MAX_BATCH {
            return Err(BatchError::TooLarge(commands.len()));
        }
        Ok(RouteBatch { origin: None, commands })
    }

    /// Numbers the batch, so that it is applied once even if it is proposed several times.
    pub fn of(self, origin: Origin) -> Self {
        RouteBatch { origin: Some(origin), ..self }
    }

    /// The source and number of the batch; `None` if it is proposed only once.
    pub fn origin(&self) -> Option<Origin> {
        self.origin
    }

    /// The nodes whose state the commands change.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.commands.iter().filter_map(RouteCommand::changed_node)
    }

    /// The commands, in order.
    pub(crate) fn commands(&self) -> &[RouteCommand] {
        &self.commands
    }

    /// The commands, in order.
    pub fn into_commands(self) -> Vec<RouteCommand> {
        self.commands
    }

    /// The number of commands.
    pub fn len(&self) -> usize {
        self.commands.len()
    }

    /// Whether the batch has no commands.
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }
}

impl<'de> Deserialize<'de> for RouteBatch {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (origin, commands) = <(Option<Origin>, Vec<RouteCommand>)>::deserialize(deserializer)?;
        match commands.len() {
            0..=MAX_BATCH => Ok(RouteBatch { origin, commands }),
            many => Err(serde::de::Error::custom(BatchError::TooLarge(many))),
        }
    }
}

impl fmt::Display for RouteBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.commands.as_slice() {
            [command] => f.write_str(command.name()),
            commands => write!(f, "{} route commands", commands.len()),
        }
    }
}

/// The reply to a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RouteReply {
    /// The session is the owner of its full JID.
    Bound {
        /// The bind index of the new session.
        index: BindIndex,
        /// The earlier owner, which the bind has displaced.
        displaced: Option<Route>,
    },
    /// The session has moved.
    Moved {
        /// The new bind index of the session.
        index: BindIndex,
        /// The earlier route.
        from: Route,
    },
    /// The change is done.
    Changed,
    /// The state of the node has changed. Contains the sessions that have ended with it, in the order of their binds.
    /// Empty in the replies to a batch, which reports them as [`RouteEvent`](super::RouteEvent)s.
    Ended(Vec<(FullJid, Route)>),
    /// The command names a bind, an expiry or an incarnation that is not the current one. Nothing has changed.
    Stale,
    /// The incarnation that the command names is not up. Nothing has changed.
    Fenced,
}

/// The replies to a batch, one per command.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RouteReplies(pub Vec<RouteReply>);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire;

    fn samples() -> Vec<(&'static str, RouteCommand)> {
        let jid = FullJid::new("j@d/r").unwrap();
        let node = NodeId::new(5);
        let incarnation = Incarnation(2);
        let index = BindIndex(7);
        vec![
            ("01056a40642f720502", Bind { jid: jid.clone(), node, incarnation }.into()),
            ("02056a40642f7207", Unbind { jid: jid.clone(), index }.into()),
            ("03056a40642f72070101", Priority { jid: jid.clone(), index, priority: Some(1) }.into()),
            ("03056a40642f720700", Priority { jid: jid.clone(), index, priority: None }.into()),
            ("04056a40642f7207fb2c01", Detach { jid: jid.clone(), index, until: 300 }.into()),
            ("05056a40642f72070502", Move { jid: jid.clone(), index, node, incarnation }.into()),
            ("06056a40642f720709", Expire { jid, index, until: 9 }.into()),
            ("070502", NodeUp { node, incarnation }.into()),
            ("0a0502", NodeLeft { node, incarnation }.into()),
            ("080502", NodeDown { node, incarnation }.into()),
            ("090305", Amend::Retire(node).into()),
        ]
    }

    /// Nodes of two releases, and a log written by an older one, must read each other's commands.
    #[test]
    fn golden_bytes() {
        for (golden, command) in samples() {
            let bytes = wire::encode(&command).unwrap();
            let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            assert_eq!(hex, golden, "{}", command.name());
            assert_eq!(wire::decode::<RouteCommand>(&bytes), Ok(command));
        }
    }

    #[test]
    fn a_batch_is_its_origin_then_its_commands_behind_their_number() {
        let commands: Vec<_> = samples().into_iter().map(|(_, command)| command).collect();
        let batch = RouteBatch::new(commands.clone()).unwrap();
        let bytes = wire::encode(&batch).unwrap();
        assert_eq!((bytes[0], usize::from(bytes[1])), (0, commands.len()));
        assert_eq!(wire::decode::<RouteBatch>(&bytes), Ok(batch.clone()));
        let batch = batch.of(Origin { node: NodeId::new(5), start: Incarnation(2), number: 7 });
        let bytes = wire::encode(&batch).unwrap();
        assert_eq!(bytes[..5], [1, 5, 2, 7, 11]);
        assert_eq!(wire::decode::<RouteBatch>(&bytes), Ok(batch));
    }

    #[test]
    fn unknown_and_damaged_commands_are_refused() {
        assert!(wire::decode::<RouteCommand>(&[99, 5, 2]).is_err());
        for (_, command) in samples() {
            let bytes = wire::encode(&command).unwrap();
            assert!(wire::decode::<RouteCommand>(&bytes[..bytes.len() - 1]).is_err());
            assert!(wire::decode::<RouteCommand>(&[bytes.as_slice(), &[0]].concat()).is_err());
        }
    }

    /// Logs contain addresses that stringprep refuses in this form.
    #[test]
    fn golden_bytes_of_an_address_with_an_emoji() {
        let command = Unbind { jid: FullJid::new("a@b/\u{1f40e}").unwrap(), index: BindIndex(1) }.into();
        let bytes = wire::encode(&command).unwrap();
        assert_eq!(bytes, b"\x02\x0ca@b/=?u?5n8h\x01");
        assert_eq!(wire::decode::<RouteCommand>(&bytes), Ok(command));
    }

    #[test]
    fn a_batch_above_the_limit_is_neither_made_nor_read() {
        let one: RouteCommand = NodeUp { node: NodeId::new(1), incarnation: Incarnation(1) }.into();
        let many = vec![one; MAX_BATCH + 1];
        assert_eq!(RouteBatch::new(many.clone()), Err(BatchError::TooLarge(MAX_BATCH + 1)));
        assert!(wire::decode::<RouteBatch>(&wire::encode(&(None::<Origin>, many)).unwrap()).is_err());
    }
}
