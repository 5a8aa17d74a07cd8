//! `althing log-level`: shows or changes what a running node logs.

use anyhow::bail;
use clap::Args;
use serde::Serialize;

use althing_admin::control::protocol::{Answer, Request};

use super::console::Format;
use super::{NodeOptions, OTHER_ANSWER};

/// Arguments of `althing log-level`.
#[derive(Debug, Args)]
pub(super) struct LogLevelArgs {
    /// The new filter, as in log.filter: a level (error, warn, info, debug, trace), or per-module levels, such as
    /// info,althing_engine::session=debug; omit it to show the current filter
    filter: Option<String>,
    #[command(flatten)]
    node_options: NodeOptions,
    #[command(flatten)]
    format: Format,
}

/// The output with `--json`.
#[derive(Serialize)]
struct Shown<'a> {
    filter: &'a str,
}

pub(super) async fn log_level(args: &LogLevelArgs) -> anyhow::Result<()> {
    let request = Request::LogFilter { filter: args.filter.clone() };
    let Answer::LogFilter { filter } = args.node_options.connect_to_one().await?.ask(&request).await? else {
        bail!(OTHER_ANSWER);
    };
    args.format.print(&Shown { filter: &filter }, || match &args.filter {
        None => filter.clone(),
        Some(_) => format!("{filter}: until the node restarts or reloads its configuration"),
    })
}
