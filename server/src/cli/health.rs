//! `althing health`: lists the problems of all nodes, each with its fix, and tests the notifications.

use std::fmt::Write as _;
use std::process::ExitCode;

use anyhow::ensure;
use clap::{Args, Subcommand};

use althing_admin::health::{HealthReport, HealthStatus, HealthTestResult};
use althing_admin::operations::server::{GetHealth, TestHealth};
use althing_services::conditions::{Condition, Severity};

use super::connection::Connection;
use super::{CommonOptions, exit_code};

/// Arguments of `althing health`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct HealthArgs {
    #[command(subcommand)]
    command: Option<HealthCommand>,
    #[command(flatten)]
    options: CommonOptions,
}

#[derive(Debug, Subcommand)]
enum HealthCommand {
    /// Send a test notification to the administrators and the configured URLs, and show each response. Exits with 1 if one fails
    Test(CommonOptions),
}

pub(super) fn health(args: &HealthArgs) -> anyhow::Result<ExitCode> {
    match &args.command {
        Some(HealthCommand::Test(options)) => send_test(options),
        None => list(&args.options),
    }
}

fn send_test(args: &CommonOptions) -> anyhow::Result<ExitCode> {
    let results = args.node_options.open()?.run(&TestHealth {})?.results;
    ensure!(
        !results.is_empty(),
        "nobody is notified: set xmpp.admins or health.notify_url, and run `althing reload`"
    );
    let is_accepted = results.iter().all(|result| result.accepted);
    args.format.list(&["DESTINATION", "FORMAT", "RESULT", "RESPONSE"], results, result_row)?;
    Ok(exit_code(is_accepted))
}

fn result_row(HealthTestResult { destination, format, accepted, response }: HealthTestResult) -> Vec<String> {
    let result = if accepted { "accepted" } else { "failed" };
    vec![destination, format.unwrap_or_else(|| "-".to_owned()), result.to_owned(), response]
}

fn list(args: &CommonOptions) -> anyhow::Result<ExitCode> {
    let report = args.node_options.open()?.run(&GetHealth {})?;
    args.format.print(&report, || text(&report))?;
    Ok(exit_code(report.status != HealthStatus::Critical))
}

/// The warnings and critical conditions, as an addition to another command. Empty if the request fails.
pub(super) fn problems(node: &mut Connection) -> Vec<Condition> {
    let Ok(report) = node.run(&GetHealth {}) else { return Vec::new() };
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
        let _ = writeln!(out, "\nNot responding: {}", report.silent_nodes.join(", "));
    }
    out
}
