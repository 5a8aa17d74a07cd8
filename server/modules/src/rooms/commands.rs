//! Slash commands, as the rooms see them. The crate `althing-plugins` provides them, and `room/commands.rs` has the decisions.

use std::future::ready;
use std::sync::Arc;

use futures_util::future::{BoxFuture, FutureExt};

use althing_engine::core::context::NodeContext;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::muc::Role;

/// A command that a room offers.
#[derive(Clone)]
pub struct Command {
    /// Its name, in lower case and without the slash.
    pub name: String,
    /// One line for users.
    pub description: String,
    /// Starts the handler, without waiting for it.
    pub start: Arc<dyn Fn(CommandCall) + Send + Sync>,
}

/// A command that the room has accepted.
pub struct CommandCall {
    /// The room.
    pub room: BareJid,
    /// The real address of the client.
    pub sender: Jid,
    /// Its nickname.
    pub nick: String,
    /// Its role.
    pub role: Role,
    /// The text after the name.
    pub text: String,
}

/// The commands of a room; `None` if the node cannot read its plug-ins.
pub type Commands = Option<Vec<Command>>;

/// The state by which rooms find their commands.
pub struct CommandSource(pub for<'a> fn(&'a Arc<NodeContext>, &'a BareJid) -> BoxFuture<'a, Commands>);

impl Default for CommandSource {
    fn default() -> Self {
        CommandSource(|_, _| ready(Some(Vec::new())).boxed())
    }
}

/// Whether a command can have this name. `/me` belongs to clients (XEP-0245).
pub fn is_command_name(name: &str) -> bool {
    let is_valid = |c: char| c.is_alphanumeric() || c == '-' || c == '_';
    (1..=32).contains(&name.chars().count())
        && name.chars().all(is_valid)
        && name == name.to_lowercase()
        && name != "me"
}
