//! `plugin.command`: runs the slash commands that a room has accepted, on the room's node and outside its queue.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::time::timeout;
use tracing::debug;

use althing_engine::core::context::NodeContext;
use althing_engine::routing::filters::Entrance;
use althing_modules::rooms::commands::{Command, CommandCall, Commands};
use althing_proto::jid::BareJid;

use crate::fixture::{Fixture, tracker};
use crate::handler::Handler;
use crate::host::command_reply::{self, Reply};
use crate::plugin::{Invocation, Plugin};
use crate::registry;
use crate::runtime::Failure;
use crate::stanzas::is_local_user;

/// How long a command waits for a permit. With the rates of rooms, this bounds the queue.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The commands of a room, sorted by name. Installation refuses a second one with the same name.
pub(crate) fn of_room<'a>(node: &'a Arc<NodeContext>, room: &'a BareJid) -> BoxFuture<'a, Commands> {
    Box::pin(async move {
        let plugins = registry::known_soon(node).await?;
        let mut commands = Vec::new();
        // The commands of a plug-in that cannot run must fail, and not be published.
        for plugin in plugins.enabled().filter(|plugin| plugin.covers(&node.config(), room)) {
            for (position, handler) in plugin.handlers() {
                let Handler::Command { name, description } = handler else { continue };
                let node = Arc::clone(node);
                let plugin = Arc::clone(plugin);
                let own_name = name.clone();
                let start = Arc::new(move |call| {
                    let work = run(Arc::clone(&node), Arc::clone(&plugin), position, own_name.clone(), call);
                    node.runtime.spawn(tracker(Fixture::of(&node)).while_awake(work.boxed()));
                });
                commands.push(Command { name: name.clone(), description: description.clone(), start });
            }
        }
        commands.sort_by(|a, b| a.name.cmp(&b.name));
        Some(commands)
    })
}

/// Calls the handler. If that fails, the user is told; the details are only for the plug-in's log.
async fn run(node: Arc<NodeContext>, plugin: Arc<Plugin>, position: usize, name: String, call: CommandCall) {
    let CommandCall { room, sender, nick, role, text } = call;
    let account = is_local_user(&node.config(), &sender).then(|| sender.to_bare());
    let entrance = if account.is_some() { Entrance::Client } else { Entrance::Peer };
    let permit = plugin.limits.commands.take(entrance.holder(&sender, &node.seen_keys));

    let text = match timeout(PERMIT_TIMEOUT, permit).await {
        Ok(_permit) => {
            let input = json!({
                "client": sender, "sender": sender.to_bare(), "nick": nick, "role": role, "room": room, "text": text,
            });
            let invocation = Invocation { input: input.to_string(), account, ..Invocation::default() };
            match plugin.call(&node, position, invocation, |_: IgnoredAny| Ok(((), "ok"))).await {
                Ok(()) => return,
                Err(Failure::Deadline) => format!("/{name} did not finish in time."),
                Err(_) => format!("/{name} failed."),
            }
        }
        Err(_) => {
            node.metrics.plugins.count(&plugin.head.name, "command", "refuse");
            format!("/{name} did not run, because too many commands are running. Try again later.")
        }
    };

    if let Err(error) = command_reply::send(&node, &plugin, Reply { room, only_to: Some(sender), text }).await
    {
        debug!(plugin = plugin.head.name, error = error.message, "cannot tell a user that a command failed");
    }
}
