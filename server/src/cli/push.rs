//! `althing push test`, `althing user push` and `althing user remove-push`: the push registrations of an account.

use std::process::ExitCode;

use anyhow::ensure;
use clap::{Args, Subcommand};

use althing_admin::operations::users::{
    GetDelivery, PushRegistration, PushTestOutcome, PushTestResult, RemovePush, TestPush,
};

use super::account_access::AccountQuery;
use super::exit_code;

/// Subcommands of `althing push`.
#[derive(Debug, Subcommand)]
pub(super) enum PushCommand {
    /// Send a test notification to each device of a user, and show each service's response. Exits with 1 if one is not delivered
    Test(AccountQuery),
}

/// Arguments of `user remove-push`.
#[derive(Debug, Args)]
pub(super) struct RemoveArgs {
    #[command(flatten)]
    account: AccountQuery,
    /// Registration ID, from `althing user push`
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    id: Option<String>,
    /// Remove all registrations of the account
    #[arg(long)]
    all: bool,
}

pub(super) fn push(
    PushCommand::Test(AccountQuery { config, jid, format }): PushCommand,
) -> anyhow::Result<ExitCode> {
    let results = config.with(|node| {
        ensure!(node.access.is_running(), "the server is not running: start it first");
        Ok(node.run(&TestPush { user: jid.clone() })?.results)
    })?;
    ensure!(
        !results.is_empty(),
        "{jid} has no push registrations: turn on notifications in the app or the web chat first"
    );
    let is_delivered = results.iter().all(|result| result.outcome == PushTestOutcome::Delivered);
    format.list(&["ID", "SERVICE", "RESULT", "RESPONSE"], results, result_row)?;
    Ok(exit_code(is_delivered))
}

fn result_row(PushTestResult { id, service, outcome, response }: PushTestResult) -> Vec<String> {
    let outcome = match outcome {
        PushTestOutcome::Delivered => "delivered",
        PushTestOutcome::Gone => "gone",
        PushTestOutcome::Failed => "failed",
    };
    vec![id, service, outcome.to_owned(), response]
}

pub(super) fn list(AccountQuery { config, jid, format }: AccountQuery) -> anyhow::Result<()> {
    let registrations = config.with(|node| node.run(&GetDelivery { user: jid }))?.push;
    let head = ["ID", "SERVICE", "RESOURCE", "DEVICE", "API KEY", "FAILING SINCE"];
    format.list(&head, registrations, row)
}

fn row(push: PushRegistration) -> Vec<String> {
    let failing_since = push.failing_since.map(|time| time.0.to_xep0082());
    let cells = [Some(push.id), Some(push.service), push.resource, push.device, push.key, failing_since];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned())).into()
}

pub(super) fn remove(RemoveArgs { account, id, all }: RemoveArgs) -> anyhow::Result<()> {
    let AccountQuery { config, jid, format } = account;
    let result = config.with(|node| node.run(&RemovePush { user: jid.clone(), id }))?;
    ensure!(all || result.removed > 0, "{jid}: no such push registration; see `althing user push {jid}`");
    let noun = if result.removed == 1 { "registration" } else { "registrations" };
    format.print(&result, || format!("{jid}: {} push {noun} removed", result.removed))
}
