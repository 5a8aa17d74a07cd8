//! Runs the parts of `althing check` for each domain, and prints their results.

use std::net::IpAddr;

use anyhow::{Context as _, bail, ensure};
use futures_util::{StreamExt as _, stream};
use serde::Serialize;

use althing_admin::control::AdminClient;
use althing_admin::control::certificates::CertificatesReport;
use althing_admin::control::protocol::{Answer, Request, UploadCheck};
use althing_admin::control::setup::{DomainSetup, Setup};
use althing_base::config::Config;
use althing_base::runtime::http_client::HttpClient;
use althing_net::servers::resolve::Dns;
use althing_services::conditions::{Severity, Topic};

use super::finding::{Finding, Verdict};
use super::login::Account;
use super::{Options, bosh, calls, certificates, database, login, records, upload, websocket};
use crate::cli::OTHER_ANSWER;
use crate::cli::backup::note;
use crate::cli::console::{Format, print_line};
use crate::cli::signals::{EndSignals, end_at_second_interrupt};

/// Number of parts that run at the same time: those of one domain.
const PARTS_AT_ONCE: usize = Part::ALL.len();

/// A part of the checklist.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Part {
    Health,
    Database,
    Dns,
    Certificates,
    Login,
    Websocket,
    Upload,
    Calls,
    Servers,
}

impl Part {
    const ALL: &[Part] = &[
        Part::Health,
        Part::Database,
        Part::Dns,
        Part::Certificates,
        Part::Login,
        Part::Websocket,
        Part::Upload,
        Part::Calls,
        Part::Servers,
    ];

    fn title(self) -> &'static str {
        match self {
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
}

/// The state that the parts share.
pub(super) struct Context {
    pub(super) setup: Setup,
    /// The address of the node, unless it runs on this machine.
    pub(super) host: Option<IpAddr>,
    pub(super) http: HttpClient,
    /// It ignores `/etc/hosts`, as the rest of the world does.
    pub(super) dns: Dns,
    /// The temporary accounts, one for each domain that has accounts.
    pub(super) accounts: Vec<Account>,
    pub(super) certificates: Option<CertificatesReport>,
    pub(super) slots: Vec<UploadCheck>,
    /// The findings about the database, which are the same for all domains.
    database: Vec<Finding>,
    /// The same for the health conditions.
    health: Vec<Finding>,
}

/// The result of one part for one domain.
struct Section {
    part: Part,
    findings: Vec<Finding>,
    upload: Option<upload::Report>,
}

/// The output with `--json`, one line for each domain.
#[derive(Serialize)]
struct Report {
    /// Its fields are at the top level, where scripts expect them.
    #[serde(flatten)]
    upload: upload::Report,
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
    let (mut node, host) = match options.node_options.remote()? {
        Some(remote) => remote.connect().await.map(|node| (node.client, Some(node.address.ip())))?,
        None => match options.node_options.connect().await {
            Ok(node) => (node, None),
            Err(error) if only == Some(Part::Database) && options.node_options.socket.is_none() => {
                let config = Config::load(&options.node_options.config.path)?;
                let postgres = config.storage.postgres().ok_or(error)?;
                return Box::pin(database::check_alone(&postgres, &config.node.data_dir, options.format))
                    .await;
            }
            Err(error) => return Err(error),
        },
    };
    let http = HttpClient::new(options.ca.as_deref()).context("the CA certificates cannot be read")?;
    let setup = match node.ask(&Request::Setup).await {
        Ok(Answer::Setup(setup)) => *setup,
        Ok(_) => bail!(OTHER_ANSWER),
        // A node of release 0.2.0 knows this part.
        Err(error) if only.is_none_or(|part| part == Part::Upload) => {
            note(format_args!("only file upload is tested: {error:#}"));
            return Box::pin(upload::check_alone(
                &mut options.node_options.connect().await?,
                &http,
                options.format,
            ))
            .await;
        }
        Err(error) => return Err(error),
    };
    let mut parts: Vec<Part> = only.map_or_else(|| Part::ALL.to_vec(), |part| vec![part]);
    parts.retain(|part| *part != Part::Database || setup.has_database);
    ensure!(!parts.is_empty(), "storage.backend is not \"postgres\", so nothing was tested");
    let database =
        if parts.contains(&Part::Database) { database::check(&mut node).await? } else { Vec::new() };
    if database.iter().any(|finding| finding.verdict == Verdict::Failed) {
        // The other parts need accounts.
        parts = vec![Part::Database];
    }
    let health = if parts.contains(&Part::Health) { health_findings(&mut node).await } else { Vec::new() };
    parts.retain(|part| *part != Part::Health || !health.is_empty());
    let mut signals = EndSignals::catch()?;
    end_at_second_interrupt()?;
    let dns = Dns::without_hosts_file();
    let mut context = Context {
        setup,
        host,
        http,
        dns,
        accounts: Vec::new(),
        certificates: None,
        slots: Vec::new(),
        database,
        health,
    };
    let outcome = async {
        // A signal does not cancel this step: the deletion could overtake the request for an account.
        if let Err(error) = prepare(&mut context, &mut node, &parts).await {
            if context.health.iter().all(|finding| finding.verdict != Verdict::Failed) {
                return Err(error);
            }
            note(format_args!("only the health conditions are shown: {error:#}"));
            parts = vec![Part::Health];
        }
        tokio::select! {
            biased;
            signal = signals.next() => bail!("stopped by {signal}"),
            outcome = Box::pin(test(&context, &parts, options.format)) => outcome,
        }
    };
    let outcome: anyhow::Result<()> = Box::pin(outcome).await;
    for account in &context.accounts {
        if let Err(error) = Box::pin(account.delete(&options.node_options)).await {
            note(format_args!("{error:#}"));
        }
    }
    outcome
}

/// The health conditions, except for warnings that other parts explain in more detail.
async fn health_findings(node: &mut AdminClient) -> Vec<Finding> {
    let mut findings = Vec::new();
    for problem in crate::cli::health::problems(node).await {
        let verdict = if problem.severity == Severity::Critical { Verdict::Failed } else { Verdict::Warning };
        if verdict == Verdict::Failed || !(problem.is(Topic::Certificate) || problem.is(Topic::Database)) {
            findings.push(verdict.of("condition", problem.summary).with_cure(problem.fix));
        }
    }
    findings
}

/// Asks the node for what `parts` need.
async fn prepare(context: &mut Context, node: &mut AdminClient, parts: &[Part]) -> anyhow::Result<()> {
    if parts.contains(&Part::Certificates) {
        let Answer::Certificates(report) = node.ask(&Request::Certificates).await? else {
            bail!(OTHER_ANSWER)
        };
        context.certificates = Some(report);
    }
    if parts.iter().any(|part| matches!(part, Part::Login | Part::Upload | Part::Calls)) {
        for domain in context.setup.domains.iter().filter(|domain| !domain.is_anonymous && !domain.has_source)
        {
            context.accounts.push(Account::create(node, &domain.name).await?);
        }
    }
    if parts.contains(&Part::Upload) {
        context.slots = upload::slots(node).await?;
    }
    Ok(())
}

async fn section(context: &Context, domain: &DomainSetup, part: Part) -> Section {
    let mut upload = None;
    let findings = match part {
        Part::Health => context.health.clone(),
        Part::Database => context.database.clone(),
        Part::Dns => Box::pin(records::for_clients(context, domain)).await,
        Part::Certificates => Box::pin(certificates::check(context, domain)).await,
        Part::Login => vec![Box::pin(login::check(context, domain)).await],
        Part::Websocket => {
            let (mut findings, bosh) = tokio::join!(
                Box::pin(websocket::check(context, domain)),
                Box::pin(bosh::check(context, domain))
            );
            findings.extend(bosh);
            findings
        }
        Part::Upload => {
            let report = Box::pin(upload::check(context, domain)).await;
            upload.insert(report).findings(&context.setup, domain)
        }
        Part::Calls => Box::pin(calls::check(context, domain)).await,
        Part::Servers => Box::pin(records::for_servers(context, domain)).await,
    };
    Section { part, findings, upload }
}

/// Runs the parts side by side, and prints each as soon as those before it are done.
async fn test(context: &Context, parts: &[Part], format: Format) -> anyhow::Result<()> {
    let (domains, is_single) = (&context.setup.domains, parts.len() == 1);
    let pending =
        domains.iter().flat_map(|domain| parts.iter().map(move |part| section(context, domain, *part)));
    let mut sections = stream::iter(pending).buffered(PARTS_AT_ONCE);
    let mut verdicts = Vec::new();
    for domain in domains {
        let mut report =
            Report { upload: upload::Report::empty(&domain.name), works: true, checks: Vec::new() };
        for _ in parts {
            let Some(Section { part, findings, upload }) = sections.next().await else { break };
            let mut text = format!("{} {}", part.title(), domain.name);
            if let Some(upload) = upload {
                text += &upload.place();
                report.upload = upload;
            }
            for mut finding in findings {
                if finding.verdict == Verdict::Unconfirmed {
                    // An operator who asks for one part wants to see it work.
                    finding.verdict = if is_single { Verdict::Failed } else { Verdict::Warning };
                }
                text += &format!("\n{}", finding.lines());
                verdicts.push(finding.verdict);
                report.works &= finding.verdict != Verdict::Failed;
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
    let count = |wanted: Verdict| verdicts.iter().filter(|verdict| **verdict == wanted).count();
    let summary = format!(
        "{} ok, {} off, {} with a warning, {} failed",
        count(Verdict::Ok),
        count(Verdict::Off),
        count(Verdict::Warning),
        count(Verdict::Failed)
    );
    ensure!(count(Verdict::Failed) == 0, "{summary}");
    ensure!(count(Verdict::Off) < verdicts.len(), "this feature is disabled, so nothing was tested");
    if !format.json {
        print_line(format_args!("\n{summary}"))?;
    }
    Ok(())
}
