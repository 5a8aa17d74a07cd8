//! `althing servers`: shows the streams to and from other servers, and what waits for them.

use clap::Args;

use althing_admin::operations::server::{Link, ListServers, ServersReport};

use super::CommonOptions;
use super::table::table;

/// Arguments of `althing servers`.
#[derive(Debug, Args)]
pub(super) struct ServersArgs {
    /// Show only this remote domain and its subdomains
    domain: Option<String>,
    #[command(flatten)]
    common: CommonOptions,
}

pub(super) fn servers(args: &ServersArgs) -> anyhow::Result<()> {
    let report = args.common.open()?.run(&ListServers { domain: args.domain.clone() })?;
    args.common.format.print(&report, || text(&report))
}

fn row(link: &Link) -> Vec<String> {
    let outgoing = match (&link.outgoing, &link.failure) {
        (Some(stream), _) => format!("{} by {}", stream.peer, stream.authentication),
        (None, Some(reason)) => format!("{}: {reason}", if link.lost { "lost" } else { "failed" }),
        (None, None) if link.node.is_some() => "connecting".to_owned(),
        (None, None) => "-".to_owned(),
    };
    vec![
        link.remote.clone(),
        link.local.clone(),
        link.incoming.len().to_string(),
        link.stored.to_string(),
        link.unstored.to_string(),
        link.node.clone().unwrap_or_else(|| "-".to_owned()),
        outgoing,
    ]
}

fn text(report: &ServersReport) -> String {
    let head = ["SERVER", "OWN DOMAIN", "INCOMING", "STORED", "IN MEMORY", "NODE", "OUTGOING"];
    let links = match report.links.is_empty() {
        true => "No streams are open, and nothing is queued.".to_owned(),
        false => table(&head, report.links.iter().map(row)),
    };
    with_silent_nodes(&links, &report.silent_nodes)
}

/// Adds a line about the nodes whose data is missing from `text`.
pub(super) fn with_silent_nodes(text: &str, nodes: &[String]) -> String {
    match nodes {
        [] => text.to_owned(),
        _ => format!("{}\nThese nodes are not responding: {}", text.trim_end(), nodes.join(", ")),
    }
}
