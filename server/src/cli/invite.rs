//! `althing invite`: creates, lists and revokes invitations, through a running node.

use std::io::IsTerminal;

use anyhow::Context;
use clap::{Args, Subcommand};
use qrcode::render::unicode::Dense1x2;
use qrcode::{EcLevel, QrCode};

use althing_admin::control::invitations::{
    InvitationAnswer, InvitationOptions, InvitationRequest, ListedInvitation, NewInvitation,
};
use althing_admin::control::protocol::{Answer, Request};
use althing_modules::invitations::{Token, id_of};

use super::CommonOptions;
use super::connection::Connection;
use super::console::{print_json_lines, print_line};
use super::table::table;

/// Sets black on white, with colors that the theme of a terminal does not change.
const BLACK_ON_WHITE: &str = "\x1b[38;5;16;48;5;231m";
const RESET_COLORS: &str = "\x1b[0m";

/// Arguments of `althing invite`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct InviteArgs {
    #[command(subcommand)]
    command: Option<InviteCommand>,
    #[command(flatten)]
    new: CreateArgs,
}

#[derive(Debug, Args)]
struct CreateArgs {
    /// Reserve this name or address for the new account; by default, the invitee chooses a name
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Make the new user and this account contacts of each other: user@domain
    #[arg(long, value_name = "JID")]
    contact: Option<String>,
    /// Add the new user to this shared roster group; can be repeated
    #[arg(long = "group", value_name = "GROUP")]
    groups: Vec<String>,
    /// The domain of the new account; defaults to the domain of --user or --contact, or the first of xmpp.domains
    #[arg(long)]
    domain: Option<String>,
    /// How long the invitation is valid, such as 30m, 12h or 14d; defaults to invitations.valid_days
    #[arg(long, value_name = "TIME", value_parser = parse_seconds)]
    valid_for: Option<u64>,
    #[command(flatten)]
    common: CommonOptions,
}

#[derive(Debug, Subcommand)]
enum InviteCommand {
    /// Create an invitation; the default
    Create(CreateArgs),
    /// List open invitations, whether created by the operator or by users
    List {
        /// Include used and expired invitations; they are kept for 30 days after they expire
        #[arg(long)]
        all: bool,
        /// Only the invitations to this domain
        #[arg(long)]
        domain: Option<String>,
        #[command(flatten)]
        common: CommonOptions,
    },
    /// Revoke an invitation and release its reserved name
    Revoke {
        /// The invitation's ID, as listed, or its link
        invitation: String,
        #[command(flatten)]
        common: CommonOptions,
    },
}

pub(super) fn invite(args: InviteArgs) -> anyhow::Result<()> {
    match args.command {
        None => create(args.new),
        Some(InviteCommand::Create(new)) => create(new),
        Some(InviteCommand::List { all, domain, common }) => list(&common, all, domain.as_deref()),
        Some(InviteCommand::Revoke { invitation, common }) => revoke(&common, invitation),
    }
}

fn ask(node: &mut Connection, invitations: InvitationRequest) -> anyhow::Result<InvitationAnswer> {
    expect_answer!(Answer::Invitations { invitations } = node.ask(Request::Invitations { invitations })?);
    Ok(*invitations)
}

fn create(CreateArgs { user, contact, groups, domain, valid_for, common }: CreateArgs) -> anyhow::Result<()> {
    let invitation = InvitationOptions { user, domain, contact, groups, valid_s: valid_for };
    let answer = ask(&mut common.open()?, InvitationRequest::Create(invitation))?;
    expect_answer!(InvitationAnswer::Created(new) = answer);
    common.format.print(&new, || describe(&new))
}

fn describe(NewInvitation { url, uri, invitation }: &NewInvitation) -> String {
    let link = url.as_ref().unwrap_or(uri);
    let mut text = qr_code(link).unwrap_or_default();
    text += &format!("\nSend this link to one person, or let them scan the code:\n\n  {link}\n\n");
    text += &match &invitation.user {
        Some(user) => format!("It creates the account {user}"),
        None => format!("It creates one account on {}", invitation.domain),
    };
    text += &format!(", and is valid until {} UTC.\n", minute(&invitation.expires));
    if let Some(contact) = &invitation.contact {
        text += &format!("The new user and {contact} become contacts.\n");
    }
    if !invitation.groups.is_empty() {
        text += &format!("The new user joins {}.\n", invitation.groups.join(", "));
    }
    if invitation.contact.is_none() && invitation.groups.is_empty() {
        text += "To give a new user someone to talk to, invite them with --contact or --group.\n";
    }
    if url.is_none() {
        text += "It opens only on a device with an XMPP client. For a web page, set invitations.url or listen.web_tls.\n";
    }
    text + &format!("To revoke it: althing invite revoke {}", invitation.id)
}

/// Draws a QR code with block characters. `None` if the text is too long for one.
pub(super) fn qr_code(text: &str) -> Option<String> {
    // A screen has no dirt, and the lowest level of error correction needs the fewest lines.
    let code = QrCode::with_error_correction_level(text, EcLevel::L).ok()?;
    let mut image = code.render::<Dense1x2>();
    if std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty()) {
        return Some(
            image.build().lines().map(|line| format!("{BLACK_ON_WHITE}{line}{RESET_COLORS}\n")).collect(),
        );
    }
    // Most terminals show light text on a dark background.
    Some(image.dark_color(Dense1x2::Light).light_color(Dense1x2::Dark).build() + "\n")
}

fn list(common: &CommonOptions, all: bool, domain: Option<&str>) -> anyhow::Result<()> {
    let (mut node, mut found, mut after) = (common.open()?, Vec::new(), None);
    let only = super::domain::find(&mut node, domain)?;
    loop {
        let answer = ask(&mut node, InvitationRequest::List { after })?;
        expect_answer!(InvitationAnswer::Page { invitations, next } = answer);
        found.extend(invitations.into_iter().filter(|invitation| all || invitation.state == "open"));
        after = next;
        if after.is_none() {
            break;
        }
    }
    found.retain(|invitation| only.as_ref().is_none_or(|only| invitation.domain == only.domain));
    found.sort_by(|one, other| one.created.cmp(&other.created));
    if common.format.json {
        return print_json_lines(&found);
    }
    if found.is_empty() {
        return Ok(print_line(if all { "no invitations" } else { "no open invitations" })?);
    }
    let head = ["ID", "STATE", "EXPIRES (UTC)", "BY", "FOR", "CONTACT", "GROUPS"];
    Ok(print_line(table(&head, found.into_iter().map(row)).trim_end())?)
}

fn row(invitation: ListedInvitation) -> Vec<String> {
    let ListedInvitation { domain, user, creator, contact, groups, used_by, .. } = invitation;
    let anybody = if invitation.creates_account { format!("*@{domain}") } else { "a contact".to_owned() };
    vec![
        invitation.id,
        invitation.state,
        minute(&invitation.expires),
        creator.unwrap_or_else(|| "operator".to_owned()),
        used_by.or(user).unwrap_or(anybody),
        contact.unwrap_or_else(|| "-".to_owned()),
        if groups.is_empty() { "-".to_owned() } else { groups.join(", ") },
    ]
}

fn revoke(common: &CommonOptions, invitation: String) -> anyhow::Result<()> {
    let id = Token::in_link(&invitation).map_or(invitation, |token| id_of(&token.hash()));
    let answer = ask(&mut common.open()?, InvitationRequest::Revoke { id })?;
    expect_answer!(InvitationAnswer::Revoked(revoked) = answer);
    let revoked = ListedInvitation { state: "revoked".to_owned(), ..revoked };
    common.format.print(&revoked, || format!("revoked {}", revoked.id))
}

/// The date, hour and minute of a time in the form of XEP-0082.
pub(super) fn minute(time: &str) -> String {
    time.get(.."2000-01-01T00:00".len()).unwrap_or(time).replace('T', " ")
}

pub(super) fn parse_seconds(text: &str) -> anyhow::Result<u64> {
    let in_unit =
        |(unit, seconds): (char, u64)| text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(seconds);
    let units = [('s', 1), ('m', 60), ('h', 60 * 60), ('d', 24 * 60 * 60)];
    units.into_iter().find_map(in_unit).context("use a number followed by s, m, h or d, such as 12h")
}
