//! `althing ban`: refuses clients by their IP address, on all nodes.

use clap::{Args, Subcommand};
use serde_json::json;

use althing_admin::operations::server::{AddBan, AddedBan, ListBans, ListedBan, RemoveBan, RemovedBan};
use althing_admin::operations::values::Limit;

use super::backup::note;
use super::console::Format;
use super::invite::parse_seconds;
use super::session::counted;
use super::{CommonOptions, NodeOptions};

#[derive(Debug, Subcommand)]
pub(super) enum BanCommand {
    /// Ban an IP address or network and close its sessions
    Add(AddArgs),
    /// Lift the ban on an address or network
    Remove(NetworkArgs),
    /// List the bans
    List(CommonOptions),
}

#[derive(Debug, Args)]
pub(super) struct NetworkArgs {
    /// An IP address, or a network such as 192.0.2.0/24 or 2001:db8::/64
    address: String,
    #[command(flatten)]
    node_options: NodeOptions,
    #[command(flatten)]
    format: Format,
}

#[derive(Debug, Args)]
pub(super) struct AddArgs {
    #[command(flatten)]
    network: NetworkArgs,
    /// How long the ban lasts, such as 30m, 12h or 7d; by default, until removed
    #[arg(long = "for", value_name = "TIME", value_parser = parse_seconds)]
    duration_s: Option<u64>,
    /// A note for the list and the log; clients do not see it
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub(super) fn ban(command: BanCommand) -> anyhow::Result<()> {
    match command {
        BanCommand::Add(args) => add(args),
        BanCommand::Remove(args) => remove(args),
        BanCommand::List(args) => list(args),
    }
}

fn add(AddArgs { network, duration_s, reason }: AddArgs) -> anyhow::Result<()> {
    let input = AddBan { network: network.address, duration_s, reason };
    let AddedBan { ban, sessions, unanswered } = network.node_options.open()?.run(&input)?;

    let fields = json!({"network": ban.network, "until": ban.until, "sessions": sessions});
    let until = ban.until.map(|until| format!(" until {until}")).unwrap_or_default();
    network
        .format
        .confirm(&fields, format_args!("{}: banned{until}; {} ended", ban.network, counted(sessions)))?;
    note_unanswered(unanswered);
    Ok(())
}

fn remove(NetworkArgs { address, node_options, format }: NetworkArgs) -> anyhow::Result<()> {
    let RemovedBan { network, unanswered } = node_options.open()?.run(&RemoveBan { network: address })?;
    format
        .confirm(&json!({"network": network, "result": "removed"}), format_args!("{network}: ban removed"))?;
    note_unanswered(unanswered);
    Ok(())
}

fn note_unanswered(nodes: usize) {
    if nodes > 0 {
        note(format_args!(
            "{nodes} nodes did not respond; they will apply the change when they next read the bans"
        ));
    }
}

fn list(CommonOptions { node_options, format }: CommonOptions) -> anyhow::Result<()> {
    let bans = node_options.open()?.list(&ListBans { after: None, limit: Limit(Limit::MAX) })?;
    let row = |ListedBan { network, since, until, reason }: ListedBan| {
        vec![network, since, until.unwrap_or_else(|| "-".to_owned()), reason.unwrap_or_default()]
    };
    format.list(&["ADDRESS", "SINCE", "UNTIL", "REASON"], bans, row)
}
