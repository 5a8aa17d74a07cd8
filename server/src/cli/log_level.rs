//! `althing log-level`: shows or changes what a running node logs.

use clap::Args;
use serde::Serialize;

use althing_admin::control::protocol::{Answer, Request};

use super::CommonOptions;
use super::vocabulary::refuse_verb;

/// Arguments of `althing log-level`.
#[derive(Debug, Args)]
pub(super) struct LogLevelArgs {
    /// The new filter, as in log.filter: a level (error, warn, info, debug, trace), or per-module levels, such as
    /// info,althing_engine::session=debug; omit it to show the current filter
    filter: Option<String>,
    #[command(flatten)]
    common: CommonOptions,
}

/// The output with `--json`.
#[derive(Serialize)]
struct Shown<'a> {
    filter: &'a str,
}

pub(super) fn log_level(args: &LogLevelArgs) -> anyhow::Result<()> {
    // Any word is a valid filter: the name of a module, which would silence all others.
    if let Some(filter) = args.filter.as_deref().filter(|filter| *filter != "info") {
        refuse_verb(filter, "Without an argument, `althing log-level` shows the filter")?;
    }
    let request = Request::LogFilter { filter: args.filter.clone() };
    expect_answer!(Answer::LogFilter { filter } = args.common.node_options.open_one()?.ask(request)?);
    args.common.format.print(&Shown { filter: &filter }, || match &args.filter {
        None => filter.clone(),
        Some(_) => format!("{filter}: until the node restarts or reloads its configuration"),
    })
}
