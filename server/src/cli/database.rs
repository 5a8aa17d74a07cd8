//! `althing database`: commands for a server that keeps its data in PostgreSQL.

use anyhow::bail;
use clap::{Args, Subcommand};
use serde_json::json;

use althing_admin::control::protocol::{Answer, Request};

use super::backup::Progress;
use super::{CommonOptions, OTHER_ANSWER};

#[derive(Debug, Subcommand)]
pub(super) enum DatabaseCommand {
    /// Take over the database of a lost server or cluster, through any running node
    ///
    /// All accounts and messages stay. The former owner cannot use the database afterwards, and its streams cannot be resumed.
    TakeOver(TakeOverArgs),
}

/// Arguments of `althing database take-over`.
#[derive(Debug, Args)]
pub(super) struct TakeOverArgs {
    #[command(flatten)]
    common: CommonOptions,
    /// Proceed even if the former owner's nodes are still using the database; they will exit
    #[arg(long)]
    force: bool,
}

pub(super) fn database(command: &DatabaseCommand) -> anyhow::Result<()> {
    let DatabaseCommand::TakeOver(args) = command;
    let mut node = args.common.open()?;
    let mut progress = Progress::default();
    let changed = loop {
        match node.ask(Request::DatabaseTakeOver { force: args.force })? {
            Answer::Progress { waiting_for: Some(what) } => progress.report(|| format!("waiting for {what}")),
            Answer::Done { changed } => break changed,
            _ => bail!(OTHER_ANSWER),
        }
    };
    drop(progress);
    args.common.format.confirm(
        &json!({"changed": changed}),
        match changed {
            true => "the database was taken over: the nodes will start serving",
            false => "the database already belongs to this server",
        },
    )
}
