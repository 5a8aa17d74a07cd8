//! `althing user push` and `althing user remove-push`: the push registrations of an account.

use anyhow::ensure;
use clap::Args;
use serde_json::json;

use althing_admin::operations::users::{GetDelivery, PushRegistration, RemovePush};

use super::account_access::{AccountAccess, AccountOptions};
use super::console::{Format, print_json_lines, print_next};
use super::table::table;

/// Arguments of `user push`.
#[derive(Debug, Args)]
pub(super) struct PushArgs {
    #[command(flatten)]
    config: AccountOptions,
    /// Address of the account: user@domain
    jid: String,
    #[command(flatten)]
    format: Format,
}

/// Arguments of `user remove-push`.
#[derive(Debug, Args)]
pub(super) struct RemoveArgs {
    #[command(flatten)]
    account: PushArgs,
    /// Registration ID, from `althing user push`
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    id: Option<String>,
    /// Remove all registrations of the account
    #[arg(long)]
    all: bool,
}

pub(super) async fn list(PushArgs { config, jid, format }: &PushArgs) -> anyhow::Result<()> {
    let mut access = AccountAccess::open(config).await?;
    let delivery = access.run::<GetDelivery>(json!({ "user": jid })).await;
    access.close().await?;
    let registrations = delivery?.push;
    if format.json {
        return print_json_lines(&registrations);
    }
    let head = ["ID", "SERVICE", "RESOURCE", "DEVICE", "API KEY", "FAILING SINCE"];
    print_next(table(&head, registrations.into_iter().map(row)).trim_end())
}

fn row(push: PushRegistration) -> Vec<String> {
    let failing_since = push.failing_since.map(|time| time.0.to_xep0082());
    let cells = [Some(push.id), Some(push.service), push.resource, push.device, push.key, failing_since];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned())).into()
}

pub(super) async fn remove(RemoveArgs { account, id, all }: &RemoveArgs) -> anyhow::Result<()> {
    let PushArgs { config, jid, format } = account;
    let mut access = AccountAccess::open(config).await?;
    let result = access.run::<RemovePush>(json!({ "user": jid, "id": id })).await;
    access.close().await?;
    let result = result?;
    ensure!(*all || result.removed > 0, "{jid}: no such push registration; see `althing user push {jid}`");
    let noun = if result.removed == 1 { "registration" } else { "registrations" };
    format.print(&result, || format!("{jid}: {} push {noun} removed", result.removed))
}
