//! `althing user erase`, and the commands that remove one archived message.

use anyhow::Context;
use clap::Args;
use serde_json::json;

use althing_admin::operations::rooms::RemoveRoomMessage;
use althing_admin::operations::users::{EraseUser, RemoveUserMessage, UserErasure};
use althing_admin::operations::values::Changed;

use super::NodeOptions;
use super::backup::Progress;
use super::console::Format;

/// Arguments of `user erase`.
#[derive(Debug, Args)]
pub(super) struct EraseArgs {
    /// Address of the account, which may already be deleted: user@domain
    jid: String,
    #[command(flatten)]
    node_options: NodeOptions,
    #[command(flatten)]
    format: Format,
}

/// Arguments of `user remove-message`.
#[derive(Debug, Args)]
pub(super) struct UserMessageArgs {
    /// Address of the account: user@domain
    jid: String,
    #[command(flatten)]
    message: MessageArgs,
}

/// Arguments of `room remove-message`.
#[derive(Debug, Args)]
pub(super) struct RoomMessageArgs {
    /// The room: name@conference.domain
    room: String,
    #[command(flatten)]
    message: MessageArgs,
    /// The reason, shown to the occupants
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

#[derive(Debug, Args)]
struct MessageArgs {
    /// The message's archive ID, as shown by `althing export`, reports and the API
    id: String,
    #[command(flatten)]
    node_options: NodeOptions,
    #[command(flatten)]
    format: Format,
}

impl MessageArgs {
    fn print(&self, result: Changed) -> anyhow::Result<()> {
        let text = if result.changed { "removed" } else { "was already removed" };
        self.format.print(&result, || format!("{}: {text}", self.id))
    }
}

pub(super) async fn erase(EraseArgs { jid, node_options, format }: &EraseArgs) -> anyhow::Result<()> {
    let mut node = node_options.connect().await?;
    let (mut all, mut progress) = (UserErasure::default(), Progress::default());
    loop {
        let step = node.run::<EraseUser>(json!({ "user": jid, "after": all.next })).await;
        let step = step.with_context(|| format!("{jid} was not completely erased; rerun the command"))?;
        all = UserErasure {
            messages: all.messages + step.messages,
            room_messages: all.room_messages + step.room_messages,
            items: all.items + step.items,
            reports: all.reports + step.reports,
            ..step
        };
        let Some(stage) = &all.stage else { break };
        progress.report(|| format!("{stage}; so far {}", counted(&all)));
    }
    drop(progress);
    format.print(&all, || format!("{jid}: erased; {}", counted(&all)))
}

fn counted(UserErasure { messages, room_messages, items, reports, .. }: &UserErasure) -> String {
    format!("messages: {messages}, in rooms: {room_messages}, pubsub items: {items}, reports: {reports}")
}

pub(super) async fn remove_user_message(
    UserMessageArgs { jid, message }: &UserMessageArgs,
) -> anyhow::Result<()> {
    let input = json!({ "user": jid, "id": message.id });
    message.print(message.node_options.connect().await?.run::<RemoveUserMessage>(input).await?)
}

pub(super) async fn remove_room_message(args: &RoomMessageArgs) -> anyhow::Result<()> {
    let RoomMessageArgs { room, message, reason } = args;
    let input = json!({ "room": room, "id": message.id, "reason": reason });
    message.print(message.node_options.connect().await?.run::<RemoveRoomMessage>(input).await?)
}
