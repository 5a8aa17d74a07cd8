//! `althing user notify`: which messages of each room alert a user (XEP-0492).

use clap::Args;
use serde_json::json;

use althing_admin::operations::bookmarks::{Bookmark, ListBookmarks, Notify, PutBookmark};

use super::account_access::AccountQuery;

/// Arguments of `user notify`.
#[derive(Debug, Args)]
pub(super) struct NotifyArgs {
    #[command(flatten)]
    account: AccountQuery,
    /// Room to change: name@service
    #[arg(requires = "setting")]
    room: Option<String>,
    /// always, on-mention or never
    #[arg(value_parser = parse_setting)]
    setting: Option<Notify>,
}

fn parse_setting(text: &str) -> Result<Notify, &'static str> {
    serde_json::from_value(json!(text)).map_err(|_| "expected always, on-mention or never")
}

pub(super) fn notify(NotifyArgs { account, room, setting }: NotifyArgs) -> anyhow::Result<()> {
    match room.zip(setting) {
        Some((room, setting)) => set(account, &room, setting),
        None => list(account),
    }
}

fn set(account: AccountQuery, room: &str, setting: Notify) -> anyhow::Result<()> {
    let AccountQuery { config, jid, format } = account;
    let put = PutBookmark {
        user: jid.clone(),
        room: room.to_owned(),
        notify: Some(setting),
        ..PutBookmark::default()
    };
    let changed = config.with(|node| node.run(&put))?.changed;

    let fields = json!({"jid": jid, "room": room, "notify": setting, "changed": changed});
    let state = if changed { "now" } else { "already" };
    format.confirm(&fields, format_args!("{jid}: the setting for {room} is {state} {}", setting.name()))
}

fn list(AccountQuery { config, jid, format }: AccountQuery) -> anyhow::Result<()> {
    let bookmarks =
        config.with(|node| node.list(&ListBookmarks { user: jid, ..ListBookmarks::default() }))?;
    let row =
        |bookmark: Bookmark| vec![bookmark.room, bookmark.notify.map_or("default", Notify::name).to_owned()];
    format.list(&["ROOM", "NOTIFY"], bookmarks, row)
}
