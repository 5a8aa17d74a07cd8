//! `althing reload`: tells a running node to read its configuration again.

use althing_admin::control::protocol::{Answer, ReloadReport, Request};
use althing_check::uncovered_text;

use super::CommonOptions;

/// If the node refuses the configuration, this returns an error, and the exit code is 1.
pub(super) fn reload(args: &CommonOptions) -> anyhow::Result<()> {
    let answer = args.node_options.open_one()?.ask(Request::Reload)?;
    expect_answer!(Answer::Reloaded(report) = answer);
    args.format.print(&report, || text(&report))
}

/// What has changed, and what needs attention.
pub(super) fn text(report: &ReloadReport) -> String {
    let mut out = match report.changed.as_slice() {
        [] => "no key has changed\n".to_owned(),
        keys => format!("now in effect: {}\n", keys.join(", ")),
    };
    if let Some(until) = &report.certificate_until {
        out += &format!("certificate read: valid until {until}\n");
    }
    if !report.uncovered.is_empty() {
        out += &format!("warning: {}\n", uncovered_text(&report.uncovered));
    }
    for warning in &report.warnings {
        out += &format!("warning: {warning}\n");
    }
    if !report.restart.is_empty() {
        out += &format!("changed, but requires a restart: {}\n", report.restart.join(", "));
    }
    out
}
