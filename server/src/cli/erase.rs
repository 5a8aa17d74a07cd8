//! `althing user erase`, and the commands that remove one archived message.

use anyhow::Context;
use clap::Args;

use althing_admin::operations::rooms::RemoveRoomMessage;
use althing_admin::operations::users::{EraseUser, RemoveUserMessage, UserErasure};
use althing_admin::operations::values::Changed;

use super::CommonOptions;
use super::backup::Progress;

/// Arguments of `user erase`.
#[derive(Debug, Args)]
pub(super) struct EraseArgs {
    /// Address of the account, which may already be deleted: user@domain
    jid: String,
    #[command(flatten)]
    common: CommonOptions,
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
    common: CommonOptions,
}

impl MessageArgs {
    fn print(&self, result: Changed) -> anyhow::Result<()> {
        let text = if result.changed { "removed" } else { "was already removed" };
        self.common.format.print(&result, || format!("{}: {text}", self.id))
    }
}

pub(super) fn erase(EraseArgs { jid, common }: &EraseArgs) -> anyhow::Result<()> {
    let mut node = common.open()?;
    let (mut all, mut progress) = (UserErasure::default(), Progress::default());
    loop {
        let step = node.run(&EraseUser { user: jid.clone(), after: all.next });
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
    common.format.print(&all, || format!("{jid}: erased; {}", counted(&all)))
}

fn counted(UserErasure { messages, room_messages, items, reports, .. }: &UserErasure) -> String {
    format!("messages: {messages}, in rooms: {room_messages}, pubsub items: {items}, reports: {reports}")
}

pub(super) fn remove_user_message(UserMessageArgs { jid, message }: UserMessageArgs) -> anyhow::Result<()> {
    let input = RemoveUserMessage { user: jid, id: message.id.clone() };
    message.print(message.common.open()?.run(&input)?)
}

pub(super) fn remove_room_message(
    RoomMessageArgs { room, message, reason }: RoomMessageArgs,
) -> anyhow::Result<()> {
    let input = RemoveRoomMessage { room, id: message.id.clone(), reason };
    message.print(message.common.open()?.run(&input)?)
}
