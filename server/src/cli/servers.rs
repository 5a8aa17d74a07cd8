//! `althing servers`: shows the streams to and from other servers, and what waits for them.

use anyhow::bail;
use clap::Args;

use althing_admin::control::protocol::{Answer, Request};
use althing_admin::control::servers::{Link, ServersReport};

use super::console::Format;
use super::table::table;
use super::{NodeOptions, OTHER_ANSWER};

/// Arguments of `althing servers`.
#[derive(Debug, Args)]
pub(super) struct ServersArgs {
    /// Show only this remote domain and its subdomains
    domain: Option<String>,
    #[command(flatten)]
    node_options: NodeOptions,
    #[command(flatten)]
    format: Format,
}

pub(super) async fn servers(args: &ServersArgs) -> anyhow::Result<()> {
    let request = Request::Servers { domain: args.domain.clone() };
    let Answer::Servers(report) = args.node_options.connect().await?.ask(&request).await? else {
        bail!(OTHER_ANSWER);
    };
    args.format.print(&report, || text(&report))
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
    match report.silent_nodes.is_empty() {
        true => links,
        false => {
            format!(
                "{}\nThese nodes are not responding: {}",
                links.trim_end(),
                report.silent_nodes.join(", ")
            )
        }
    }
}
