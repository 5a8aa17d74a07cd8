//! `althing health`: lists the problems of all nodes, each with its fix.

use std::fmt::Write as _;
use std::process::ExitCode;

use clap::Args;
use serde_json::json;

use althing_admin::control::AdminClient;
use althing_admin::health::{HealthReport, HealthStatus};
use althing_admin::operations::server::GetHealth;
use althing_services::conditions::{Condition, Severity};

use super::NodeOptions;
use super::console::Format;

/// Arguments of `althing health`.
#[derive(Debug, Args)]
pub(super) struct HealthArgs {
    #[command(flatten)]
    node_options: NodeOptions,
    #[command(flatten)]
    format: Format,
}

pub(super) async fn health(args: &HealthArgs) -> anyhow::Result<ExitCode> {
    let report = args.node_options.connect().await?.run::<GetHealth>(json!({})).await?;
    args.format.print(&report, || text(&report))?;
    Ok(if report.status == HealthStatus::Critical { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// The warnings and critical conditions, as an addition to another command. That command must also work with an older node, which
/// rejects the request.
pub(super) async fn problems(node: &mut AdminClient) -> Vec<Condition> {
    let Ok(report) = node.run::<GetHealth>(json!({})).await else { return Vec::new() };
    report.conditions.into_iter().filter(|found| found.severity > Severity::Notice).collect()
}

fn text(report: &HealthReport) -> String {
    let mut out = String::from(match report.status {
        HealthStatus::Ok => "The server is healthy.\n",
        HealthStatus::Warning => "Users are being served, but the server needs attention.\n",
        HealthStatus::Critical => "Users are affected.\n",
    });
    for Condition { name, severity, summary, fix, .. } in &report.conditions {
        let _ = writeln!(out, "\n{:10}{name}: {summary}\n          {fix}", severity.name());
    }
    if !report.silent_nodes.is_empty() {
        let _ = writeln!(
            out,
            "\nNot responding, or running an older release: {}",
            report.silent_nodes.join(", ")
        );
    }
    out
}
