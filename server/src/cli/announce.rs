//! `althing announce`: sends a message to users who are online.

use std::io::Read;

use anyhow::{Context, bail, ensure};
use clap::Args;
use serde::Serialize;

use althing_admin::control::client::RequestTooLarge;
use althing_admin::control::protocol::REQUEST_BYTES;
use althing_admin::operations::sessions::Announce;
use althing_proto::text::decode_text;

use super::CommonOptions;
use super::session::counted;

/// Arguments of `althing announce`.
#[derive(Debug, Args)]
pub(super) struct AnnounceArgs {
    /// The message; if omitted, it is read from standard input
    text: Option<String>,
    /// Send only to this account's sessions: user@domain
    #[arg(long, conflicts_with = "domain")]
    user: Option<String>,
    /// Send only to this domain's users
    #[arg(long)]
    domain: Option<String>,
    #[command(flatten)]
    common: CommonOptions,
}

/// The output with `--json`.
#[derive(Serialize)]
struct Announced {
    sessions: u64,
}

pub(super) fn announce(AnnounceArgs { text, user, domain, common }: AnnounceArgs) -> anyhow::Result<()> {
    let text = match text {
        Some(text) => text,
        None => read_text()?,
    };
    let reached = common.open()?.run(&Announce { text, domain, user })?;
    common.format.print(&Announced { sessions: reached.sessions }, || {
        format!("sent to {}", counted(reached.sessions))
    })?;
    match reached.unanswered {
        0 => Ok(()),
        1 => bail!("one node did not respond: its users may not have received the message"),
        nodes => bail!("{nodes} nodes did not respond: their users may not have received the message"),
    }
}

/// Reads the message, but not more than fits into a request. The node refuses a message that is too long.
fn read_text() -> anyhow::Result<String> {
    let mut text = Vec::new();
    let most = u64::try_from(REQUEST_BYTES).unwrap_or(u64::MAX);
    let read = std::io::stdin().lock().take(most).read_to_end(&mut text);
    ensure!(text.len() < REQUEST_BYTES, RequestTooLarge);
    let text = read.and_then(|_| decode_text(text)).context("the message cannot be read")?;
    Ok(text.trim_end().replace("\r\n", "\n"))
}
