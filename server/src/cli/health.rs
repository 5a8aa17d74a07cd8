//! `althing health`: lists the problems of all nodes, each with its fix, and tests the notifications.

use std::fmt::Write as _;
use std::process::ExitCode;

use anyhow::ensure;
use clap::{Args, Subcommand};
use serde_json::json;

use althing_admin::control::AdminClient;
use althing_admin::health::{HealthReport, HealthStatus, HealthTestResult};
use althing_admin::operations::server::{GetHealth, TestHealth};
use althing_services::conditions::{Condition, Severity};

use super::NodeOptions;
use super::console::{Format, print_json_lines, print_next};
use super::table::table;

/// Arguments of `althing health`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct HealthArgs {
    #[command(subcommand)]
    command: Option<HealthCommand>,
    #[command(flatten)]
    options: HealthOptions,
}

#[derive(Debug, Subcommand)]
enum HealthCommand {
    /// Send a test notification to the administrators and the configured URLs, and show each response. Exits with 1 if one fails
    Test(HealthOptions),
}

#[derive(Debug, Args)]
struct HealthOptions {
    #[command(flatten)]
    node_options: NodeOptions,
    #[command(flatten)]
    format: Format,
}

pub(super) async fn health(args: &HealthArgs) -> anyhow::Result<ExitCode> {
    match &args.command {
        Some(HealthCommand::Test(options)) => send_test(options).await,
        None => list(&args.options).await,
    }
}

async fn send_test(args: &HealthOptions) -> anyhow::Result<ExitCode> {
    let results = args.node_options.connect().await?.run::<TestHealth>(json!({})).await?.results;
    ensure!(
        !results.is_empty(),
        "nobody is notified: set xmpp.admins or health.notify_url, and run `althing reload`"
    );
    let is_accepted = results.iter().all(|result| result.accepted);
    if args.format.json {
        print_json_lines(&results)?;
    } else {
        let head = ["DESTINATION", "FORMAT", "RESULT", "RESPONSE"];
        print_next(table(&head, results.into_iter().map(result_row)).trim_end())?;
    }
    Ok(if is_accepted { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn result_row(HealthTestResult { destination, format, accepted, response }: HealthTestResult) -> Vec<String> {
    let result = if accepted { "accepted" } else { "failed" };
    vec![destination, format.unwrap_or_else(|| "-".to_owned()), result.to_owned(), response]
}

async fn list(args: &HealthOptions) -> anyhow::Result<ExitCode> {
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
