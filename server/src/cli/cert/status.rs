//! `althing cert status` and `althing cert renew`: the certificates for clients of a running node.

use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;

use althing_admin::control::protocol::{Answer, Request};
use althing_base::tls::sni::Source;
use althing_services::acme::report::{CertificatesReport, NameReport};

use crate::cli::backup::note;
use crate::cli::connection::Connection;
use crate::cli::table::table;
use crate::cli::{CommonOptions, exit_code};

const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Arguments of `althing cert renew`.
#[derive(Debug, Args)]
pub(in crate::cli) struct RenewArgs {
    /// Order a new certificate for this name, even if it already has one
    name: Option<String>,
    /// How long to wait for the orders; they continue in the background
    #[arg(long, value_name = "SECONDS", default_value_t = 180)]
    timeout: u64,
    #[command(flatten)]
    common: CommonOptions,
}

/// The exit code is 1 if a name has no valid certificate.
pub(super) fn status(args: &CommonOptions) -> anyhow::Result<ExitCode> {
    let report = ask(&mut args.node_options.open()?, Request::Certificates)?;
    args.format.print(&report, || text(&report))?;
    Ok(exit_code(report.names.iter().all(|name| name.valid)))
}

/// The exit code is 1 if an order has failed or is not complete.
pub(super) fn renew(args: &RenewArgs) -> anyhow::Result<ExitCode> {
    let mut node = args.common.open()?;
    let began = Instant::now();
    let mut report = ask(&mut node, Request::RenewCertificates { name: args.name.clone() })?;
    let chosen = args.name.as_deref().and_then(althing_base::config::dns_name);
    let is_chosen = |name: &&NameReport| chosen.as_ref().is_none_or(|chosen| *chosen == name.name);
    let mut shown = String::new();
    while began.elapsed().as_secs() < args.timeout {
        let Some(open) = report.names.iter().filter(is_chosen).find(|name| name.ordering) else { break };
        if shown != open.name {
            shown.clone_from(&open.name);
            note(format_args!("ordering a certificate for {shown}"));
        }
        sleep(POLL_INTERVAL);
        report = ask(&mut node, Request::Certificates)?;
    }
    args.common.format.print(&report, || text(&report))?;
    let is_done = report.names.iter().filter(is_chosen).all(|name| !name.ordering && name.error.is_none());
    Ok(exit_code(is_done && report.problem.is_none()))
}

fn ask(node: &mut Connection, request: Request) -> anyhow::Result<CertificatesReport> {
    expect_answer!(Answer::Certificates(report) = node.ask(request)?);
    Ok(report)
}

/// A time of XEP-0082 without its fraction.
fn short(time: Option<&str>) -> String {
    time.map_or_else(|| "-".to_owned(), |time| format!("{}Z", time.split('.').next().unwrap_or(time)))
}

fn row(name: &NameReport) -> Vec<String> {
    let source = match name.source {
        None => "none",
        Some(Source::SelfSigned) => "self-signed",
        Some(Source::File) if name.valid => "file",
        Some(Source::File) => "file, not valid now",
        Some(Source::Acme) if name.valid => "ACME",
        Some(Source::Acme) => "ACME, expired",
    };
    let next = if name.ordering { "now".to_owned() } else { short(name.next_order.as_deref()) };
    vec![name.name.clone(), source.to_owned(), short(name.until.as_deref()), next]
}

fn text(report: &CertificatesReport) -> String {
    let mut out = table(&["NAME", "CERTIFICATE", "VALID UNTIL", "NEXT ORDER"], report.names.iter().map(row));
    // If the authority is down, all names have the same error.
    let mut errors: Vec<(&str, Vec<&str>)> = Vec::new();
    for name in &report.names {
        let Some(error) = name.error.as_deref() else { continue };
        match errors.iter_mut().find(|(known, _)| *known == error) {
            Some((_, names)) => names.push(&name.name),
            None => errors.push((error, vec![&name.name])),
        }
    }
    for (error, names) in errors {
        out += &format!("\n{}: {error}.\n", names.join(", "));
    }
    if let Some(problem) = &report.problem {
        out += &format!("\nThe order status is unknown: {problem}.\n");
    }
    out
}
