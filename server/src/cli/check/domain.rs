//! `althing check domain`: has a running node test the way to another server and back.

use anyhow::ensure;
use clap::Args;
use serde::Serialize;

use althing_admin::control::domain_check::{Part, Step, Verdict};
use althing_admin::control::protocol::{Answer, Request};

use crate::cli::CommonOptions;
use crate::cli::console::print_line;

/// Arguments of `althing check domain`.
#[derive(Debug, Args)]
pub(super) struct DomainArgs {
    /// The remote server's domain
    #[arg(value_name = "NAME")]
    domain: String,
    /// The local domain or service to connect from; by default the first domain with accounts
    #[arg(long, value_name = "DOMAIN")]
    from: Option<String>,
    #[command(flatten)]
    common: CommonOptions,
}

/// The output with `--json`.
#[derive(Serialize)]
struct Report<'a> {
    domain: &'a str,
    works: bool,
    steps: Vec<Step>,
}

/// Returns an error if a step has failed.
pub(super) fn check_domain(DomainArgs { domain, from, common }: &DomainArgs) -> anyhow::Result<()> {
    let mut client = common.open()?;
    let mut report = Report { domain, works: true, steps: Vec::new() };
    for part in [Part::Targets, Part::Stream, Part::WayBack, Part::Own] {
        // The own records and certificates may explain a failure.
        if !report.works && part != Part::Own {
            continue;
        }
        let request = Request::DomainCheck { domain: domain.clone(), from: from.clone(), part };
        expect_answer!(Answer::DomainCheck { steps } = client.ask(request)?);
        for step in steps {
            if !common.format.json {
                print_line(line(&step))?;
            }
            report.works &= step.verdict != Verdict::Failed;
            report.steps.push(step);
        }
    }
    if report.works || common.format.json {
        common.format.print(&report, || format!("federation with {domain} works in both directions"))?;
    }
    ensure!(report.works, "federation with {domain} does not work in both directions");
    Ok(())
}

fn line(step: &Step) -> String {
    let verdict = match step.verdict {
        Verdict::Ok => "ok",
        Verdict::Warning => "warning",
        Verdict::Failed => "failed",
    };
    // The text can quote the other server, which must not control the terminal.
    format!("{:<17}{verdict:<9}{}", step.step, step.text.replace(char::is_control, " "))
}
