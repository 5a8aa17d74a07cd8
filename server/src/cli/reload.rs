//! `althing reload`: tells a running node to read its configuration again.

use anyhow::bail;
use clap::Args;

use althing_admin::control::AdminClient;
use althing_admin::control::protocol::{Answer, ReloadReport, Request};
use althing_check::uncovered_text;

use super::console::Format;
use super::{NodeOptions, OTHER_ANSWER};

/// Arguments of `althing reload`.
#[derive(Debug, Args)]
pub(super) struct ReloadArgs {
    #[command(flatten)]
    node_options: NodeOptions,
    #[command(flatten)]
    format: Format,
}

/// If the node refuses the configuration, this returns an error, and the exit code is 1.
pub(super) async fn reload(args: &ReloadArgs) -> anyhow::Result<()> {
    let report = reload_node(&mut args.node_options.connect_to_one().await?).await?;
    args.format.print(&report, || text(&report))
}

/// Returns an error if the node refuses the configuration.
pub(super) async fn reload_node(node: &mut AdminClient) -> anyhow::Result<ReloadReport> {
    let Answer::Reloaded(report) = node.ask(&Request::Reload).await? else { bail!(OTHER_ANSWER) };
    Ok(report)
}

/// What has changed, and what needs attention.
pub(super) fn text(report: &ReloadReport) -> String {
    let mut out = match report.changed.as_slice() {
        [] => "no key has changed\n".to_owned(),
        keys => format!("now in effect: {}\n", keys.join(", ")),
    };
    if let Some(until) = &report.certificate_until {
        out += &format!("certificate read: valid until {until}\n");
    }
    if !report.uncovered.is_empty() {
        out += &format!("warning: {}\n", uncovered_text(&report.uncovered));
    }
    for warning in &report.warnings {
        out += &format!("warning: {warning}\n");
    }
    if !report.restart.is_empty() {
        out += &format!("changed, but requires a restart: {}\n", report.restart.join(", "));
    }
    out
}
