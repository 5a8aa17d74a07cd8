//! `althing health`: lists the problems of all nodes, now or in the last days, and tests the notifications.

use std::fmt::Write as _;
use std::process::ExitCode;

use anyhow::ensure;
use clap::{Args, Subcommand};

use althing_admin::health::{HealthEpisode, HealthHistory, HealthReport, HealthStatus, HealthTestResult};
use althing_admin::operations::server::{GetHealth, GetHealthHistory, TestHealth};
use althing_services::conditions::{Condition, Severity};
use althing_services::values::Time;

use super::connection::Connection;
use super::invite::parse_seconds;
use super::{CommonOptions, exit_code};

/// Arguments of `althing health`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct HealthArgs {
    #[command(subcommand)]
    command: Option<HealthCommand>,
    /// List the conditions that began and ended within this time, such as 6h or 7d
    #[arg(long, value_name = "TIME", value_parser = parse_seconds)]
    since: Option<u64>,
    #[command(flatten)]
    options: CommonOptions,
}

#[derive(Debug, Subcommand)]
enum HealthCommand {
    /// Send a test notification to the administrators and the configured URLs, and show each response. Exits with 1 if one fails
    Test(CommonOptions),
}

pub(super) fn health(args: &HealthArgs) -> anyhow::Result<ExitCode> {
    match (&args.command, args.since) {
        (Some(HealthCommand::Test(options)), _) => send_test(options),
        (None, Some(since_s)) => list_history(&args.options, since_s),
        (None, None) => list(&args.options),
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

fn list_history(args: &CommonOptions, since_s: u64) -> anyhow::Result<ExitCode> {
    let history = args.node_options.open()?.run(&GetHealthHistory { since_s: Some(since_s) })?;
    args.format.print(&history, || history_text(&history, since_s))?;
    Ok(exit_code(history.status != HealthStatus::Critical))
}

/// The warnings and critical conditions, as an addition to another command. Empty if the request fails.
pub(super) fn problems(node: &mut Connection) -> Vec<Condition> {
    let Ok(report) = node.run(&GetHealth {}) else { return Vec::new() };
    report.conditions.into_iter().filter(|found| found.severity > Severity::Notice).collect()
}

fn headline(status: HealthStatus) -> &'static str {
    match status {
        HealthStatus::Ok => "The server is healthy.\n",
        HealthStatus::Warning => "Users are being served, but the server needs attention.\n",
        HealthStatus::Critical => "Users are affected.\n",
    }
}

fn text(report: &HealthReport) -> String {
    let mut out = String::from(headline(report.status));
    for Condition { name, severity, summary, fix, .. } in &report.conditions {
        let _ = writeln!(out, "\n{:10}{name}: {summary}\n          {fix}", severity.name());
    }
    if !report.silent_nodes.is_empty() {
        let _ = writeln!(out, "\nNot responding: {}", report.silent_nodes.join(", "));
    }
    out
}

fn history_text(history: &HealthHistory, since_s: u64) -> String {
    let mut out = String::from(headline(history.status));
    let heading = if history.episodes.is_empty() { "No conditions were recorded" } else { "Conditions" };
    let _ = writeln!(out, "\n{heading} since {} UTC.", describe_time(history.since));

    for HealthEpisode { condition, began, ended } in &history.episodes {
        let Condition { name, severity, summary, fix, .. } = condition;
        let end = ended.map_or_else(|| "now".to_owned(), describe_time);
        let _ =
            writeln!(out, "\n{} to {end}\n{:10}{name}: {summary}", describe_time(*began), severity.name());
        if ended.is_none() {
            let _ = writeln!(out, "          {fix}");
        }
    }

    out + "\n" + &describe_coverage(history, since_s).join("\n")
}

/// One line for each reason why the history may lack something.
fn describe_coverage(history: &HealthHistory, since_s: u64) -> Vec<String> {
    let mut lines = Vec::new();
    if since_s > HealthHistory::RETENTION.as_secs() {
        lines.push("The nodes remember only the last seven days.".to_owned());
    }
    for gap in &history.gaps {
        lines.push(format!("No records from {} to {}.", describe_time(gap.began), describe_time(gap.ended)));
    }
    if let Some(until) = history.incomplete_until {
        let until = describe_time(until);
        lines.push(format!("There were too many conditions to keep: some up to {until} are missing."));
    }
    if !history.silent_nodes.is_empty() {
        let names = history.silent_nodes.join(", ");
        lines.push(format!("No history from {names}: not responding, or not upgraded yet."));
    }
    lines
}

fn describe_time(Time(time): Time) -> String {
    format!("{} {}", time.to_date(), time.to_time_of_day())
}
