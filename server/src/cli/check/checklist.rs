//! Prints the checklist of `althing check`.

use anyhow::{Context as _, bail, ensure};
use futures_util::StreamExt as _;
use serde::Serialize;
use serde_json::json;
use tokio::runtime::Builder;

use althing_admin::control::check::{plan, prepare};
use althing_admin::control::protocol::{Answer, Request};
use althing_admin::control::users::deletion;
use althing_base::config::Config;
use althing_base::runtime::http_client::HttpClient;
use althing_check::{
    Checklist, Finding, Part, Section, UploadReport, database_findings, has_failure, summarize,
};
use althing_services::database::report::{DatabaseReport, Ownership};
use althing_storage::postgres::PostgresOptions;

use super::Options;
use crate::cli::CommonOptions;
use crate::cli::backup::note;
use crate::cli::console::{Format, print_line};
use crate::cli::node_user::NodeUser;
use crate::cli::signals::{EndSignals, end_at_second_interrupt};

/// The output with `--json`, one line for each domain.
#[derive(Serialize)]
struct Report {
    /// Its fields are at the top level, where scripts expect them.
    #[serde(flatten)]
    upload: UploadReport,
    works: bool,
    checks: Vec<Line>,
}

#[derive(Serialize)]
struct Line {
    part: Part,
    #[serde(flatten)]
    finding: Finding,
}

/// Runs all parts, or only one. Returns an error if a step has failed.
pub(super) async fn run(options: &Options, only: Option<Part>) -> anyhow::Result<()> {
    let Options { ca, common: CommonOptions { node_options, format } } = options;
    let (mut node, host) = match node_options.locate().await {
        Err(error) if only == Some(Part::Database) && node_options.is_local() => {
            let config = Config::load(&node_options.config.path)?;
            let postgres = config.storage.postgres().ok_or(error)?;
            return Box::pin(database_alone(&postgres, &config, *format)).await;
        }
        located => located?,
    };

    let http = HttpClient::new(ca.as_deref()).context("the CA certificates cannot be read")?;
    expect_answer!(Answer::Setup(setup) = node.ask(&Request::Setup).await?);
    let mut list = Checklist::new(*setup, only, host, http);
    plan(&mut list, &mut node).await?;

    let mut signals = EndSignals::catch()?;
    end_at_second_interrupt()?;
    let outcome = async {
        prepare(&mut list, &mut node).await?.into_iter().for_each(note);
        tokio::select! {
            biased;
            signal = signals.next() => bail!("stopped by {signal}"),
            outcome = print(&list, *format) => outcome,
        }
    };
    let outcome = outcome.await;

    for account in &list.accounts {
        // After a timeout, a response could still arrive on the old connection.
        let request = deletion(&account.jid());
        if let Err(error) = async { node_options.connect().await?.ask(&request).await }.await {
            note(format_args!("{}: {error:#}", account.leftover_text()));
        }
    }
    outcome
}

/// Prints each part as soon as it is done.
async fn print(list: &Checklist, format: Format) -> anyhow::Result<()> {
    let mut sections = list.run();
    let mut verdicts = Vec::new();
    for domain in &list.setup.domains {
        let mut report =
            Report { upload: UploadReport::empty(&domain.name), works: true, checks: Vec::new() };
        for _ in &list.parts {
            let Some(Section { domain, part, findings, upload }) = sections.next().await else { break };
            let mut text = format!("{} {domain}", title(part));
            if let Some(upload) = upload {
                text += &upload.place();
                report.upload = upload;
            }
            report.works &= !has_failure(&findings);
            for finding in findings {
                text += &format!("\n{}", finding.lines());
                verdicts.push(finding.verdict);
                report.checks.push(Line { part, finding });
            }

            if !format.json {
                print_line(text)?;
            }
        }
        if format.json {
            format.print(&report, String::new)?;
        }
    }

    let summary = summarize(&verdicts)?;
    if !format.json {
        print_line(format_args!("\n{summary}"))?;
    }
    Ok(())
}

fn title(part: Part) -> &'static str {
    match part {
        Part::Health => "health of",
        Part::Database => "database of",
        Part::Dns => "DNS of",
        Part::Certificates => "certificates of",
        Part::Login => "login to",
        Part::Websocket => "web clients of",
        Part::Upload => "file upload of",
        Part::Calls => "calls of",
        Part::Servers => "other servers to",
    }
}

/// Tests the database of a node that is not running.
async fn database_alone(options: &PostgresOptions, config: &Config, format: Format) -> anyhow::Result<()> {
    let has_replicated_disk = config.storage.replicated_disk;
    let read = || DatabaseReport::read(options, has_replicated_disk, |_| Ownership::Unknown);
    // Peer authentication and file permissions depend on the system user.
    let findings = database_findings(&match NodeUser::of_data_dir(&config.node.data_dir) {
        Some(user) => {
            user.run(|| Ok(Builder::new_current_thread().enable_all().build()?.block_on(read())?))?
        }
        None => read().await?,
    });
    let works = !has_failure(&findings);
    format.print(&json!({ "works": works, "checks": findings }), || {
        let lines: Vec<String> = findings.iter().map(Finding::lines).collect();
        format!("database in the configuration; the node is not running\n{}", lines.join("\n"))
    })?;
    ensure!(works, "the database cannot be used");
    Ok(())
}
