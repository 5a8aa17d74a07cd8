//! `althing console`: a link into the web console.

use clap::Args;
use serde_json::json;

use althing_admin::operations::console::{CreateConsoleLink, EndConsoleSessions};

use super::CommonOptions;

/// Arguments of `althing console`.
#[derive(Debug, Args)]
pub(super) struct ConsoleArgs {
    /// Create a link for a read-only session
    #[arg(long)]
    read_only: bool,
    /// Revoke all console sessions and login links instead of printing a link
    #[arg(long, conflicts_with = "read_only")]
    end_sessions: bool,
    #[command(flatten)]
    common: CommonOptions,
}

pub(super) fn console(args: &ConsoleArgs) -> anyhow::Result<()> {
    let mut node = args.common.open()?;
    if args.end_sessions {
        node.run(&EndConsoleSessions {})?;
        return args.common.format.confirm(&json!({"result": "ended"}), "all console sessions have ended");
    }
    let link = node.run(&CreateConsoleLink { read_only: args.read_only })?;
    args.common.format.print(&link, || link.url.clone())
}
