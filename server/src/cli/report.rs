//! `althing report`: the open reports of abuse.

use anyhow::ensure;
use clap::Subcommand;
use serde_json::{Value, json};

use althing_admin::operations::reports::{CloseReport, ListReports, Report, ReportedMessage};
use althing_admin::operations::values::Limit;

use super::CommonOptions;
use super::console::{print_json, print_next};
use super::destruction::{Losses, Outcome, Pass, Safeguards};
use super::table::table;

/// Maximum number of characters of a user's text in the table.
const SHOWN_CHARACTERS: usize = 80;

#[derive(Debug, Subcommand)]
pub(super) enum ReportCommand {
    /// List the open reports, oldest first; --json includes all texts in full
    List {
        /// Only the reports of this domain
        #[arg(long)]
        domain: Option<String>,
        #[command(flatten)]
        common: CommonOptions,
    },
    /// Close reports, which deletes them
    Close {
        /// The ids of the reports
        #[arg(value_name = "ID", required = true)]
        ids: Vec<String>,
        #[command(flatten)]
        common: CommonOptions,
        #[command(flatten)]
        safeguards: Safeguards,
    },
}

pub(super) fn report(command: ReportCommand) -> anyhow::Result<()> {
    match command {
        ReportCommand::List { domain, common } => list(domain, &common),
        ReportCommand::Close { ids, common, safeguards } => {
            let perform = |id: &str, pass: Pass| close(id, &common, pass);
            safeguards.run_each(common.config_file(), common.format, "Close these reports", &ids, &perform)
        }
    }
}

fn close(id: &str, common: &CommonOptions, pass: Pass) -> anyhow::Result<Outcome<Value>> {
    let result = match pass {
        Pass::Preview => {
            let is_open = read_reports(None, common)?.iter().any(|report| report.id == id);
            ensure!(is_open, "no open report has the id {id}");
            "unchanged"
        }
        Pass::Real => {
            common.open()?.run(&CloseReport { id: id.to_owned(), domain: None })?;
            "closed"
        }
    };
    Ok(Outcome {
        fields: json!({"id": id, "result": result}),
        summary: format!("{id}: {result}"),
        losses: Losses::of("abuse reports", id.to_owned()),
    })
}

fn read_reports(domain: Option<String>, common: &CommonOptions) -> anyhow::Result<Vec<Report>> {
    common.open()?.list(&ListReports { domain, after: None, limit: Limit(25) })
}

fn shorten(text: &str) -> String {
    text.chars().take(SHOWN_CHARACTERS).collect()
}

fn summarize(message: &ReportedMessage) -> String {
    match &message.text {
        None => "(retracted)".to_owned(),
        Some(text) if message.encrypted => format!("(encrypted) {}", shorten(text)),
        Some(text) if !message.earlier_texts.is_empty() => format!("(edited) {}", shorten(text)),
        Some(text) => shorten(text),
    }
}

fn list(domain: Option<String>, common: &CommonOptions) -> anyhow::Result<()> {
    let reports = read_reports(domain, common)?;
    if common.format.json {
        return reports.iter().try_for_each(print_json);
    }
    let row = |report: Report| {
        let by = report.reporter.or(report.rule).unwrap_or_default();
        let first = report.messages.first();
        let author = first.and_then(|message| message.author.clone()).unwrap_or_default();
        let mut message = first.map(summarize).unwrap_or_default();
        if report.messages.len() > 1 {
            message = format!("{message} (and {} more)", report.messages.len() - 1);
        }

        vec![
            report.id,
            report.time.0.to_xep0082(),
            by,
            report.about,
            shorten(&report.reason),
            shorten(&report.text),
            author,
            message,
        ]
    };
    let head = ["ID", "TIME", "BY", "ABOUT", "REASON", "TEXT", "AUTHOR", "MESSAGE"];
    print_next(table(&head, reports.into_iter().map(row)).trim_end())
}
