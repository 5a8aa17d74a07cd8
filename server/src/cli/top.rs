//! `althing stats --top`: shows the accounts that cost most now on one node, and the busiest accounts and rooms of all nodes.

use anyhow::Context;
use serde::Serialize;

use althing_admin::operations::server::top_history::{GetTopHistory, TopCoverage, TopEntry, TopHistory};
use althing_admin::operations::server::{ListTopAccounts, TopAccountsReport};
use althing_admin::telemetry::Printable;

use super::CommonOptions;
use super::backup::note;
use super::table::table;

/// The output with `--json`.
#[derive(Serialize)]
struct Output {
    #[serde(flatten)]
    current: TopAccountsReport,
    history: Option<TopHistory>,
}

pub(super) fn top(common: &CommonOptions, since_s: Option<u64>) -> anyhow::Result<()> {
    let mut node = common.open()?;
    let current = node.run(&ListTopAccounts {})?;

    // Without `--since`, the command also works for a caller who may not see the history.
    let history = match node.run(&GetTopHistory { since_s }) {
        Ok(history) => Some(history),
        Err(error) if since_s.is_none() => {
            note(format_args!("note: the history is not available: {error:#}"));
            None
        }
        Err(error) => return Err(error).context("the history is not available"),
    };

    let output = Output { current, history };
    common.format.print(&output, || {
        current_text(&output.current) + &output.history.as_ref().map(history_text).unwrap_or_default()
    })
}

fn current_text(report: &TopAccountsReport) -> String {
    let rows = report.accounts.iter().map(|it| {
        let slowed = if it.slowed { "yes" } else { "no" }.to_owned();
        vec![
            it.account.clone(),
            it.stanzas_per_second.to_string(),
            it.bytes_per_second.to_string(),
            it.work_ms_per_second.to_string(),
            slowed,
        ]
    });
    let rows = table(&["ACCOUNT", "STANZAS/S", "BYTES/S", "WORK MS/S", "SLOWED"], rows);
    format!("Accounts causing the most load on {}. Other nodes are not included.\n{rows}", report.node)
}

fn history_text(history: &TopHistory) -> String {
    let period = describe_seconds(history.since_s);
    let mut text =
        format!("\nBusiest accounts and rooms on all nodes in the last {period}, by their peak minute.\n");
    text += &entries_text("ACCOUNT", &history.accounts);
    if !history.rooms.is_empty() {
        text += "\n";
        text += &entries_text("ROOM", &history.rooms);
    }

    let gaps: Vec<String> = history.nodes.iter().filter_map(|node| gap_text(node, history.since_s)).collect();
    if !gaps.is_empty() {
        text += &format!("\n{}\n", gaps.join("\n"));
    }
    text
}

fn entries_text(subject: &'static str, entries: &[TopEntry]) -> String {
    let head = [
        subject,
        "NODE",
        "PEAK MINUTE (UTC)",
        "STANZAS",
        "BYTES",
        "WORK MS",
        "TOTAL STANZAS",
        "TOTAL WORK MS",
    ];
    let rows = entries.iter().map(|entry| {
        vec![
            entry.jid.clone(),
            entry.node.clone(),
            entry.peak_minute.0.to_minute(),
            entry.peak.stanzas.to_string(),
            entry.peak.bytes.to_string(),
            entry.peak.work_ms.to_string(),
            entry.total.stanzas.to_string(),
            entry.total.work_ms.to_string(),
        ]
    });
    table(&head, rows)
}

/// Says why the figures of a node are incomplete, if they are.
fn gap_text(coverage: &TopCoverage, since_s: u64) -> Option<String> {
    let node = Printable(&coverage.node);
    if let Some(problem) = &coverage.problem {
        return Some(format!("{node} {}.", Printable(problem)));
    }

    match coverage.covered_s? {
        0 => Some(format!("{node} remembers nothing, because of why.retention_s.")),
        covered_s if covered_s < since_s => {
            Some(format!("{node} remembers only the last {}.", describe_seconds(covered_s)))
        }
        _ => None,
    }
}

fn describe_seconds(seconds: u64) -> String {
    match (seconds / 3_600, seconds % 3_600 / 60) {
        (0, 0) => format!("{seconds} s"),
        (0, minutes) => format!("{minutes} min"),
        (hours, 0) => format!("{hours} h"),
        (hours, minutes) => format!("{hours} h {minutes} min"),
    }
}
