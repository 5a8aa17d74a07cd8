//! `althing console`: a link into the web console.

use clap::Args;

use althing_admin::operations::console::{CreateConsoleLink, EndConsoleSessions};

use super::NodeOptions;
use super::console::print_line;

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
    node_options: NodeOptions,
}

pub(super) fn console(args: &ConsoleArgs) -> anyhow::Result<()> {
    let mut node = args.node_options.open()?;
    if args.end_sessions {
        node.run(&EndConsoleSessions {})?;
        return Ok(print_line("all console sessions have ended")?);
    }
    Ok(print_line(node.run(&CreateConsoleLink { read_only: args.read_only })?.url)?)
}
