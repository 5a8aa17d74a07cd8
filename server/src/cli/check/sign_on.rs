//! `althing check sso`: prints a link for a trial login, and then the provider's claims and the server's decisions.

use std::io::{Write as _, stderr};
use std::thread::sleep;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;

use althing_admin::operations::server::check_sign_on::{CheckSignOn, SignOnReport};

use crate::cli::CommonOptions;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `althing check sso`.
#[derive(Debug, Args)]
pub(super) struct SignOnArgs {
    /// The domain; optional if only one has a provider
    domain: Option<String>,
    #[command(flatten)]
    common: CommonOptions,
}

/// Returns an error if the person who opens the link cannot log in.
pub(super) fn check_sign_on(args: &SignOnArgs) -> anyhow::Result<()> {
    let mut connection = args.common.open()?;
    let mut report = connection.run(&CheckSignOn { domain: args.domain.clone(), id: None })?;
    // Like a prompt, this must be visible while the output goes to a pipe.
    writeln!(
        stderr(),
        "Register these redirect URIs at the provider:\n  {}\n",
        report.redirect_uris.join("\n  ")
    )?;
    if report.waiting_for.is_some() {
        writeln!(
            stderr(),
            "Open this link within 10 minutes, and log in. No account is created.\n  {}\n",
            report.url
        )?;
    }
    while report.waiting_for.is_some() {
        sleep(POLL_INTERVAL);
        report = connection.run(&CheckSignOn { domain: None, id: Some(report.id) })?;
    }
    args.common.format.print(&report, || describe(&report))?;
    ensure!(report.works, "single sign-on failed for {}", report.domain);
    Ok(())
}

fn describe(report: &SignOnReport) -> String {
    let mut lines = Vec::from_iter((!report.claims.is_empty()).then(|| "claims".to_owned()));
    lines.extend(report.claims.iter().map(|(name, value)| format!("  {name}: {value}")));
    lines.push(format!("single sign-on for {}", report.domain));
    for step in &report.steps {
        let finding =
            step.verdict.of("", step.text.as_str()).with_cure(step.fix.as_deref().unwrap_or_default());
        lines.push(finding.lines_as(&step.name));
    }
    // Users can edit some claims, which must not control the terminal.
    lines.join("\n").replace(|c: char| c.is_control() && c != '\n', " ")
}
