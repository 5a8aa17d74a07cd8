//! `althing user reset-link`: creates a link with which a user sets a new password, through a running node.

use clap::Args;

use althing_admin::operations::users::{CreateResetLink, ResetLink};

use super::CommonOptions;
use super::invite::{minute, parse_seconds, qr_code};

/// Arguments of `user reset-link`.
#[derive(Debug, Args)]
pub(super) struct ResetLinkArgs {
    /// Address of the account: user@domain
    jid: String,
    /// How long the link is valid, such as 30m or 12h, up to 7d; defaults to one day
    #[arg(long, value_name = "TIME", value_parser = parse_seconds)]
    valid_for: Option<u64>,
    #[command(flatten)]
    common: CommonOptions,
}

pub(super) fn create(args: ResetLinkArgs) -> anyhow::Result<()> {
    let input = CreateResetLink { user: args.jid, valid_s: args.valid_for };
    let link = args.common.open()?.run(&input)?;
    args.common.format.print(&link, || describe(&link))
}

fn describe(ResetLink { user, url, uri, expires }: &ResetLink) -> String {
    let link = url.as_deref().or(uri.as_deref()).unwrap_or_default();
    let mut text = qr_code(link).unwrap_or_default();
    text +=
        &format!("\nSend this link only to the owner of {user}, or let them scan the code:\n\n  {link}\n\n");
    text += &format!("It sets the password once, and is valid until {} UTC.\n", minute(expires));
    if url.is_none() {
        text += "It opens only on a device with an XMPP client. For a web page, set invitations.url or listen.web_tls.\n";
    }
    text + "To revoke it, create another one."
}
