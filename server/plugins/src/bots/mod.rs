//! `plugin.bot`: an account that a plug-in owns, and whose inbox is its queue.
//!
//! | file | content |
//! |---|---|
//! | `account.rs` | creates, adopts and retires the account when the operator changes the plug-in |
//! | `host.rs` | runs each bot on one node |
//! | `session.rs` | the session, which supplies presence and room occupancy |
//! | `rooms.rs` | invitations, and the rooms that the bot is in |
//! | `conversations.rs` | passes the messages of the inbox to the handler |
//! | `question.rs` | PURE: which of them get a reply |
//! | `life_cycle.rs` | withdraws the questions of a deleted account |
//! | `chat.rs`, `history.rs` | one run of the handler: `chat.reply` and `chat.history` |

mod account;
mod chat;
mod conversations;
mod history;
mod host;
mod life_cycle;
mod question;
mod rooms;
mod session;

use std::sync::Arc;

use tokio::sync::Notify;

use althing_engine::core::context::NodeContext;
use althing_engine::routing::bots;
use althing_proto::jid::BareJid;

use crate::handler::Handler;
use crate::manifest::Description;
use crate::plugin::Plugin;
use crate::registry::PluginSet;

pub use {
    account::{BotChange, BotError},
    host::run_bots,
};

pub(crate) use {
    chat::Chat,
    conversations::{MAX_CONVERSATIONS, MESSAGE_TIME_LIMIT},
    life_cycle::on_life_cycle,
};

/// The resource of every bot's session. A new host therefore replaces the session of the previous one.
const RESOURCE: &str = "bot";

/// A bot of one version of a plug-in.
pub(crate) struct Bot {
    pub(crate) user: BareJid,
    /// Its display name.
    pub(crate) name: Option<String>,
    pub(crate) plugin: Arc<Plugin>,
    /// The position of its handler.
    pub(crate) position: usize,
    /// Notified when its inbox may have a new message.
    pub(crate) wake: Arc<Notify>,
    /// Notified when it has accepted an invitation.
    invited: Arc<Notify>,
}

/// A call of `plugin.bot`.
struct Declaration<'a> {
    position: usize,
    user: &'a BareJid,
    name: Option<&'a str>,
}

fn declarations(description: &Description) -> impl Iterator<Item = Declaration<'_>> {
    description.handlers.iter().enumerate().filter_map(|(position, handler)| match handler {
        Handler::Bot { user, name } => Some(Declaration { position, user, name: name.as_deref() }),
        _ => None,
    })
}

/// Tells the node which accounts are bots. Those of disabled plug-ins count, so their messages are queued and nobody logs in.
pub(crate) fn put_in_force(node: &NodeContext, plugins: &PluginSet) {
    let declared = plugins.0.iter().flat_map(|plugin| declarations(&plugin.description));
    bots::replace(node, declared.filter_map(|bot| bot.user.with_resource_str(RESOURCE).ok()));
}
