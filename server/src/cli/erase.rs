//! `althing user erase`, and the commands that remove one archived message.

use anyhow::Context;
use clap::Args;

use althing_admin::operations::rooms::RemoveRoomMessage;
use althing_admin::operations::users::{EraseUser, PreviewErasure, RemoveUserMessage, UserErasure};
use althing_admin::operations::values::Changed;

use super::CommonOptions;
use super::backup::Progress;
use super::connection::Input;
use super::delete_user::list_account;
use super::destruction::{Losses, Outcome, Pass, Safeguards};

/// Arguments of `user erase`.
#[derive(Debug, Args)]
pub(super) struct EraseArgs {
    /// Address of the account, which may already be deleted: user@domain
    jid: String,
    #[command(flatten)]
    common: CommonOptions,
    #[command(flatten)]
    safeguards: Safeguards,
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
    #[command(flatten)]
    safeguards: Safeguards,
}

impl MessageArgs {
    /// Removes the message from the archive of `owner`, by the operation `input`.
    fn remove(&self, owner: &str, input: &impl Input<Output = Changed>) -> anyhow::Result<()> {
        let MessageArgs { id, common, safeguards } = self;
        let perform = |pass: Pass| -> anyhow::Result<_> {
            let mut losses = Losses::default();
            let fields = match pass {
                Pass::Preview => {
                    losses.notes.push("The ID is checked only when the message is removed.".to_owned());
                    Changed { changed: false }
                }
                Pass::Real => common.open()?.run(input)?,
            };
            if fields.changed || pass == Pass::Preview {
                losses.add_name("archived messages", id.clone());
            }
            let result = if fields.changed { "removed" } else { "was already removed" };
            Ok(Outcome { fields, summary: format!("{id}: {result}"), losses })
        };
        let action = format!("Permanently remove this message from the archive of {owner}");
        safeguards.run(common.config_file(), common.format, &action, &perform)
    }
}

pub(super) fn erase(EraseArgs { jid, common, safeguards }: &EraseArgs) -> anyhow::Result<()> {
    let action = format!("Erase {jid}");
    safeguards.run(common.config_file(), common.format, &action, &|pass| erase_user(jid, common, pass))
}

fn erase_user(jid: &str, common: &CommonOptions, pass: Pass) -> anyhow::Result<Outcome<UserErasure>> {
    let mut node = common.open()?;
    let mut losses = Losses::default();
    list_account(&mut node, jid, &[], pass, &mut losses);

    let mut all = UserErasure::default();
    let mut progress = Progress::default();
    loop {
        let user = jid.to_owned();
        let after = all.next;
        let step = match pass {
            Pass::Preview => node.run(&PreviewErasure { user, after })?,
            Pass::Real => node
                .run(&EraseUser { user, after })
                .with_context(|| format!("{jid} was not completely erased; rerun the command"))?,
        };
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

    losses.add_count("messages to others", all.messages);
    losses.add_count("messages in rooms", all.room_messages);
    losses.add_count("pubsub items", all.items);
    losses.add_count("abuse reports", all.reports);
    Ok(Outcome { summary: format!("{jid}: erased; {}", counted(&all)), fields: all, losses })
}

fn counted(UserErasure { messages, room_messages, items, reports, .. }: &UserErasure) -> String {
    format!("messages: {messages}, in rooms: {room_messages}, pubsub items: {items}, reports: {reports}")
}

pub(super) fn remove_user_message(UserMessageArgs { jid, message }: &UserMessageArgs) -> anyhow::Result<()> {
    message.remove(jid, &RemoveUserMessage { user: jid.clone(), id: message.id.clone() })
}

pub(super) fn remove_room_message(
    RoomMessageArgs { room, message, reason }: &RoomMessageArgs,
) -> anyhow::Result<()> {
    message.remove(
        room,
        &RemoveRoomMessage { room: room.clone(), id: message.id.clone(), reason: reason.clone() },
    )
}
